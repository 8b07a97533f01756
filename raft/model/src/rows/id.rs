use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Permanent object id: 80 random bits, written as 16 characters of lower-case base32 (RFC 4648).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Id([u8; Id::LEN]);

/// A string that is not an [`Id`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid id: expected 16 characters of a-z and 2-7")]
pub struct IdError;

const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

impl Id {
    /// Length in bytes.
    pub const LEN: usize = 10;
    /// Length of the written form in characters.
    pub const TEXT_LEN: usize = 16;

    /// Creates an id from random bytes or from a digest.
    pub const fn new(bytes: [u8; Self::LEN]) -> Self {
        Self(bytes)
    }

    /// The raw bytes.
    pub const fn bytes(&self) -> [u8; Self::LEN] {
        self.0
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits = self
            .0
            .iter()
            .fold(0u128, |acc, byte| acc << 8 | u128::from(*byte));
        let text: String = (0..Self::TEXT_LEN)
            .rev()
            .map(|place| char::from(ALPHABET[(bits >> (place * 5)) as usize & 31]))
            .collect();
        f.pad(&text)
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Id {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        if text.len() != Self::TEXT_LEN {
            return Err(IdError);
        }
        let mut bits = 0u128;
        for byte in text.bytes() {
            let digit = ALPHABET.iter().position(|c| *c == byte).ok_or(IdError)?;
            bits = bits << 5 | digit as u128;
        }
        let mut bytes = [0; Self::LEN];
        bytes.copy_from_slice(&bits.to_be_bytes()[16 - Self::LEN..]);
        Ok(Self(bytes))
    }
}

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub Id);

        impl $name {
            /// Lowest id, for ranges of ordered keys.
            pub const MIN: Self = Self::new([0; Id::LEN]);
            /// Highest id, for ranges of ordered keys.
            pub const MAX: Self = Self::new([0xff; Id::LEN]);

            /// Creates an id from random bytes or from a digest.
            pub const fn new(bytes: [u8; Id::LEN]) -> Self {
                Self(Id::new(bytes))
            }

            /// The raw bytes.
            pub const fn bytes(&self) -> [u8; Id::LEN] {
                self.0.bytes()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.0)
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                text.parse().map(Self)
            }
        }
    )+};
}

ids! {
    /// Id of a cluster. Clusters reject each other's tokens and certificates.
    ClusterId,
    /// Id of a node: the first 80 bits of its public key's SHA-256 digest, so the identity depends on the key
    /// and not on the address.
    NodeId,
    /// Id of a network.
    NetworkId,
    /// Id of an endpoint.
    EndpointId,
    /// Id of a service.
    ServiceId,
    /// Id of a task.
    TaskId,
    /// Id of a secret or config.
    FileId,
    /// Id of a network policy.
    PolicyId,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_round_trips() {
        for bytes in [[0; 10], [255; 10], [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]] {
            let id = Id::new(bytes);
            assert_eq!(id.to_string().len(), Id::TEXT_LEN);
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        assert_eq!(Id::new([0; 10]).to_string(), "aaaaaaaaaaaaaaaa");
    }

    #[test]
    fn invalid_id_is_rejected() {
        for text in [
            "",
            "aaaaaaaaaaaaaaa",
            "aaaaaaaaaaaaaaaaa",
            "AAAAAAAAAAAAAAAA",
            "aaaaaaaaaaaaaaa1",
        ] {
            assert_eq!(text.parse::<Id>(), Err(IdError), "{text:?}");
        }
    }
}
