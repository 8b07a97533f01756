//! Open namespaces and sockets of one reconciliation.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{LinkView, Place, Setting};
use crate::rtnl::Rtnl;
use crate::{EntryState, Netns, NetnsError, entry_state};

/// A reference to a network namespace that detects if its path now refers to another one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetnsRef {
    /// Path of the namespace: `/proc/PID/ns/net` or a bind mount.
    pub path: PathBuf,
    /// `st_dev` of the namespace file.
    pub device: u64,
    /// `st_ino` of the namespace file.
    pub inode: u64,
}

/// Reason why the engine cannot work in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// The namespace no longer exists, or its path refers to another one.
    Gone,
    /// The namespace exists; contains the reason.
    Unusable(String),
}

/// Reads and changes the objects of one component.
///
/// Methods that return a `String` as their error describe why a namespace cannot be used or why the kernel rejected
/// a request.
#[derive(Debug)]
pub struct Session {
    host: Handle,
    /// File of [`Place::Own`].
    path: PathBuf,
    own: Option<Handle>,
    containers: BTreeMap<Place, NetnsRef>,
    /// Only the last container stays open: a host may have more of them than this process may have open files.
    open: Option<(Place, Handle)>,
    /// Indices of the links that were read or created. Operations use them, so they never change a link that took
    /// the name meanwhile.
    indices: BTreeMap<Place, BTreeMap<String, u32>>,
    /// The kernel's names of links that a component knows by another name.
    primary_names: BTreeMap<(Place, String), String>,
}

/// A namespace and a socket in it.
#[derive(Debug)]
struct Handle {
    pub(super) netns: Arc<Netns>,
    pub(super) rtnl: Rtnl,
}

impl NetnsRef {
    /// Whether the file proves that the namespace no longer exists. Temporary errors, such as missing
    /// permissions or memory, prove nothing. Blocks if the file system does.
    pub fn is_gone(&self) -> bool {
        match std::fs::metadata(&self.path) {
            Ok(found) => (found.dev(), found.ino()) != (self.device, self.inode),
            Err(error) => is_missing(&error),
        }
    }

    fn open(&self) -> Result<Handle, Unavailable> {
        let netns = Netns::open(&self.path).map_err(|error| match error {
            NetnsError::Open { source, .. } if is_missing(&source) => Unavailable::Gone,
            NetnsError::NotANamespace { .. } => Unavailable::Gone,
            other => Unavailable::Unusable(other.to_string()),
        })?;
        let found = netns.identity();
        if (found.device, found.inode) != (self.device, self.inode) {
            return Err(Unavailable::Gone);
        }
        Ok(Handle::new(Arc::new(netns))?)
    }
}

/// The links in a process's directory disappear with the process.
fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(libc::ESRCH)
}

impl From<String> for Unavailable {
    fn from(reason: String) -> Self {
        Self::Unusable(reason)
    }
}

impl Handle {
    fn new(netns: Arc<Netns>) -> Result<Self, String> {
        let rtnl = Rtnl::open(&netns)?;
        // Without strict checking the kernel returns unrelated objects too, which all readers skip.
        let _ = rtnl.strict();
        Ok(Self { netns, rtnl })
    }
}

impl Session {
    /// Opens a socket in the host's namespace.
    pub fn new(host: Arc<Netns>) -> Result<Self, String> {
        Ok(Self {
            host: Handle::new(host)?,
            path: PathBuf::new(),
            own: None,
            containers: BTreeMap::new(),
            open: None,
            indices: BTreeMap::new(),
            primary_names: BTreeMap::new(),
        })
    }

    /// Opens [`Place::Own`] from its file, if it exists. Returns the state of the file.
    pub fn open_own(&mut self, path: &Path) -> Result<EntryState, String> {
        path.clone_into(&mut self.path);
        let state = entry_state(path).map_err(|e| e.to_string())?;
        if state == EntryState::Namespace {
            let netns = Netns::open(path).map_err(|e| e.to_string())?;
            self.own = Some(Handle::new(Arc::new(netns))?);
        }
        Ok(state)
    }

    /// Opens a container as `place`.
    ///
    /// # Errors
    /// If the namespace is gone or cannot be entered.
    pub fn open_container(&mut self, place: &Place, netns: &NetnsRef) -> Result<(), Unavailable> {
        self.open = Some((place.clone(), netns.open()?));
        self.containers.insert(place.clone(), netns.clone());
        Ok(())
    }

    /// Opens the host's namespace as `place`.
    ///
    /// # Errors
    /// If the namespace cannot be entered.
    pub fn open_host_as(&mut self, place: &Place) -> Result<(), Unavailable> {
        let (host, identity) = (&self.host.netns, self.host.netns.identity());
        let host = NetnsRef {
            path: format!("/proc/self/fd/{}", host.as_fd().as_raw_fd()).into(),
            device: identity.device,
            inode: identity.inode,
        };
        self.open_container(place, &host)
    }

    /// Refers to a link by `name` from now on, whatever another program has called it.
    pub fn know_as(&mut self, place: &Place, link: &mut LinkView, name: &str) {
        if link.name == name {
            // A link cannot have its name as an alternative one too, and needs none.
            link.link.settings.insert(Setting::AltName(name.to_owned()));
            return;
        }
        let primary = std::mem::replace(&mut link.name, name.to_owned());
        let known = self.indices.entry(place.clone()).or_default();
        known.remove(&primary);
        known.insert(name.to_owned(), link.index);
        self.primary_names
            .insert((place.clone(), name.to_owned()), primary);
    }

    /// Returns the kernel's name of a link.
    pub(super) fn primary_name<'a>(&'a self, place: &Place, name: &'a str) -> &'a str {
        let primary = self.primary_names.get(&(place.clone(), name.to_owned()));
        primary.map_or(name, String::as_str)
    }

    /// Returns a namespace.
    pub fn netns(&mut self, place: &Place) -> Result<Arc<Netns>, String> {
        Ok(self.handle(place)?.netns.clone())
    }

    /// Returns the socket in a namespace.
    pub fn rtnl(&mut self, place: &Place) -> Result<&mut Rtnl, String> {
        Ok(&mut self.handle(place)?.rtnl)
    }

    /// Returns the index of a link.
    pub fn index(&mut self, place: &Place, name: &str) -> Result<u32, String> {
        if let Some(index) = self.indices.get(place).and_then(|known| known.get(name)) {
            return Ok(*index);
        }
        let link = self.link(place, name)?;
        let link = link.ok_or_else(|| format!("interface {name} does not exist"))?;
        Ok(link.index)
    }

    /// Returns the name of a link that was read or created.
    pub(super) fn known_name(&self, place: &Place, index: u32) -> Option<&String> {
        let mut known = self.indices.get(place)?.iter();
        known.find_map(|(name, at)| (*at == index).then_some(name))
    }

    pub(super) fn remember(&mut self, place: &Place, name: &str, index: u32) {
        let known = self.indices.entry(place.clone()).or_default();
        known.insert(name.to_owned(), index);
    }

    /// Forgets everything except the host's socket, before the state is read again.
    pub(super) fn reset(&mut self) {
        (self.own, self.open) = (None, None);
        self.containers.clear();
        self.indices.clear();
        self.primary_names.clear();
    }

    pub(super) fn create_own(&mut self) -> Result<(), String> {
        let netns = crate::create(&self.path).map_err(|e| e.to_string())?;
        self.own = Some(Handle::new(Arc::new(netns))?);
        Ok(())
    }

    pub(super) fn delete_own(&mut self) -> Result<(), String> {
        self.own = None;
        crate::delete(&self.path).map_err(|e| e.to_string())
    }

    fn handle(&mut self, place: &Place) -> Result<&mut Handle, String> {
        let handle = match place {
            Place::Host => Some(&mut self.host),
            Place::Own | Place::Numbered(_) => self.own.as_mut(),
            Place::Container(_) | Place::Detached(_) => {
                if self.open.as_ref().is_none_or(|(open, _)| open != place) {
                    self.open = match self.containers.get(place).map(NetnsRef::open) {
                        Some(Ok(handle)) => Some((place.clone(), handle)),
                        Some(Err(Unavailable::Unusable(reason))) => return Err(reason),
                        Some(Err(Unavailable::Gone)) | None => None,
                    };
                }
                self.open.as_mut().map(|(_, handle)| handle)
            }
        };
        handle.ok_or_else(|| "its namespace no longer exists".to_owned())
    }
}
