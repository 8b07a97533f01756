//! Finds out where this host's image of a name comes from, and whether its registry has another.

use std::sync::Arc;

use weft_engine::EngineError;
use weft_engine::objects::Image;
use weft_model::workload::{ImagePin, Release};
use weft_tasks::image::{Reference, canonical_name, format_digest};

use super::local;
use crate::image_names::Way;
use crate::registry::{Listing, ask_registry};
use crate::shared::{Shared, now_ms};

/// Label of a blob that was pulled or pushed, before the registry's host. It lists repositories, separated by commas.
const SOURCE: &str = "containerd.io/distribution.source.";

/// The image that has a name on this host.
pub(crate) struct Named {
    pub(crate) release: Release,
    /// Docker's ID; empty if it was removed after its push.
    pub(crate) id: String,
    /// When it last got any name, if that is known.
    pub(crate) tagged_ms: Option<u64>,
}

/// Examines this host's image of a name without a digest. `has_pin` is true if the cluster has pinned that name.
pub(crate) async fn named(
    shared: &Shared,
    name: &str,
    credentials: &[u8],
    has_pin: bool,
) -> Result<Option<Named>, EngineError> {
    let mut release = Release {
        name: canonical_name(name),
        ..Release::default()
    };
    let image = match shared.unless_hung(shared.engine.image(name)).await {
        Ok(Some(image)) => image,
        // Docker refuses an invalid name.
        Ok(None) | Err(EngineError::Refused { .. }) => {
            let naming = shared.image_names.naming(&release.name, "");
            let push = naming.filter(|it| it.way == Way::Pushed);
            return Ok(push.map(|push| Named {
                release: Release {
                    named_ms: push.at_ms,
                    ..release
                },
                id: String::new(),
                tagged_ms: None,
            }));
        }
        Err(error) => return Err(error),
    };
    let naming = shared.image_names.naming(&release.name, &image.id);
    // An archive brings the labels of another host.
    let may_be_retagged = naming
        .as_ref()
        .map_or(has_pin || image.is_loaded(), |it| it.way == Way::Local);
    let pins = shared.unless_hung(pins(
        shared,
        &image,
        &release.name,
        credentials,
        may_be_retagged,
    ));
    release.pins = pins.await?.into_iter().map(Arc::new).collect();
    let this = shared.backend.local_node();
    release.host = this.map(|node| shared.name_of(node)).unwrap_or_default();
    let (seen_ms, tagged_ms) = (naming.map(|it| it.at_ms), past_ms(&image.metadata.tagged));
    release.named_ms = seen_ms.max(past_ms(&image.created)).unwrap_or_default();
    // Docker's own time counts all names of an image. A second name must not make an old build the newest.
    if let Some(ms) = tagged_ms
        && release.is_pinned()
        && shared.image_names.is_unreported(&image.id, ms)
    {
        release.named_ms = release.named_ms.max(ms);
    }
    Ok(Some(Named {
        release,
        id: image.id,
        tagged_ms: seen_ms.max(tagged_ms),
    }))
}

/// An image from another machine may date from the future.
fn past_ms(time: &str) -> Option<u64> {
    let ms = time.parse::<jiff::Timestamp>().ok()?.as_millisecond();
    u64::try_from(ms).ok().filter(|ms| *ms <= now_ms())
}

/// Returns none for an image that was pulled or pushed under this name.
///
/// Docker records only the repository. So the registry must confirm the tag if the image may have got it here.
async fn pins(
    shared: &Shared,
    image: &Image,
    canonical: &str,
    credentials: &[u8],
    may_be_retagged: bool,
) -> Result<Vec<ImagePin>, EngineError> {
    let name = Reference::parse(canonical);
    let mut digests = image.repo_digests.iter().map(|it| Reference::parse(it));
    let is_in_repository = is_in_repository(shared, image, name).await?;
    if is_in_repository && !may_be_retagged {
        return Ok(Vec::new());
    }
    if is_in_repository
        && let Listing::Digest(digest) = ask_registry(shared, canonical, credentials).await
        && digests.any(|it| it.digest == Some(&digest))
    {
        shared.image_names.note_match(canonical, &image.id);
        return Ok(Vec::new());
    }
    let pins = local::describe(shared, image).await?.pins;
    if !is_in_repository
        && image.is_in_containerd()
        && is_pushed_build(shared, image, &pins, name, credentials).await?
    {
        return Ok(Vec::new());
    }
    Ok(pins)
}

/// Whether an image was pulled from the repository of a name, or pushed to it.
pub(crate) async fn is_in_repository(
    shared: &Shared,
    image: &Image,
    name: Reference<'_>,
) -> Result<bool, EngineError> {
    // containerd's store gives every image a digest.
    if image.is_in_containerd() {
        return has_source(shared, &image.id, name).await;
    }
    let mut digests = image.repo_digests.iter();
    Ok(digests.any(|digest| Reference::parse(digest).repository() == name.repository()))
}

/// `docker build --push` causes no event, and labels only the layers, which a later build may share.
async fn is_pushed_build(
    shared: &Shared,
    image: &Image,
    pins: &[ImagePin],
    name: Reference<'_>,
    credentials: &[u8],
) -> Result<bool, EngineError> {
    let Some(top) = pins.first().and_then(|pin| pin.layers.last()) else {
        return Ok(false);
    };
    let exact = format!("{}@{}", name.repository(), image.id);
    Ok(has_source(shared, &format_digest(&top.blob), name).await?
        && ask_registry(shared, &exact, credentials).await != Listing::Absent)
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
