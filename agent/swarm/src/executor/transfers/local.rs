//! Checks this host's volumes before a transfer, and sets replaced ones aside.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use rustix::io::Errno;
use serde_json::json;
use weft_base::files::flush_directory_of;
use weft_base::http::segment;
use weft_engine::objects::{Info, Listed, MountPoint, Volume};
use weft_engine::{EngineError, TIMEOUT};
use weft_model::Labels;
use weft_model::workload::{TransferKind, TransferPhase, VolumeTransfer};
use weft_tasks::volumes::old_copy_prefix;

use super::job::Job;
use crate::executor::runner::{Fault, Step};
use crate::shared::Shared;
use crate::storage::Location;

/// A volume whose files the agent can reach.
pub(super) struct LocalVolume {
    pub(super) data: PathBuf,
    pub(super) labels: Labels,
    pub(super) location: Location,
}

pub(super) async fn engine_info(shared: &Shared) -> Step<Info> {
    Ok(shared.engine.get("/info", TIMEOUT).await?)
}

/// Returns a volume, if it exists. Fails if a container is in the transfer's way, other than a task that will stop.
pub(super) async fn find(
    shared: &Shared,
    transfer: &VolumeTransfer,
    name: &str,
) -> Step<Option<LocalVolume>> {
    let volume = match shared.engine.volume(name, TIMEOUT).await {
        Err(EngineError::NotFound(_)) => return Ok(None),
        volume => volume?,
    };
    let is_export = transfer.kind == TransferKind::Export;
    let location = Location::of(volume.clone());
    let data = match &location {
        Location::Volume(data) if volume.options.is_empty() => data.clone(),
        Location::Volume(data) | Location::Device(data) if is_export => data.clone(),
        _ => {
            return Err(Fault::Final(format!(
                "volume {name} has a driver or driver_opts; only plain local volumes are accepted"
            )));
        }
    };
    let conflicts = |mount: &MountPoint, will_stop: bool| {
        let is_used = if mount.name == name {
            !will_stop
        } else {
            mount.source.starts_with(&data)
        };
        is_used && (mount.is_writable || !is_export)
    };
    for container in shared
        .engine
        .get::<Vec<Listed>>("/containers/json", TIMEOUT)
        .await?
    {
        let is_task = shared
            .task_of(container.name(), &container.labels)
            .is_some();
        if container
            .mounts
            .iter()
            .any(|it| conflicts(it, is_task && transfer.phase == TransferPhase::Preparing))
        {
            let why = format!(
                "container {} uses volume {name}; stop it first",
                container.name()
            );
            return Err(Fault::Final(why));
        }
    }
    Ok(Some(LocalVolume {
        data,
        labels: volume.labels,
        location,
    }))
}

/// Like [`find`], for a volume that must have the recorded data.
pub(super) async fn original(
    shared: &Shared,
    transfer: &VolumeTransfer,
    name: &str,
) -> Step<LocalVolume> {
    let root = shared.storage.root().await?;
    if let Some(identity) = transfer.volumes.get(name)
        && let Some(volume) = find(shared, transfer, name).await?
        && shared
            .storage
            .examine(&volume.location, &root)
            .await
            .is(*identity)
    {
        return Ok(volume);
    }
    Err(Fault::Final(format!(
        "volume {name} is missing, unreadable or replaced; see 'weft volume ls'"
    )))
}

/// Returns the data directory of a volume, which it creates if necessary.
pub(super) async fn create(shared: &Shared, name: &str, labels: &Labels) -> Step<PathBuf> {
    let created = shared
        .engine
        .post("/volumes/create", &json!({"Name": name, "Labels": labels}))
        .await?;
    let volume: Volume = serde_json::from_value(created).map_err(io::Error::from)?;
    Ok(volume.mountpoint)
}

/// Renames durably. It replaces a directory only if that is empty.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    flush_directory_of(to)?;
    flush_directory_of(from)
}

/// Fails unless a rename can exchange the data directory of a volume with that of another one.
fn check_replaceable(name: &str, data: &Path) -> Step {
    let status =
        |path: &Path, flags| statx(CWD, path, flags, StatxFlags::TYPE | StatxFlags::MNT_ID);
    let refusal = |path: &Path, kind: &str| {
        Err(Fault::Final(format!(
            "{} of volume {name} is {kind}, and weft replaces only plain directories; copy the files yourself while its tasks are stopped, then run 'weft volume accept {name}'",
            path.display()
        )))
    };
    let directory = data.parent().unwrap_or(data);
    let outer = status(directory.parent().unwrap_or(data), AtFlags::empty());
    let outer = outer.map_err(io::Error::from)?;
    let own = status(directory, AtFlags::empty()).map_err(io::Error::from)?;
    // Each subvolume of btrfs has its own device number.
    if own.stx_mnt_id != outer.stx_mnt_id || own.stx_dev_minor != outer.stx_dev_minor {
        return refusal(directory, "on another mount or subvolume");
    }
    let inner = match status(data, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => return Ok(()),
        inner => inner.map_err(io::Error::from)?,
    };
    if FileType::from_raw_mode(inner.stx_mode.into()).is_symlink() {
        return refusal(data, "a link");
    }
    if inner.stx_mnt_id != own.stx_mnt_id {
        return refusal(data, "a mount point");
    }
    Ok(())
}

/// A missing directory is empty too.
pub(super) fn is_empty(data: &Path) -> io::Result<bool> {
    match fs::read_dir(data) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        members => Ok(members?.next().is_none()),
    }
}

impl Job {
    /// Like [`find`], for a volume whose place a copy will take.
    pub(super) async fn find_replaced(&self, name: &str) -> Step<Option<LocalVolume>> {
        let Some(volume) = find(&self.shared, &self.transfer, name).await? else {
            return Ok(None);
        };
        let name = name.to_owned();
        self.on_disk(move || check_replaceable(&name, &volume.data).map(|()| Some(volume)))
            .await
    }

    pub(super) async fn retire(&self) -> Step {
        let mut result = Ok(());
        for name in self.transfer.volumes.keys() {
            result = result.and(self.set_aside(name).await);
        }
        result
    }

    /// Gives a volume's data another name, so that nothing starts on it by accident.
    pub(super) async fn set_aside(&self, name: &str) -> Step {
        let (shared, engine) = (&self.shared, &self.shared.engine);
        let Some(LocalVolume { data, .. }) = find(shared, &self.transfer, name).await? else {
            return Ok(());
        };
        // Docker removes no volume that a stopped container refers to.
        let users = engine.containers("volume", name, TIMEOUT).await?;
        if let Some(other) = users
            .iter()
            .find(|it| shared.task_of(it.name(), &it.labels).is_none())
        {
            return Err(Fault::Final(format!(
                "container {} refers to volume {name}",
                other.name()
            )));
        }
        for container in users {
            // The sweep may be removing it too.
            engine
                .delete(&format!("/containers/{}", container.id))
                .await
                .ok();
        }
        let shelter = self.shelter(name, &data).await?;
        self.on_disk(move || {
            if let Some(shelter) = shelter {
                rename(&data, &shelter)?;
            }
            Ok(fs::create_dir_all(&data)?)
        })
        .await?;
        Ok(engine
            .delete(&format!("/volumes/{}", segment(name)))
            .await?)
    }

    /// Creates the volume that takes the present files of another, if it has any. Returns its data directory.
    pub(super) async fn shelter(&self, name: &str, data: &Path) -> Step<Option<PathBuf>> {
        let volume = name.to_owned();
        let data = data.to_owned();
        let has_files = self.on_disk(move || {
            if is_empty(&data)? {
                return Ok(false);
            }
            // Otherwise an empty volume would be listed as the old data.
            check_replaceable(&volume, &data).map(|()| true)
        });
        if !has_files.await? {
            return Ok(None);
        }
        // The same name after a restart of the agent, and another one in each phase.
        let time = jiff::Timestamp::from_millisecond(self.transfer.started_ms.cast_signed())
            .unwrap_or_default();
        let name = format!(
            "{}{}-{}",
            old_copy_prefix(name),
            time.strftime("%Y%m%d-%H%M%S"),
            self.transfer.revision
        );
        create(&self.shared, &name, &Labels::new()).await.map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linked_data_directory_is_not_replaced() {
        let volumes = tempfile::tempdir().unwrap();
        let data = volumes.path().join("db/_data");
        fs::create_dir_all(&data).unwrap();
        check_replaceable("db", &data).unwrap();
        fs::remove_dir(&data).unwrap();
        check_replaceable("db", &data).unwrap();
        std::os::unix::fs::symlink(volumes.path(), &data).unwrap();
        assert!(check_replaceable("db", &data).is_err());
    }
}
