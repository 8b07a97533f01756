//! Keeps incomplete copies where neither tasks nor a prune find them, and installs complete ones.
//!
//! ```text
//! .weft-staging/TRANSFER/.sealed           all copies are complete
//!                       /VOLUME/offer      its size and labels, for a move
//!                              /data       becomes Docker's `_data`
//!                              /weft-id    its marker, which follows last
//! ```

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tracing::debug;
use weft_base::backoff::Backoff;
use weft_base::files::flush_directory_of;
use weft_copy::Destination;
use weft_model::workload::{Found, TransferId};

use super::job::{Job, blocking};
use super::local::{self, rename};
use super::source::Offer;
use crate::executor::runner::Step;
use crate::feed::Assignment;
use crate::shared::Shared;
use crate::space::Disk;
use crate::storage::{MARKER, write_marker};

const DIRECTORY: &str = ".weft-staging";
const SEAL: &str = ".sealed";
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(10));

/// The directory of one transfer.
pub(super) struct Staging(PathBuf);

/// The two places for the directories of transfers.
struct Bases {
    /// In Docker's data directory. From there, a rename may not reach the volumes.
    preferred: PathBuf,
    /// Among the volumes, where Docker lists it as one after a restart.
    fallback: PathBuf,
}

impl Bases {
    fn new(root: &Path) -> Self {
        Self {
            preferred: root.join(DIRECTORY),
            fallback: root.join("volumes").join(DIRECTORY),
        }
    }

    /// Returns the directory of a transfer, which need not exist.
    fn find(&self, id: TransferId) -> io::Result<Staging> {
        let preferred = self.preferred.join(id.to_string());
        if preferred.try_exists()? {
            return Ok(Staging(preferred));
        }
        Ok(Staging(self.fallback.join(id.to_string())))
    }

    /// Creates the directory of a transfer among the volumes, and moves it out if that works. Comparing mounts is
    /// not enough, because btrfs refuses a rename between the subvolumes of one mount.
    fn create(
        &self,
        id: TransferId,
        rename: impl FnOnce(&Path, &Path) -> io::Result<()>,
    ) -> io::Result<Staging> {
        let staging = self.find(id)?;
        if staging.0.try_exists()? {
            return Ok(staging);
        }
        create_private(&staging.0)?;
        let moved = create_private(&self.preferred)
            .and_then(|()| rename(&staging.0, &self.preferred.join(id.to_string())));
        let unused = if moved.is_ok() {
            &self.fallback
        } else {
            &self.preferred
        };
        // This fails while another transfer uses it.
        let _ = fs::remove_dir(unused);
        self.find(id)
    }
}

/// Only root reaches the copies, since they may get setuid programs.
fn create_private(directory: &Path) -> io::Result<()> {
    let create = || {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
    };
    // `remove_leftovers` or another transfer may have deleted the empty parent meanwhile.
    create().or_else(|_| create())
}

impl Staging {
    pub(super) fn data(&self, name: &str) -> PathBuf {
        self.0.join(name).join("data")
    }

    /// Returns the directory for a volume's copy.
    fn create(&self, name: &str) -> io::Result<PathBuf> {
        create_private(&self.0.join(name))?;
        fs::create_dir_all(self.data(name))?;
        Ok(self.data(name))
    }

    pub(super) fn store_offer(&self, name: &str, offer: &Offer) -> io::Result<()> {
        fs::write(self.0.join(name).join("offer"), serde_json::to_vec(offer)?)
    }

    pub(super) fn offer(&self, name: &str) -> io::Result<Offer> {
        match fs::read(self.0.join(name).join("offer")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Offer::default()),
            text => Ok(serde_json::from_slice(&text?)?),
        }
    }

    pub(super) fn seal(&self) -> io::Result<()> {
        fs::write(self.0.join(SEAL), "")?;
        flush_directory_of(&self.0.join(SEAL))
    }

    pub(super) fn is_sealed(&self) -> io::Result<bool> {
        self.0.join(SEAL).try_exists()
    }

    fn is_installed(&self, name: &str) -> io::Result<bool> {
        Ok(self.is_sealed()? && !self.data(name).try_exists()?)
    }

    /// Makes a copy the data of a volume, whose present files go to `shelter`. After a crash, a repetition continues.
    fn install(
        &self,
        name: &str,
        identity: Found,
        data: &Path,
        shelter: Option<&Path>,
    ) -> io::Result<()> {
        if !self.is_sealed()? {
            return Err(io::Error::other("the copy has disappeared"));
        }
        let (copy, marker) = (self.data(name), self.0.join(name).join(MARKER));
        if copy.try_exists()? {
            // The only step that needs disk space comes first.
            write_marker(&marker, identity, data.parent().unwrap_or(data), &copy)?;
            let replaced = shelter
                .map_or(Ok(()), |it| rename(data, it))
                .and_then(|()| replace_empty(&copy, data));
            if let Some(shelter) = shelter
                && !data.try_exists()?
            {
                rename(shelter, data)?;
            }
            replaced?;
        }
        if marker.try_exists()? {
            rename(&marker, &data.with_file_name(MARKER))?;
        }
        Ok(())
    }
}

/// On btrfs, no rename replaces a subvolume, but an empty one can be removed.
fn replace_empty(copy: &Path, data: &Path) -> io::Result<()> {
    match rename(copy, data) {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
            fs::remove_dir(data)?;
            rename(copy, data)
        }
        renamed => renamed,
    }
}

impl Job {
    /// Works on this transfer's directory.
    pub(super) async fn in_staging<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Staging) -> io::Result<T> + Send + 'static,
    ) -> Step<T> {
        let bases = self.bases().await?;
        let id = self.transfer.id;
        self.on_disk(move || Ok(work(&bases.find(id)?)?)).await
    }

    async fn bases(&self) -> Step<Bases> {
        let root = self.root.get_or_try_init(|| self.shared.storage.root());
        Ok(Bases::new(root.await?))
    }

    /// Returns the directory for a volume's copy, which it creates if necessary.
    pub(super) async fn create_copy(&self, name: &str) -> Step<PathBuf> {
        let bases = self.bases().await?;
        let id = self.transfer.id;
        let name = name.to_owned();
        self.on_disk(move || Ok(bases.create(id, rename)?.create(&name)?))
            .await
    }

    /// Like [`Self::in_staging`], for one volume.
    pub(super) async fn with_copy<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Staging, &str) -> io::Result<T> + Send + 'static,
    ) -> Step<T> {
        let name = name.to_owned();
        self.in_staging(move |staging| work(staging, &name)).await
    }

    pub(super) async fn destination(&self, name: &str) -> Step<Destination> {
        let root = self.create_copy(name).await?;
        Ok(Destination {
            reserve: Disk::of(&root).await.reserve,
            root,
        })
    }

    /// Turns the sealed copies into volumes.
    pub(super) async fn install(&self) -> Step {
        for name in self.transfer.volumes.keys() {
            let is_installed = self.with_copy(name, Staging::is_installed).await?;
            if !is_installed {
                self.check_namesake(name).await?;
            }
            let labels = self.with_copy(name, Staging::offer).await?.labels;
            let data = local::create(&self.shared, name, &labels).await?;
            let shelter = if is_installed {
                None
            } else {
                self.shelter(name, &data).await?
            };
            let identity = self.transfer.new_identity(name);
            // An examination would give the new volume another marker.
            let turn = self.shared.storage.turn(&data).lock_owned().await;
            self.with_copy(name, move |staging, name| {
                let _turn = turn;
                staging.install(name, identity, &data, shelter.as_deref())
            })
            .await?;
        }
        Ok(())
    }

    /// Sets aside the copies that a failed move has installed. They are complete, and their source may be lost.
    pub(super) async fn undo(&self) -> Step {
        for name in self.transfer.volumes.keys() {
            if self.with_copy(name, Staging::is_installed).await? {
                self.set_aside(name).await?;
            }
        }
        Ok(())
    }
}

/// Deletes the directories of transfers that are over. Runs while Docker does.
pub(in crate::executor) async fn remove_leftovers(
    shared: &Shared,
    mut assignments: watch::Receiver<Option<Arc<Assignment>>>,
) -> Infallible {
    let open = |assignment: &Option<Arc<Assignment>>| {
        Some(BTreeSet::from_iter(
            assignment.as_ref()?.transfers.keys().copied(),
        ))
    };
    let mut failures = 0;
    loop {
        let before = open(&assignments.borrow());
        let current = assignments.clone();
        let is_over = move |id| open(&current.borrow()).is_some_and(|all| !all.contains(&id));
        let removed = async {
            let bases = Bases::new(&shared.storage.root().await?);
            blocking((), move || {
                remove_unless_open(&bases.preferred, &is_over)?;
                Ok(remove_unless_open(&bases.fallback, &is_over)?)
            })
            .await
        };
        if let Err(error) = removed.await {
            debug!(?error, "cannot remove incomplete copies of volumes yet");
            tokio::time::sleep(RETRY.nth(failures)).await;
            failures += 1;
        } else {
            failures = 0;
            let _ = assignments.wait_for(|now| open(now) != before).await;
        }
    }
}

fn remove_unless_open(base: &Path, is_over: impl Fn(TransferId) -> bool) -> io::Result<()> {
    let members = match fs::read_dir(base) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        members => members?,
    };
    for member in members {
        let member = member?;
        if member
            .file_name()
            .to_string_lossy()
            .parse()
            .is_ok_and(&is_over)
        {
            weft_base::files::remove(&member.path().join(SEAL))?;
            fs::remove_dir_all(member.path())?;
        }
    }
    // This fails while another transfer uses it.
    let _ = fs::remove_dir(base);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempted_rename_selects_the_place() {
        let root = tempfile::tempdir().unwrap();
        let bases = Bases::new(root.path());
        let refuse = |_: &Path, _: &Path| Err(ErrorKind::CrossesDevices.into());
        assert_eq!(
            bases.create(1, rename).unwrap().0,
            bases.preferred.join("1")
        );
        assert!(!bases.fallback.exists());
        assert_eq!(bases.create(2, refuse).unwrap().0, bases.fallback.join("2"));

        // A copy stays where it has begun.
        assert_eq!(
            bases.create(1, refuse).unwrap().0,
            bases.preferred.join("1")
        );
        assert_eq!(bases.create(2, rename).unwrap().0, bases.fallback.join("2"));
    }

    #[test]
    fn installation_continues_after_each_step() {
        let identity = Found::Marked {
            number: 7,
            moves: 1,
        };
        for steps in 0..=3 {
            let root = tempfile::tempdir().unwrap();
            let [data, shelter] = ["db/_data", "old/_data"].map(|it| root.path().join(it));
            let staging = Staging(root.path().join("1"));
            let copy = staging.create("db").unwrap();
            for directory in [&data, &shelter] {
                fs::create_dir_all(directory).unwrap();
            }
            fs::write(data.join("rows"), "old").unwrap();
            fs::write(copy.join("rows"), "new").unwrap();
            assert!(
                staging
                    .install("db", identity, &data, Some(&shelter))
                    .is_err()
            );
            staging.seal().unwrap();

            let marker = copy.with_file_name(MARKER);
            write_marker(&marker, identity, data.parent().unwrap(), &copy).unwrap();
            for (from, to) in &[
                (&data, &shelter),
                (&copy, &data),
                (&marker, &data.with_file_name(MARKER)),
            ][..steps]
            {
                fs::rename(from, to).unwrap();
            }
            staging
                .install("db", identity, &data, (steps == 0).then_some(&shelter))
                .unwrap();
            assert_eq!(
                [&data, &shelter].map(|it| fs::read_to_string(it.join("rows")).unwrap()),
                ["new", "old"]
            );
            assert!(staging.is_installed("db").unwrap() && data.with_file_name(MARKER).exists());
        }
    }
}
