//! Brings an image into this host's Docker or into weft's files, from the nearest place that has it.

use std::sync::Arc;

use tokio::sync::watch;
use weft_model::workload::{ImagePin, Layer};
use weft_tasks::image::{ImageKey, format_digest};

use super::fetch::{Fetch, Missing, Target, UNPACKING};
use super::local::{self, Found};
use super::store::Store;
use super::supply::{self, Supply};
use super::{Failure, load};
use crate::shared::Shared;
use crate::space::Disk;

/// An image that is this many times larger than a pinned one is not saved for their shared layers.
const UNRELATED: u64 = 4;

/// Returns an image once this host's Docker has it. `progress` gets a short text meanwhile.
pub(crate) async fn provide(
    shared: &Shared,
    key: &ImageKey,
    pin: Option<&ImagePin>,
    progress: &watch::Sender<String>,
) -> Result<Found, Missing> {
    let transfer = shared.transfers.of(&key.tag());
    let mut news = transfer.progress.subscribe();
    let forward = async {
        while news.changed().await.is_ok() {
            progress.send_replace(news.borrow_and_update().clone());
        }
        std::future::pending().await
    };
    let work = async {
        let _turn = transfer.turn.lock().await;
        if let Some(found) = local::find(shared, key, pin).await? {
            return Ok(found);
        }
        let pin = into_docker(shared, key, pin).await?;
        let found = local::find(shared, key, Some(&pin)).await?;
        found.ok_or_else(|| Missing::Here("it was removed just after its transfer".to_owned()))
    };
    tokio::select! {
        provided = work => provided,
        never = forward => never,
    }
}

/// Returns the content of the image.
async fn into_docker(
    shared: &Shared,
    key: &ImageKey,
    pin: Option<&ImagePin>,
) -> Result<ImagePin, Missing> {
    let fetch = Fetch::new(shared, key, Target::Docker);
    let Some(pin) = pin else {
        return fetch.run(None).await;
    };
    if keeps_copies(shared) {
        // One transfer then serves both. Without a copy, the task can still run.
        let _ = copy(shared, key, pin).await;
    }
    let present = local::present(shared, pin).await?;
    let own = Supply::of_files(shared, pin.config, Some(&present.lacks(pin))).await;
    if !own.is_complete {
        return fetch.run(Some(pin)).await;
    }
    let needed = own.bytes().saturating_mul(load::growth(pin));
    Disk::of_docker(shared)
        .await
        .check(needed)
        .map_err(Missing::Here)?;
    fetch.report(UNPACKING.to_owned());
    load::load(shared, &key.tag(), pin, &present, own.archive()).await?;
    Ok(pin.clone())
}

/// Whether this node copies the images of other managers.
pub(super) fn keeps_copies(shared: &Shared) -> bool {
    shared.backend.workloads().is_some() && shared.config.docker.tasks && !shared.is_leaving()
}

/// Completes weft's files of an image.
pub(super) async fn copy(shared: &Shared, key: &ImageKey, pin: &ImagePin) -> Result<(), Missing> {
    let transfer = shared.transfers.of_files(pin.config);
    let _turn = transfer.turn.lock().await;
    let failure = match copy_from_docker(shared, pin).await {
        Ok(missing) if missing.is_empty() => return Ok(()),
        outcome => outcome.err(),
    };
    match (
        Fetch::new(shared, key, Target::Files).run(Some(pin)).await,
        failure,
    ) {
        (Err(Missing::Everywhere), Some(Failure::Here(why))) => Err(Missing::Here(why)),
        (fetched, _) => fetched.map(drop),
    }
}

/// Copies a build that is being deployed, before a prune or the next build can remove it from Docker.
pub(crate) async fn secure(shared: Arc<Shared>, pins: Vec<Arc<ImagePin>>) -> Result<(), Missing> {
    // No service needs them yet, so only these turns hold off the cleanup.
    let transfers = Vec::from_iter(pins.iter().map(|pin| shared.transfers.of_files(pin.config)));
    let mut turns = Vec::new();
    for (pin, transfer) in pins.iter().zip(&transfers) {
        turns.push(transfer.turn.lock().await);
        if !copy_from_docker(&shared, pin).await?.is_empty() {
            return Err(Missing::Here("Docker lacks some of its files".to_owned()));
        }
    }
    pins.iter()
        .for_each(|pin| shared.transfers.note_use_of_files(pin.config));
    Ok(())
}

/// Returns the files that this host lacks.
async fn copy_from_docker(shared: &Shared, pin: &ImagePin) -> Result<Vec<Layer>, Failure> {
    let store = Store::of(&shared.config);
    let missing = store.link(pin.config, pin.files_above(0)).await?;
    if missing.is_empty() {
        return Ok(missing);
    }
    shared.transfers.note_use_of_files(pin.config);
    if local::uses_containerd(shared).await? {
        let found = Supply::of_containerd(shared.engine.content_store().await?, &missing).await?;
        found.copy_to(&store, pin.config).await?;
    } else {
        copy_from_classic(shared, pin, missing.clone()).await?;
    }
    Ok(store.link(pin.config, missing).await?)
}

async fn copy_from_classic(
    shared: &Shared,
    pin: &ImagePin,
    mut wanted: Vec<Layer>,
) -> Result<(), Failure> {
    let Some(local::Relative { image, layers }) = local::closest(shared, pin).await? else {
        return Ok(());
    };
    if image.id != format_digest(&pin.config) {
        wanted.retain(|file| pin.layers[..layers].contains(file));
        if wanted.is_empty() || image.size / UNRELATED > pin.bytes {
            return Ok(());
        }
    }
    let turn = shared.transfers.export.clone().acquire_owned().await;
    let turn = turn.map_err(|error| error.to_string())?;
    let stored = Supply::of_files(shared, pin.config, None).await.bytes();
    let checked = supply::check_export(shared, &image, image.size.saturating_sub(stored)).await;
    checked.map_err(Failure::Here)?;
    supply::extract(shared, &image, wanted, pin.config, turn).await
}
