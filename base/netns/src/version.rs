//! The version of the running kernel.

use std::fmt;

use nix::sys::utsname::uname;

/// A release of Linux, without the suffix of its distribution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KernelVersion(pub [u32; 3]);

impl KernelVersion {
    /// The oldest kernel on which weft is tested.
    pub const OLDEST: Self = Self([5, 10, 0]);

    /// Returns the version of the running kernel.
    pub fn running() -> Self {
        // The call fails only for an invalid pointer.
        let release = uname().map(|system| system.release().to_string_lossy().into_owned());
        Self::parse(&release.unwrap_or_default())
    }

    /// Reads a release such as `6.1.0-28-amd64`. Missing numbers count as 0.
    pub fn parse(release: &str) -> Self {
        let mut numbers = release.split(|character: char| !character.is_ascii_digit());
        let mut next = || numbers.next().and_then(|number| number.parse().ok());
        Self(std::array::from_fn(|_| next().unwrap_or(0)))
    }

    /// Checks that weft supports this kernel.
    ///
    /// # Errors
    /// If it is older than [`Self::OLDEST`].
    pub fn check(self) -> Result<(), OldKernel> {
        if self < Self::OLDEST {
            return Err(OldKernel(self));
        }
        Ok(())
    }
}

impl fmt::Display for KernelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0[0], self.0[1])
    }
}

/// A kernel on which parts of weft would fail, some of them silently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this host runs Linux {0}, and weft needs Linux {oldest} or later", oldest = KernelVersion::OLDEST)]
pub struct OldKernel(KernelVersion);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        for release in ["5.10.0-32-amd64", "5.10", "6.6.51+rpt-rpi-2712", "10.0.1"] {
            assert_eq!(KernelVersion::parse(release).check(), Ok(()), "{release}");
        }
        for release in [
            "5.9.16",
            "5.4.0-216-generic",
            "4.18.0-553.el8_10.x86_64",
            "4.4.302+",
        ] {
            assert!(KernelVersion::parse(release).check().is_err(), "{release}");
        }
    }
}
