//! Autolock (`--autolock`): managers whose keys on disk are encrypted with a key that the operator holds.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use weft_base::mutex;
use weft_model::command::{Command, CommandResult, UnlockSecret};
use weft_model::{ClusterId, Revision};
use weft_transport::identity::{Identity, IdentityError, UnlockKey};

use super::running::ActiveMembership;
use super::{Inner, Member, OpenError, ProposeError, random};
use crate::identity_files;
use crate::store::{self, Padlock, PadlockError, Store};

/// Time limit for committing a new unlock key.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of checks whether the log was replayed.
const REPLAY_PAUSE: Duration = Duration::from_millis(50);
/// Retry interval after a failed write.
const PAUSE: Duration = Duration::from_secs(1);

/// Reason why a manager stays locked.
#[derive(Debug, thiserror::Error)]
pub enum UnlockError {
    /// The node is not locked.
    #[error("this node is not locked")]
    NotLocked,
    /// The key belongs to another cluster.
    #[error("this is the unlock key of cluster {found}; this host is a manager of cluster {own}")]
    OtherCluster {
        /// Cluster of the key.
        found: ClusterId,
        /// Cluster of this node.
        own: ClusterId,
    },
    /// The key was replaced, before or after this manager last ran.
    #[error(
        "wrong unlock key; if the key was rotated, try the previous or the next one (`weft \
         unlock-key` on another manager prints the current key)"
    )]
    WrongKey,
    /// An I/O error.
    #[error("cannot read the data directory: {0}")]
    Read(io::Error),
    /// The key is correct, but the membership cannot be loaded.
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// The key files of a data directory, and the padlock that encrypts them, if any.
#[derive(Debug)]
pub(super) struct Vault {
    dir: PathBuf,
    padlock: Mutex<Option<Arc<Padlock>>>,
}

impl Vault {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            padlock: Mutex::default(),
        }
    }

    /// Whether the operator must supply the unlock key.
    pub(super) fn is_locked(&self) -> io::Result<bool> {
        Ok(self.held().is_none() && Padlock::since(&self.dir)?.is_some())
    }

    /// The padlock of the key files, if any.
    pub(super) fn padlock(&self) -> Option<Arc<Padlock>> {
        self.held().clone()
    }

    pub(super) fn load(&self) -> Result<Option<Identity>, IdentityError> {
        identity_files::load_locked(&self.dir, self.held().as_deref())
    }

    pub(super) fn save(&self, identity: &Identity) -> Result<(), IdentityError> {
        // Hold the lock during the write, because the padlock may be about to change.
        let padlock = self.held();
        identity_files::save_locked(identity, &self.dir, padlock.as_deref())
    }

    /// Forgets the padlock of an ended membership.
    pub(super) fn clear(&self) {
        *self.held() = None;
    }

    fn unlock(&self, secret: &UnlockSecret) -> Result<(), PadlockError> {
        let padlock = Padlock::open(&self.dir, secret)?;
        *self.held() = Some(Arc::new(padlock));
        Ok(())
    }

    /// Encrypts the key files with `wanted`, a key and the revision that set it, or decrypts them for `None`.
    /// After a crash at any point, either the former or the new key opens the files.
    fn settle(&self, wanted: Option<(UnlockSecret, Revision)>) -> io::Result<()> {
        let mut held = self.held();
        if let Some((secret, since)) = wanted
            && Padlock::since(&self.dir)? != Some(since)
        {
            let padlock = match &*held {
                Some(padlock) => Arc::clone(padlock),
                None => Arc::new(Padlock::create()?),
            };
            padlock.hang(&self.dir, &secret, since)?;
            // Only now: files encrypted with a padlock are lost if the padlock's file is.
            *held = Some(padlock);
            tracing::info!("this manager requires the unlock key at the next start of its agent");
        }
        for name in [identity_files::KEY_FILE, Store::KEY_FILE] {
            store::settle(&self.dir, name, held.as_deref(), wanted.is_some())?;
        }
        if wanted.is_none() && held.take().is_some() {
            store::files::remove(&self.dir.join(Padlock::FILE))?;
            tracing::info!("this node no longer requires an unlock key");
        }
        Ok(())
    }

    fn held(&self) -> MutexGuard<'_, Option<Arc<Padlock>>> {
        mutex::lock(&self.padlock)
    }
}

impl Inner {
    /// Resumes the membership of a locked manager.
    pub(super) async fn unlock(&self, key: &UnlockKey) -> Result<Member, UnlockError> {
        let _changing = self.change.lock().await;
        let member = self.locked().ok_or(UnlockError::NotLocked)?;
        if key.cluster != member.cluster {
            return Err(UnlockError::OtherCluster {
                found: key.cluster,
                own: member.cluster,
            });
        }
        self.vault
            .unlock(&key.secret)
            .map_err(|error| match error {
                PadlockError::WrongKey => UnlockError::WrongKey,
                PadlockError::Io(error) => UnlockError::Read(error),
            })?;
        let running = self.resume().await?;
        self.set_running(running);
        self.set_locked(None);
        Ok(member)
    }
}

impl ActiveMembership {
    /// Keeps a manager's key files encrypted as the cluster's settings require, and a worker's decrypted.
    pub(super) async fn keep_locked(&self) {
        if self.outage().is_some() {
            // The current settings are unknown.
            return;
        }
        if let Some(group) = self.group() {
            // The log that is replayed after a start may predate the last change of the lock, and a new
            // manager has no state yet.
            let last = group.store_status().last_log.max(self.hub.revision());
            while group.replica().with(|state| state.view().revision) < last {
                tokio::time::sleep(REPLAY_PAUSE).await;
            }
        }
        let mut items = self.hub.subscribe(None);
        loop {
            match self.settle_lock().await {
                Ok(()) => {
                    if items.next_cluster_change().await.is_none() {
                        return;
                    }
                }
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "cannot apply the cluster's autolock setting to the key files"
                    );
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Encrypts or decrypts the key files to match the current state.
    pub(super) async fn settle_lock(&self) -> io::Result<()> {
        let (vault, wanted) = (Arc::clone(&self.vault), self.wanted_lock());
        let settled = weft_base::task::blocking(move || vault.settle(wanted)).await;
        settled.map_err(io::Error::other)?
    }

    fn wanted_lock(&self) -> Option<(UnlockSecret, Revision)> {
        self.group()?.replica().with(|state| {
            let since = state.view().cluster.as_ref()?.autolock?;
            Some((state.secrets()?.unlock_key?, since))
        })
    }

    /// Returns the managers' unlock key; `None` if autolock is off.
    pub(super) fn unlock_key(&self) -> Result<Option<UnlockKey>, ProposeError> {
        let Some(group) = self.group() else {
            return Err(ProposeError::Forbidden {
                node: self.node,
                reason: "only managers hold the unlock key; run the command on a manager"
                    .to_owned(),
            });
        };
        let secret = (group.replica()).with(|state| state.secrets().and_then(|s| s.unlock_key));
        Ok(secret.map(|secret| UnlockKey {
            cluster: self.cluster,
            secret,
        }))
    }

    /// Sets a new unlock key, or turns autolock off.
    pub(super) async fn change_unlock_key(
        &self,
        locked: bool,
    ) -> Result<CommandResult, ProposeError> {
        let failed = |error: io::Error| ProposeError::Failed(error.to_string());
        let key = match locked {
            true => Some(UnlockSecret(random().map_err(failed)?)),
            false => None,
        };
        let applied = self
            .propose(Command::SetUnlockKey(key), self.timing.scaled(TIMEOUT))
            .await?;
        // So that the new key already works on this node when the caller gets it.
        self.hub.wait_revision(applied.revision).await;
        self.settle_lock().await.map_err(failed)?;
        Ok(applied)
    }
}
