//! Sysctls below `/proc/sys/net`.
//!
//! That directory shows the sysctls of the accessing thread's namespace.

mod private;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::Mode;

use crate::{Netns, NetnsError};

const ROOT: &str = "/proc/sys/net";
/// Maximum length of a value in bytes.
const LONGEST: usize = 4000;

/// Accesses the sysctls of one network namespace. Looks up each directory directly below `/proc/sys/net` only
/// once. Every call must come from a thread in the same namespace.
#[derive(Debug, Default)]
pub struct Sysctls {
    /// Replaces [`ROOT`].
    root: Option<Arc<OwnedFd>>,
    directories: BTreeMap<String, OwnedFd>,
}

impl Sysctls {
    fn of(netns: &Netns) -> Self {
        Self {
            root: private::root(netns),
            ..Self::default()
        }
    }

    fn read_all(mut self, names: &[&str]) -> Result<Vec<Option<String>>, NetnsError> {
        names.iter().map(|name| self.read(name)).collect()
    }

    /// Reads a sysctl, such as `ipv4/ip_forward`; `None` if this kernel does not have it.
    ///
    /// # Errors
    /// If the value cannot be read.
    pub fn read(&mut self, name: &str) -> Result<Option<String>, NetnsError> {
        // The first read returns the value, or as much as fits: numeric sysctls ignore further reads.
        let mut value = [0; LONGEST];
        let read = self.open(name, OFlag::O_RDONLY);
        match read.and_then(|mut file| file.read(&mut value)) {
            Ok(length) => Ok(Some(
                String::from_utf8_lossy(&value[..length]).trim().to_owned(),
            )),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(NetnsError::Inside {
                doing: format!("read net/{name}"),
                source,
            }),
        }
    }

    fn write(&mut self, name: &str, value: &str) -> io::Result<()> {
        let mut file = self.open(name, OFlag::O_WRONLY)?;
        file.write_all(value.as_bytes())
    }

    fn open(&mut self, name: &str, access: OFlag) -> io::Result<File> {
        let (directory, rest) = name.split_once('/').ok_or(io::ErrorKind::NotFound)?;
        if !self.directories.contains_key(directory) {
            let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
            let opened = match &self.root {
                Some(root) => openat(root, &*format!("sys/net/{directory}"), flags, Mode::empty())?,
                None => open(&Path::new(ROOT).join(directory), flags, Mode::empty())?,
            };
            self.directories.insert(directory.to_owned(), opened);
        }
        let within = self.directories.get(directory);
        let within = within.ok_or(io::ErrorKind::NotFound)?;
        let opened = openat(within, rest, access | OFlag::O_CLOEXEC, Mode::empty())?;
        Ok(File::from(opened))
    }
}

impl Netns {
    /// Reads `/proc/sys/net/<name>` in this namespace; `None` if this kernel has no such sysctl.
    ///
    /// # Errors
    /// As [`Netns::sysctls`].
    pub fn sysctl(&self, name: &str) -> Result<Option<String>, NetnsError> {
        Ok(self.sysctls(&[name])?.pop().flatten())
    }

    /// Writes `/proc/sys/net/<name>` in this namespace.
    ///
    /// # Errors
    /// If the namespace cannot be entered, the sysctl does not exist, or it rejects the value.
    pub fn set_sysctl(&self, name: &str, value: &str) -> Result<(), NetnsError> {
        self.visit(|| {
            let written = Sysctls::of(self).write(name, value);
            written.map_err(|source| rejected(name, value, source))
        })?
    }

    /// Reads sysctls below `/proc/sys/net` in this namespace, in order; `None` for each one that this kernel
    /// lacks.
    ///
    /// # Errors
    /// If the namespace cannot be entered or a value cannot be read.
    pub fn sysctls(&self, names: &[&str]) -> Result<Vec<Option<String>>, NetnsError> {
        self.visit(|| Sysctls::of(self).read_all(names))?
    }

    /// Writes sysctls below `/proc/sys/net` in this namespace and skips those that this kernel lacks.
    ///
    /// # Errors
    /// If the namespace cannot be entered or a value is rejected.
    pub fn set_sysctls(&self, values: &[(&str, &str)]) -> Result<(), NetnsError> {
        self.visit(|| {
            let mut sysctls = Sysctls::of(self);
            let mut write = |(name, value): &(&str, &str)| match sysctls.write(name, value) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    Err(rejected(name, value, source))
                }
                _ => Ok(()),
            };
            values.iter().try_for_each(&mut write)
        })?
    }
}

/// As [`Netns::sysctls`], in the calling thread's namespace.
///
/// # Errors
/// If a value cannot be read.
pub fn sysctls(names: &[&str]) -> Result<Vec<Option<String>>, NetnsError> {
    Sysctls::default().read_all(names)
}

fn rejected(name: &str, value: &str, source: io::Error) -> NetnsError {
    NetnsError::Inside {
        doing: format!("set net/{name} to {value}"),
        source,
    }
}
