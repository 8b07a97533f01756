use std::fmt;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::{Deserialize, Serialize};
use weft_model::BackupFile;
use weft_model::codec::{self, CodecError};
use weft_model::state::State;
use zeroize::Zeroizing;

use super::{Inner, now_ms};
use crate::log::{LogId, RaftId, frozen};
use crate::wire::Blob;

/// Prefix of a backup file.
const MAGIC: &[u8] = b"weft backup\n";

/// Backup of a cluster and of the identity of the manager that created it. Contains the private keys of both;
/// debug output hides them.
pub(super) struct Backup {
    /// Milliseconds since the Unix epoch.
    pub(super) made_ms: u64,
    /// The manager's private key, PKCS #8 DER.
    pub(super) key: Zeroizing<Vec<u8>>,
    /// The manager's id in the Raft membership.
    pub(super) raft_id: RaftId,
    /// The entry that the state reflects.
    pub(super) last: LogId,
    /// The complete state.
    pub(super) state: State,
}

/// Reason why a backup was not created or cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The node is not in a cluster.
    #[error("this node is not a member of a cluster")]
    NotMember,
    /// Workers have no copy of the state.
    #[error(
        "this node is a worker and has no copy of the cluster's state; run the command on a manager"
    )]
    Worker,
    /// The backup could not be created.
    #[error("cannot create the backup: {0}")]
    Unwritten(String),
    /// Not a backup file.
    #[error("not a weft backup; create one with `weft backup FILE` on a manager")]
    Foreign,
    /// The file is truncated or corrupted.
    #[error("the backup is truncated or damaged ({0}); use another copy")]
    Damaged(String),
    /// Another version wrote the file.
    #[error(
        "this version of weft cannot read the backup: {0}; restore it with the version that \
         created it"
    )]
    Version(CodecError),
}

#[derive(Serialize, Deserialize)]
struct BackupContents {
    made_ms: u64,
    key: Blob,
    raft_id: RaftId,
    last: frozen::LogId,
    state: State,
}

impl Backup {
    /// Encodes the file: [`MAGIC`], the value encoded by [`codec`], and a SHA-256 digest of both.
    pub(super) fn write(self) -> Result<Vec<u8>, BackupError> {
        let written = BackupContents {
            made_ms: self.made_ms,
            key: Blob(self.key.to_vec()),
            raft_id: self.raft_id,
            last: self.last.into(),
            state: self.state,
        };
        let value =
            codec::encode(&written).map_err(|error| BackupError::Unwritten(error.to_string()))?;
        let mut bytes = [MAGIC, &value].concat();
        let sum = digest(&SHA256, &bytes);
        bytes.extend_from_slice(sum.as_ref());
        Ok(bytes)
    }

    pub(super) fn read(bytes: &[u8]) -> Result<Self, BackupError> {
        if !bytes.starts_with(MAGIC) {
            return Err(BackupError::Foreign);
        }
        let damaged = |what: &str| BackupError::Damaged(what.to_owned());
        let (content, sum) = bytes
            .split_last_chunk::<SHA256_OUTPUT_LEN>()
            .ok_or_else(|| damaged("unexpected end of file"))?;
        if digest(&SHA256, content).as_ref() != sum {
            return Err(damaged("checksum mismatch"));
        }
        let value = content.get(MAGIC.len()..).unwrap_or_default();
        let written: BackupContents = codec::decode(value).map_err(|error| match error {
            CodecError::WrongVersion { .. } => BackupError::Version(error),
            other => BackupError::Damaged(other.to_string()),
        })?;
        Ok(Self {
            made_ms: written.made_ms,
            key: Zeroizing::new(written.key.0),
            raft_id: written.raft_id,
            last: written.last.into(),
            state: written.state,
        })
    }
}

/// Returns the state in a backup file.
///
/// # Errors
/// If the file is no backup, is damaged, or is of a later version.
pub fn state_of_backup(file: &[u8]) -> Result<State, BackupError> {
    Backup::read(file).map(|backup| backup.state)
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Backup(revision {}, ..)", self.last.index)
    }
}

impl Inner {
    /// Creates a backup from which a new host can continue as this manager, with all acknowledged changes.
    pub(super) async fn backup(&self) -> Result<BackupFile, BackupError> {
        let running = self.running().ok_or(BackupError::NotMember)?;
        let Some(group) = running.group() else {
            return Err(running.outage().map_or(BackupError::Worker, |outage| {
                BackupError::Unwritten(outage.why().to_owned())
            }));
        };
        let complete = running.catch_up().await;
        let (state, last) = group.replica().copy();
        let last = last.ok_or(BackupError::NotMember)?;
        let identity = running.transport.identity().ok_or(BackupError::NotMember)?;
        let backup = Backup {
            made_ms: now_ms(),
            key: identity.key().to_der(),
            raft_id: group.id(),
            last,
            state,
        };
        let written = weft_base::task::blocking(move || backup.write()).await;
        let bytes = written.map_err(|error| BackupError::Unwritten(error.to_string()))??;
        Ok(BackupFile {
            bytes,
            revision: last.index,
            complete,
        })
    }
}
