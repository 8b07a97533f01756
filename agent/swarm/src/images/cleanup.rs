//! Removes weft's files of images, and the images that it has loaded, once no service needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};
use weft_engine::{Engine, EngineError};
use weft_host::config::Config;
use weft_model::Role;
use weft_model::workload::Digest;
use weft_tasks::image::{format_digest, plain_tag};

use super::local;
use super::store::Store;
use crate::feed::{self, ImageQuestion};
use crate::shared::{Shared, now_ms};

/// Pause between passes. Two in a row must find an image unneeded, so it outlasts `docker stack rm` and a new deployment.
const PAUSE: Duration = Duration::from_secs(30);
/// Interval of passes while there are images. A worker does not learn of every change of a service.
const RECHECK: Duration = Duration::from_mins(10);
/// Time for which a worker keeps files: layers that it has sent, or the only copy of a former manager.
const ON_WORKERS: Duration = Duration::from_hours(1);
/// Label of the empty image that takes over a tag.
const PLACEHOLDER: &str = "weft.placeholder=1";

/// Never returns.
pub(super) async fn run(shared: Arc<Shared>) {
    let (mut tags, mut files) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let used = shared.transfers.take_used();
        tags.retain(|tag| !used.contains(tag));
        files.retain(|image, _| !used.contains(&format_digest(image)));
        let passes = [
            pass_files(&shared, &mut files).await,
            pass_tags(&shared, &mut tags).await,
        ];
        for error in passes.iter().filter_map(|pass| pass.as_ref().err()) {
            debug!(%error, "cannot remove images yet");
        }
        sleep(PAUSE).await;
        let due = shared.transfers.cleanup_due.notified();
        if passes == [Ok(false), Ok(false)] {
            due.await;
        } else if tags.is_empty() && files.is_empty() {
            let _ = timeout(RECHECK, due).await;
        }
    }
}

/// Removes the files of images that have been `unneeded` for long enough. Returns whether there were any files.
async fn pass_files(
    shared: &Shared,
    unneeded: &mut BTreeMap<Digest, Instant>,
) -> Result<bool, String> {
    let (store, former) = (Store::of(&shared.config), std::mem::take(unneeded));
    let images = store.images().await.map_err(|error| error.to_string())?;
    if images.is_empty() {
        return Ok(false);
    }
    let this = shared.backend.local_node();
    let role = shared
        .plugin()
        .with_view(|view| Some(view.nodes.get(&this?)?.role));
    let (needed, delay) = if role == Some(Role::Worker) {
        (BTreeSet::new(), ON_WORKERS)
    } else {
        let needed = needed_files(shared).await;
        (needed.ok_or("this node has no current state")?, PAUSE)
    };
    for image in images.into_iter().filter(|image| !needed.contains(image)) {
        let since = former.get(&image).copied().unwrap_or_else(Instant::now);
        unneeded.insert(image, since);
        let transfer = shared.transfers.of_files(image);
        if since.elapsed() >= delay
            && let Ok(_turn) = transfer.turn.try_lock()
            && !shared.transfers.was_used(&format_digest(&image))
        {
            store
                .remove(image)
                .await
                .map_err(|error| error.to_string())?;
        }
    }
    Ok(true)
}

/// Returns `None` unless this node is a manager with a current state. An old one would lack new releases.
async fn needed_files(shared: &Shared) -> Option<BTreeSet<Digest>> {
    let this = shared.backend.local_node()?;
    if !shared.backend.catch_up().await {
        return None;
    }
    let reading = shared.image_use(|all| {
        let (kept, deployable) = (
            all.kept(),
            all.deployable().flat_map(|release| release.images()),
        );
        let mut needed = BTreeSet::from_iter(kept.keys().map(|pin| pin.config));
        needed.extend(deployable.map(|pin| pin.config));
        (needed, all.lingering(this, now_ms()))
    });
    let (mut needed, lingering) = reading.await?;
    for release in lingering {
        for pin in release.images() {
            if !local::has_name(shared, &release.name, pin).await {
                needed.insert(pin.config);
            }
        }
    }
    Some(needed)
}

/// Removes the tags that are still `unneeded`, and replaces that set. Returns whether there were any tags.
async fn pass_tags(shared: &Shared, unneeded: &mut BTreeSet<String>) -> Result<bool, String> {
    let former = std::mem::take(unneeded);
    // The executor asks for a pass when Docker returns.
    if shared.backend.docker_report().borrow().revision.is_none() {
        return Ok(false);
    }
    let names = shared
        .engine
        .tags()
        .await
        .map_err(|error| error.to_string())?;
    let own: Vec<_> = names
        .iter()
        .filter_map(|name| Some((name, plain_tag(name)?)))
        .collect();
    if own.is_empty() {
        return Ok(false);
    }
    let tags = own.iter().map(|(_, tag)| (*tag).to_owned()).collect();
    *unneeded = feed::ask_about_image(shared, &ImageQuestion::Unneeded(tags)).await?;
    for (name, tag) in own {
        let transfer = shared.transfers.of(tag);
        if former.contains(tag)
            && unneeded.contains(tag)
            && let Ok(_turn) = transfer.turn.try_lock()
            && !shared.transfers.was_used(tag)
            && let Err(error) = remove(&shared.engine, name, name == tag).await
        {
            debug!(%error, image = name, "cannot remove an image yet");
        }
    }
    Ok(true)
}

/// Removes all of weft's tags and copies from a host that weft leaves. A copy that a container uses remains.
pub async fn remove_all(config: &Config) {
    let engine = Engine::new(config.docker.socket.clone());
    for name in engine.tags().await.unwrap_or_default() {
        if let Some(tag) = plain_tag(&name)
            && let Err(error) = remove(&engine, &name, name == tag).await
        {
            warn!(%error, image = name, "cannot remove an image");
        }
    }
}

async fn remove(engine: &Engine, name: &str, is_copy: bool) -> Result<(), EngineError> {
    if !is_copy {
        // Docker would delete the user's image with its last tag. So the tag moves to an empty image first.
        engine.create_empty_image(name, PLACEHOLDER).await?;
    }
    engine.remove_image(name).await
}
