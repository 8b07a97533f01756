//! Identifies and tags the images of this host's Docker.

use weft_engine::objects::{Image, Info};
use weft_engine::{EngineError, TIMEOUT};
use weft_model::workload::{Digest, ImagePin, Layer};
use weft_tasks::image::manifest::Documents;
use weft_tasks::image::{ImageKey, Reference, format_digest, parse_digest, plain_tag};

use super::Description;
use crate::shared::Shared;

/// Label of a blob that was pulled from Docker Hub or pushed there: its repositories, separated by commas.
const HUB_SOURCE: &str = "containerd.io/distribution.source.docker.io";

/// Where this host's image of some name comes from.
pub(crate) enum Origin {
    /// It was built or loaded here, and has this ID.
    Here(String, ImagePin),
    /// It was pulled or pushed.
    Registry,
    /// There is none.
    Unknown,
}

/// Returns the host's architecture.
pub(crate) async fn architecture(shared: &Shared) -> Result<String, EngineError> {
    let info: Info = shared.engine.get("/info", TIMEOUT).await?;
    Ok(info.architecture)
}

pub(crate) async fn origin(shared: &Shared, name: &str) -> Result<Origin, EngineError> {
    let examine = async {
        let image = match shared.engine.image(name).await {
            Ok(Some(image)) => image,
            // Docker refuses an invalid name.
            Ok(None) | Err(EngineError::Refused { .. }) => return Ok(Origin::Unknown),
            Err(error) => return Err(error),
        };
        if is_from_registry(shared, &image, Reference::parse(name)).await? {
            return Ok(Origin::Registry);
        }
        let pin = describe(shared, &image).await?.pin;
        Ok(Origin::Here(image.id, pin))
    };
    shared.unless_hung(examine).await
}

async fn is_from_registry(
    shared: &Shared,
    image: &Image,
    name: Reference<'_>,
) -> Result<bool, EngineError> {
    if !image.is_in_containerd() {
        let mut digests = image.repo_digests.iter();
        return Ok(digests.any(|it| Reference::parse(it).is_like(name)));
    }
    // That store gives every image a digest.
    if image.is_loaded() {
        return Ok(false);
    }
    let labels = shared
        .engine
        .content_store()
        .await?
        .labels(&image.id)
        .await?;
    let repositories = labels
        .and_then(|mut all| all.remove(HUB_SOURCE))
        .unwrap_or_default();
    Ok(repositories
        .split(',')
        .any(|it| Reference::parse(it).is_like(name)))
}

pub(super) async fn describe(shared: &Shared, image: &Image) -> Result<Description, EngineError> {
    let unknown = || EngineError::Refused {
        message: format!("image {} has an unknown format", image.id),
    };
    let id = parse_digest(&image.id).ok_or_else(unknown)?;
    if image.is_in_containerd() {
        return describe_in_containerd(shared, id, &image.architecture).await;
    }
    let diff_ids = image.root.layers.iter().map(|text| parse_digest(text));
    let layers = diff_ids.map(|diff_id| {
        diff_id.map(|diff_id| Layer {
            diff_id,
            blob: diff_id,
        })
    });
    let pin = ImagePin {
        config: id,
        layers: layers.collect::<Option<_>>().ok_or_else(unknown)?,
        architecture: image.architecture.clone(),
        bytes: image.size,
    };
    let documents = Documents::default();
    Ok(Description { pin, documents })
}

async fn describe_in_containerd(
    shared: &Shared,
    id: Digest,
    architecture: &str,
) -> Result<Description, EngineError> {
    let store = shared.engine.content_store().await?;
    let (mut documents, mut unread) = (Documents::default(), vec![id]);
    while let Some(digest) = unread.pop() {
        // A pull omits the other platforms.
        if let Some(document) = store.read(&format_digest(&digest)).await? {
            unread.extend(documents.add(document));
        }
    }
    // containerd does not download a layer that it has unpacked already.
    let incomplete = || EngineError::Refused {
        message: "Docker lacks some of its files, and cannot save it".to_owned(),
    };
    let pin = documents.resolve(id, architecture).ok_or_else(incomplete)?;
    for layer in &pin.layers {
        store
            .labels(&format_digest(&layer.blob))
            .await?
            .ok_or_else(incomplete)?;
    }
    Ok(Description { pin, documents })
}

/// Tags an image that is being deployed, so that it remains after the next build.
pub(crate) async fn adopt(
    shared: &Shared,
    name: &str,
    id: &str,
    pin: &ImagePin,
) -> Result<(), EngineError> {
    let key = ImageKey {
        name: name.to_owned(),
        digest: pin.config,
    };
    // A cleanup that is under way may still remove the tag. The manager then adopts the image again, as its copy.
    shared.transfers.note_use(&key.tag());
    shared.engine.tag(id, &key.own_tag()).await
}

/// Returns when an image last got a name, in milliseconds since the Unix epoch, if Docker knows that.
pub(crate) async fn tagged_ms(shared: &Shared, name: &str) -> Option<u64> {
    let image = shared.unless_hung(shared.engine.image(name)).await.ok()??;
    let time: jiff::Timestamp = image.metadata.tagged.parse().ok()?;
    time.as_millisecond().try_into().ok()
}

/// Whether an image was built before the pinned one of the same name. That is known only while this host has both.
pub(crate) async fn is_older(
    shared: &Shared,
    name: &str,
    id: &str,
    pin: &ImagePin,
) -> Option<bool> {
    let built_at = |image: &Image| image.created.parse::<jiff::Timestamp>().ok();
    let pinned = tagged(shared, &ImageKey::new(name, Some(pin))?)
        .await
        .ok()?;
    let image = shared.engine.image(id).await.ok()??;
    Some(built_at(&image)? < built_at(&pinned.first()?.1)?)
}

/// Returns the images that have one of weft's two tags, with these.
pub(super) async fn tagged(
    shared: &Shared,
    key: &ImageKey,
) -> Result<Vec<(String, Image)>, EngineError> {
    let mut found = Vec::new();
    for tag in [key.own_tag(), key.tag()] {
        let image = shared.engine.image(&tag).await?;
        found.extend(image.map(|image| (tag, image)));
    }
    Ok(found)
}

/// Returns weft's tag of an image, if this host has that. With a pin, it also adopts an equal image of the host's users.
pub(crate) async fn find(
    shared: &Shared,
    key: &ImageKey,
    pin: Option<&ImagePin>,
) -> Result<Option<String>, EngineError> {
    shared.transfers.note_use(&key.tag());
    let mut tagged = tagged(shared, key).await?.into_iter();
    let found = tagged.find(|(_, image)| pin.is_none_or(|pin| resembles(image, pin)));
    let (None, Some(pin)) = (&found, pin) else {
        return Ok(found.map(|(tag, _)| tag));
    };
    // Only the classic store finds an image by its configuration.
    for name in [&format_digest(&pin.config), &key.name] {
        if let Some(image) = shared.engine.image(name).await?
            && resembles(&image, pin)
            && describe(shared, &image)
                .await
                .is_ok_and(|it| it.pin.config == pin.config)
        {
            let tag = if is_copy(&image) {
                key.tag()
            } else {
                key.own_tag()
            };
            shared.engine.tag(&image.id, &tag).await?;
            return Ok(Some(tag));
        }
    }
    Ok(None)
}

/// Whether an image has only the tags of weft's copies.
fn is_copy(image: &Image) -> bool {
    let mut names = image.repo_tags.iter();
    names.len() > 0 && names.all(|name| plain_tag(name) == Some(name))
}

/// Compares as much as Docker's API shows.
fn resembles(image: &Image, pin: &ImagePin) -> bool {
    let layers = image.root.layers.iter().map(|text| parse_digest(text));
    layers.eq(pin.layers.iter().map(|layer| Some(layer.diff_id)))
        && (image.is_in_containerd() || parse_digest(&image.id) == Some(pin.config))
}
