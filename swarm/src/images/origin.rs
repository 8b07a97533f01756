//! Finds out where this host's image of a name comes from, and whether its registry has another.

use std::sync::Arc;
use std::time::Duration;

use weft_engine::objects::Image;
use weft_engine::{EngineError, messages};
use weft_model::workload::{ImagePin, Release};
use weft_tasks::image::{Reference, canonical_name, format_digest};

use super::local;
use crate::shared::{Shared, now_ms};

/// Label of a blob that was pulled or pushed, before the registry's host. It lists repositories, separated by commas.
const SOURCE: &str = "containerd.io/distribution.source.";
/// Time for a registry's answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// The image that has a name on this host.
pub(crate) struct Named {
    pub(crate) release: Release,
    /// Docker's ID; empty if it was removed after its push.
    pub(crate) id: String,
    /// Whether its time is that of its name. Otherwise only that of its build is known.
    pub(crate) is_dated: bool,
}

/// A registry's answer about a name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    Digest(String),
    /// It lacks the image, or refuses the credentials.
    Absent,
    Unavailable,
}

/// Asks a registry through Docker, which knows its certificates and proxies.
pub(crate) async fn ask_registry(shared: &Shared, name: &str, credentials: &[u8]) -> Listing {
    let host = Reference::parse(name).registry();
    if shared.image_names.is_silent(host) {
        return Listing::Unavailable;
    }
    let asking = shared.engine.registry_digest(name, credentials, PATIENCE);
    match shared.unless_hung(asking).await {
        Ok(digest) => Listing::Digest(digest),
        Err(EngineError::Refused { message }) if messages::blames_registry(&message) => {
            Listing::Unavailable
        }
        Err(EngineError::Refused { .. } | EngineError::NotFound(_)) => Listing::Absent,
        Err(EngineError::Unreachable(_)) => Listing::Unavailable,
        Err(EngineError::TimedOut(_)) => {
            shared.image_names.note_silence(host);
            Listing::Unavailable
        }
    }
}

/// Examines this host's image of a name without a digest.
pub(crate) async fn named(
    shared: &Shared,
    name: &str,
    credentials: &[u8],
) -> Result<Option<Named>, EngineError> {
    let mut release = Release {
        name: canonical_name(name),
        ..Release::default()
    };
    let image = match shared.unless_hung(shared.engine.image(name)).await {
        Ok(Some(image)) => image,
        // Docker refuses an invalid name.
        Ok(None) | Err(EngineError::Refused { .. }) => {
            let pushed_ms = shared.image_names.pushed_ms(&release.name);
            return Ok(pushed_ms.map(|named_ms| Named {
                release: Release {
                    named_ms,
                    ..release
                },
                id: String::new(),
                is_dated: true,
            }));
        }
        Err(error) => return Err(error),
    };
    let pins = shared.unless_hung(pins(shared, &image, Reference::parse(name), credentials));
    release.pins = pins.await?.into_iter().map(Arc::new).collect();
    let this = shared.backend.local_node();
    release.host = this.map(|node| shared.name_of(node)).unwrap_or_default();
    // Docker's own time counts all names of an image, and neither a pull nor a load into the classic store.
    let seen_ms = shared.image_names.named_ms(&release.name, &image.id);
    let named_ms = seen_ms.or(past_ms(&image.metadata.tagged));
    release.named_ms = named_ms.max(past_ms(&image.created)).unwrap_or_default();
    Ok(Some(Named {
        release,
        id: image.id,
        is_dated: named_ms.is_some(),
    }))
}

/// An image from another machine may date from the future.
fn past_ms(time: &str) -> Option<u64> {
    let ms = time.parse::<jiff::Timestamp>().ok()?.as_millisecond();
    u64::try_from(ms).ok().filter(|ms| *ms <= now_ms())
}

/// Returns none for an image that was pulled from the name's repository, or pushed there.
async fn pins(
    shared: &Shared,
    image: &Image,
    name: Reference<'_>,
    credentials: &[u8],
) -> Result<Vec<ImagePin>, EngineError> {
    if !image.is_in_containerd() {
        let mut digests = image.repo_digests.iter();
        if digests.any(|it| Reference::parse(it).repository() == name.repository()) {
            return Ok(Vec::new());
        }
        return Ok(local::describe(shared, image).await?.pins);
    }
    // That store gives every image a digest.
    let is_labelled = has_source(shared, &image.id, name).await?;
    if is_labelled && !image.is_loaded() {
        return Ok(Vec::new());
    }
    // An archive brings the labels of another host. BuildKit's push labels only the layers, which a later build may share.
    let pins = local::describe(shared, image).await?.pins;
    let may_be_pushed = match pins.first().and_then(|pin| pin.layers.last()) {
        Some(top) if !is_labelled => has_source(shared, &format_digest(&top.blob), name).await?,
        _ => is_labelled,
    };
    if !may_be_pushed {
        return Ok(pins);
    }
    let exact = format!("{}@{}", name.repository(), image.id);
    Ok(match ask_registry(shared, &exact, credentials).await {
        Listing::Absent => pins,
        // Operators load images because their hosts cannot pull.
        Listing::Unavailable if is_labelled => pins,
        Listing::Digest(_) | Listing::Unavailable => Vec::new(),
    })
}

async fn has_source(
    shared: &Shared,
    digest: &str,
    name: Reference<'_>,
) -> Result<bool, EngineError> {
    let info = shared.engine.content_store().await?.info(digest).await?;
    let labels = info.map(|info| info.labels).unwrap_or_default();
    let host = name.registry();
    let without_port = host.rsplit_once(':').map_or(host, |(front, _)| front);
    let lists = [host, without_port].map(|host| labels.get(&format!("{SOURCE}{host}")));
    let mut paths = lists.into_iter().flatten().flat_map(|list| list.split(','));
    Ok(paths.any(|path| Reference { path, ..name }.repository() == name.repository()))
}
