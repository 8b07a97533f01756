//! Persistent data of a member besides its identity and log, and marker files for interrupted
//! membership changes.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use weft_model::cause::{Advice, Cause};
use weft_model::codec::since::Since;
use weft_model::limits::NODE_CANDIDATES;
use weft_model::{ClusterId, NodeId, Revision, codec};
use weft_transport::identity::{IdentityError, NodeKey};

use super::{DnsTarget, OpenError};
use crate::identity_files;
use crate::store::{Padlock, Store, StoreError, files};

/// File that contains [`Local`].
const FILE: &str = "member";
/// Contains the node's key while it joins. As long as this file exists, the rest of the directory may
/// be incomplete, and nothing that depends on it has been acknowledged.
const JOINING: &str = "joining";
/// Exists while a former member's data is being removed.
const LEAVING: &str = "leaving";
/// Contains the ID of the cluster that removed this node.
const REMOVED: &str = "removed";
/// Contains the address of the host from which this directory's identity was copied.
const ORIGINAL: &str = "original";
/// Contains the last revision before this manager recovered the cluster.
const RECOVERED: &str = "recovered";
/// Maximum size of these files in bytes.
const LIMIT: u64 = 1 << 20;

/// Data that a member needs to reconnect to its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Local {
    /// Listen address of the control port.
    pub(super) listen: SocketAddr,
    /// Address that peers dial.
    pub(super) advertise: SocketAddr,
    /// Last known managers.
    pub(super) managers: Vec<(NodeId, SocketAddr)>,
    /// Names of the managers, to find them if their addresses change.
    pub(super) names: BTreeMap<NodeId, String>,
    /// Further addresses of the managers, the newest first. A worker needs them before it has a view.
    #[serde(with = "Since::<14>")]
    pub(super) others: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// Members that may relay to the managers, where this node has met them.
    #[serde(with = "Since::<14>")]
    pub(super) relays: BTreeMap<NodeId, SocketAddr>,
    /// The DNS names that managers advertise.
    #[serde(with = "Since::<15>")]
    pub(super) dns_names: BTreeMap<NodeId, String>,
    /// The DNS names that the operator has given to `weft join`, the newest first. Any manager may answer there.
    #[serde(with = "Since::<15>")]
    pub(super) joined_at: Vec<DnsTarget>,
}

impl Local {
    /// Adds addresses of the managers, and forgets former managers.
    pub(super) fn note_addresses(&mut self, addresses: impl Fn(NodeId) -> Vec<SocketAddr>) {
        let mut former = std::mem::take(&mut self.others);
        for (node, advertised) in &self.managers {
            let mut known = former.remove(node).unwrap_or_default();
            for address in addresses(*node) {
                if address != *advertised && !known.contains(&address) {
                    known.insert(0, address);
                }
            }
            // Room for all candidates, and for earlier addresses that may return.
            known.truncate(NODE_CANDIDATES + 2);
            if !known.is_empty() {
                self.others.insert(*node, known);
            }
        }
    }
}

/// Names of all these files.
pub(super) const FILES: [&str; 6] = [FILE, JOINING, LEAVING, REMOVED, ORIGINAL, RECOVERED];

/// Whether a directory has the file that every member has.
pub(super) fn is_saved(dir: &Path) -> bool {
    dir.join(FILE).exists()
}

/// Whether a marker keeps the next agent from resuming the membership.
pub(super) fn is_void(dir: &Path) -> bool {
    let markers = [JOINING, LEAVING, ORIGINAL];
    markers.iter().any(|name| dir.join(name).exists())
}

/// Writes the file, replacing any previous one.
pub(super) fn save(dir: &Path, local: &Local) -> io::Result<()> {
    let bytes = codec::encode(local).map_err(io::Error::other)?;
    files::replace(&dir.join(FILE), &bytes)
}

/// Reads the file, which every member has.
pub(super) fn load(dir: &Path) -> Result<Local, OpenError> {
    let path = dir.join(FILE);
    let refused = |reason: String| OpenError::damaged(dir, path.clone(), reason);
    let bytes = files::read(&path, LIMIT)
        .map_err(|error| OpenError::File {
            path: path.clone(),
            problem: Advice::new(Cause::Other, format!("it cannot be read ({error})"), ""),
        })?
        .ok_or_else(|| refused("it is missing".to_owned()))?;
    codec::decode(&bytes).map_err(|error| refused(format!("it is damaged ({error})")))
}

/// Starts joining and returns the key to use. After an interrupted attempt, this is the same key, so
/// that the cluster does not take this node for a second one.
pub(super) fn begin_joining(dir: &Path) -> Result<NodeKey, MarkError> {
    let path = dir.join(JOINING);
    let failed = |source| MarkError::Io {
        path: path.clone(),
        source,
    };
    if let Some(bytes) = files::read(&path, LIMIT).map_err(failed)?
        && let Ok(key) = NodeKey::from_der(&bytes)
    {
        return Ok(key);
    }
    let key = NodeKey::generate()?;
    files::replace(&path, &key.to_der()).map_err(failed)?;
    Ok(key)
}

/// Completes joining: from now on, the directory is a member's.
pub(super) fn finish_joining(dir: &Path) -> Result<(), MarkError> {
    let path = dir.join(JOINING);
    files::remove(&path).map_err(|source| MarkError::Io { path, source })
}

/// Removes a member's data; an interrupted removal is completed at the next start.
pub(super) fn remove_all(dir: &Path) -> Result<(), MarkError> {
    let path = dir.join(LEAVING);
    files::replace(&path, b"").map_err(|source| MarkError::Io {
        path: path.clone(),
        source,
    })?;
    remove_half_made(dir)?;
    for name in [JOINING, LEAVING] {
        let path = dir.join(name);
        files::remove(&path).map_err(|source| MarkError::Io { path, source })?;
    }
    Ok(())
}

/// Records which cluster removed this node, or clears the record.
pub(super) fn note_removal(dir: &Path, cluster: Option<ClusterId>) -> Result<(), MarkError> {
    let path = dir.join(REMOVED);
    let noted = match cluster {
        Some(cluster) => files::replace(&path, cluster.to_string().as_bytes()),
        None => files::remove(&path),
    };
    noted.map_err(|source| MarkError::Io { path, source })
}

/// Returns the cluster recorded by [`note_removal`].
pub(super) fn removal(dir: &Path) -> Option<ClusterId> {
    noted(dir, REMOVED)
}

/// Records that this directory is a copy of that of a running node at `original`.
pub(super) fn note_original(dir: &Path, original: SocketAddr) -> Result<(), MarkError> {
    let path = dir.join(ORIGINAL);
    let noted = files::replace(&path, original.to_string().as_bytes());
    noted.map_err(|source| MarkError::Io { path, source })
}

/// Returns the address recorded by [`note_original`].
pub(super) fn original(dir: &Path) -> Option<SocketAddr> {
    noted(dir, ORIGINAL)
}

/// Records the revision at which a recovery leaves the former history.
pub(super) fn note_recovery(dir: &Path, last: Revision) -> io::Result<()> {
    files::replace(&dir.join(RECOVERED), last.to_string().as_bytes())
}

/// Returns the revision recorded by [`note_recovery`].
pub(super) fn recovery(dir: &Path) -> Option<Revision> {
    noted(dir, RECOVERED)
}

fn noted<T: FromStr>(dir: &Path, name: &str) -> Option<T> {
    let bytes = files::read(&dir.join(name), LIMIT).ok()??;
    String::from_utf8(bytes).ok()?.parse().ok()
}

/// Completes or reverts an interrupted membership change.
pub(super) fn recover(dir: &Path) -> Result<(), MarkError> {
    if dir.join(LEAVING).exists() {
        tracing::info!(dir = %dir.display(), "completing an interrupted leave");
        return remove_all(dir);
    }
    if dir.join(JOINING).exists() {
        tracing::info!(
            dir = %dir.display(),
            "reverting an interrupted join; run `weft join` again"
        );
        return remove_half_made(dir);
    }
    Ok(())
}

/// Removes everything except the marker files.
pub(super) fn remove_half_made(dir: &Path) -> Result<(), MarkError> {
    identity_files::wipe(dir)?;
    Store::wipe(dir)?;
    for name in [FILE, Padlock::FILE, ORIGINAL, RECOVERED] {
        let path = dir.join(name);
        files::remove(&path).map_err(|source| MarkError::Io { path, source })?;
    }
    Ok(())
}

/// Failure to write or process a marker file.
#[derive(Debug, thiserror::Error)]
pub(super) enum MarkError {
    #[error("cannot write {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<MarkError> for OpenError {
    fn from(error: MarkError) -> Self {
        match error {
            MarkError::Io { path, source } => Self::File {
                path,
                problem: Advice::new(Cause::Other, format!("it cannot be written ({source})"), ""),
            },
            MarkError::Identity(error) => error.into(),
            MarkError::Store(error) => error.into(),
        }
    }
}

impl From<MarkError> for super::InitError {
    fn from(error: MarkError) -> Self {
        match error {
            MarkError::Io { path, source } => Self::Write { path, source },
            MarkError::Identity(error) => error.into(),
            MarkError::Store(error) => error.into(),
        }
    }
}

impl From<MarkError> for super::JoinError {
    fn from(error: MarkError) -> Self {
        match error {
            MarkError::Io { path, source } => Self::Write { path, source },
            MarkError::Identity(error) => error.into(),
            MarkError::Store(error) => error.into(),
        }
    }
}
