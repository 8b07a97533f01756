//! Removes weft's tags, and the copies that it has loaded, once no service needs them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use weft_engine::{Engine, EngineError};
use weft_host::config::Config;
use weft_tasks::image::plain_tag;

use crate::feed::{self, ImageQuestion};
use crate::shared::Shared;

/// Pause between passes. Two in a row must find an image unneeded, so it outlasts `docker stack rm` and a new deployment.
const PAUSE: Duration = Duration::from_secs(30);
/// Interval of passes while there are tags. A worker does not learn of every change of a service.
const RECHECK: Duration = Duration::from_mins(10);
/// Label of the empty image that takes over a tag.
const PLACEHOLDER: &str = "weft.placeholder=1";

/// Never returns.
pub(super) async fn run(shared: Arc<Shared>) {
    let (mut report, mut unneeded) = (shared.backend.docker_report().subscribe(), BTreeSet::new());
    loop {
        let _ = report.wait_for(|now| now.revision.is_some()).await;
        let passed = pass(&shared, &mut unneeded).await;
        let has_tags = passed.inspect_err(|error| debug!(%error, "cannot remove images yet"));
        sleep(PAUSE).await;
        let due = shared.transfers.cleanup_due.notified();
        if has_tags == Ok(false) {
            due.await;
        } else if unneeded.is_empty() {
            let _ = timeout(RECHECK, due).await;
        }
    }
}

/// Removes the tags that are still `unneeded`, and replaces that set. Returns whether there were any tags.
async fn pass(shared: &Shared, unneeded: &mut BTreeSet<String>) -> Result<bool, String> {
    let former = &std::mem::take(unneeded) - &shared.transfers.take_used();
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
