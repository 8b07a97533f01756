//! Finds images and layers in this host's Docker.

use std::collections::BTreeMap;

use weft_engine::objects::{Image, Info};
use weft_engine::{BlobInfo, ContentStore, EngineError, TIMEOUT};
use weft_model::workload::{Digest, ImagePin, Layer};
use weft_tasks::image::files::Blob;
use weft_tasks::image::import::Present;
use weft_tasks::image::manifest::Documents;
use weft_tasks::image::{ImageKey, format_digest, parse_digest, plain_tag};

use crate::shared::Shared;

/// Images of the classic store that are searched for shared layers.
const SEARCHED: usize = 256;

/// An image on this host.
pub(crate) struct Found {
    /// The name for its containers. The host's users can move it to another image.
    pub(crate) name: String,
    pub(crate) id: String,
}

/// The content of an image.
pub(super) struct Described {
    /// At least one, ordered by architecture.
    pub(super) pins: Vec<ImagePin>,
    pub(super) documents: Documents,
}

/// An image of the classic store that shares layers with a pin.
pub(super) struct Relative {
    pub(super) image: Image,
    /// Their number, from the lowest.
    pub(super) layers: usize,
}

/// Returns the host's architecture.
pub(crate) async fn architecture(shared: &Shared) -> Result<String, EngineError> {
    let info: Info = shared.engine.get("/info", TIMEOUT).await?;
    Ok(info.architecture)
}

pub(super) async fn uses_containerd(shared: &Shared) -> Result<bool, EngineError> {
    let info: Info = shared
        .unless_hung(shared.engine.get("/info", TIMEOUT))
        .await?;
    Ok(info.uses_containerd())
}

pub(super) async fn describe(shared: &Shared, image: &Image) -> Result<Described, EngineError> {
    let unknown = || EngineError::Refused {
        message: format!("image {} has an unknown format", image.id),
    };
    let id = parse_digest(&image.id).ok_or_else(unknown)?;
    if image.is_in_containerd() {
        return describe_in_containerd(shared, id).await;
    }
    let layers = image
        .root
        .layers
        .iter()
        .map(|text| parse_digest(text).map(Layer::plain));
    let pins = vec![ImagePin {
        config: id,
        layers: layers.collect::<Option<_>>().ok_or_else(unknown)?,
        architecture: image.architecture.clone(),
        bytes: image.size,
    }];
    let documents = Documents::default();
    Ok(Described { pins, documents })
}

async fn describe_in_containerd(shared: &Shared, id: Digest) -> Result<Described, EngineError> {
    let store = shared.engine.content_store().await?;
    let (mut documents, mut unread) = (Documents::default(), vec![id]);
    while let Some(digest) = unread.pop() {
        // A pull omits the other platforms.
        if let Some(document) = store.read(&format_digest(&digest)).await? {
            unread.extend(documents.add(document));
        }
    }
    let images = documents.images(id);
    if images.is_empty() {
        let message = "Docker has no image for Linux under this name".to_owned();
        return Err(EngineError::Refused { message });
    }
    let mut pins = Vec::new();
    for pin in images {
        pins.extend(as_stored(&store, pin).await?);
    }
    if pins.is_empty() {
        let message = "Docker lacks some of its files, and cannot save it".to_owned();
        return Err(EngineError::Refused { message });
    }
    // Nodes do not report the variant of their architecture. An index lists the most widely usable one first.
    pins.sort_by(|one, other| one.architecture.cmp(&other.architecture));
    pins.dedup_by(|one, other| one.architecture == other.architecture);
    Ok(Described { pins, documents })
}

/// containerd does not download a layer that it has unpacked already, so it may have it only in another form.
async fn as_stored(
    store: &ContentStore,
    mut pin: ImagePin,
) -> Result<Option<ImagePin>, EngineError> {
    for layer in &mut pin.layers {
        match any_form(store, layer).await? {
            Some(blob) => layer.blob = blob.digest,
            None => return Ok(None),
        }
    }
    Ok(Some(pin))
}

/// Finds a file in a form that other nodes can verify.
pub(super) async fn pinned_form(
    store: &ContentStore,
    file: &Layer,
) -> Result<Option<Blob>, EngineError> {
    for form in file.forms() {
        if let Some(info) = store.info(&format_digest(&form)).await? {
            return Ok(blob(info));
        }
    }
    Ok(None)
}

async fn any_form(store: &ContentStore, file: &Layer) -> Result<Option<Blob>, EngineError> {
    if let Some(blob) = pinned_form(store, file).await? {
        return Ok(Some(blob));
    }
    let compressed = store.compressed(&format_digest(&file.diff_id)).await?;
    Ok(compressed.and_then(blob))
}

fn blob(info: BlobInfo) -> Option<Blob> {
    Some(Blob {
        digest: parse_digest(&info.digest)?,
        size: info.size,
    })
}

/// Returns the parts of an image that Docker has.
pub(super) async fn present(shared: &Shared, pin: &ImagePin) -> Result<Present, EngineError> {
    if !uses_containerd(shared).await? {
        let closest = closest(shared, pin).await?;
        return Ok(Present::Lowest(closest.map_or(0, |it| it.layers)));
    }
    // Only a builder must see containerd's socket.
    let Ok(store) = shared.engine.content_store().await else {
        return Ok(Present::Lowest(0));
    };
    let mut blobs = BTreeMap::new();
    for file in pin.files_above(0) {
        blobs.extend(
            any_form(&store, &file)
                .await?
                .map(|blob| (file.diff_id, blob)),
        );
    }
    Ok(Present::Blobs(blobs))
}

/// Returns the pinned image of the classic store, or else the one that has most of its lowest layers.
pub(super) async fn closest(
    shared: &Shared,
    pin: &ImagePin,
) -> Result<Option<Relative>, EngineError> {
    let relative = |image| Relative {
        layers: shared_layers(&image, pin),
        image,
    };
    if let Some(image) = shared.engine.image(&format_digest(&pin.config)).await? {
        return Ok(Some(relative(image)));
    }
    // Docker lists the newest first. A former release is the most likely relative.
    let mut listed = shared.engine.images().await?;
    listed.sort_by_key(|it| !it.repo_tags.iter().any(|tag| plain_tag(tag).is_some()));
    let mut closest = None::<Relative>;
    for entry in listed.iter().take(SEARCHED) {
        if let Some(next) = shared.engine.image(&entry.id).await?.map(relative)
            && next.layers > closest.as_ref().map_or(0, |it| it.layers)
        {
            closest = Some(next);
        }
    }
    Ok(closest)
}

/// Finds an image for a container.
///
/// An image of the host's users gets no tag of weft's: a prune leaves a running image only one of its names.
pub(crate) async fn find(
    shared: &Shared,
    key: &ImageKey,
    pin: Option<&ImagePin>,
) -> Result<Option<Found>, EngineError> {
    shared.transfers.note_use(&key.tag());
    let config = pin.map(|pin| pin.config);
    let found = look_up(shared, key, config).await?;
    let Some((mut name, image)) = found.filter(|(_, it)| pin.is_none_or(|pin| resembles(it, pin)))
    else {
        return Ok(None);
    };
    // The copy's other tag may go first.
    if name == image.id && is_copy(&image) {
        name = key.tag();
        shared.engine.tag(&image.id, &name).await?;
    }
    Ok(Some(Found { name, id: image.id }))
}

/// Returns an image with the name that leads to it: its own, a tag of weft's, or its ID.
pub(super) async fn look_up(
    shared: &Shared,
    key: &ImageKey,
    config: Option<Digest>,
) -> Result<Option<(String, Image)>, EngineError> {
    if let Some(image) = shared.engine.image(&key.name).await?
        && (key.is_from_registry() || has_config(shared, &image, config).await)
    {
        return Ok(Some((key.name.clone(), image)));
    }
    // Only the classic store finds an image by its configuration.
    let id = config.as_ref().map(format_digest);
    for name in [key.own_tag(), key.tag()].into_iter().chain(id) {
        if let Some(image) = shared.engine.image(&name).await? {
            return Ok(Some((name, image)));
        }
    }
    Ok(None)
}

async fn has_config(shared: &Shared, image: &Image, config: Option<Digest>) -> bool {
    let described = describe(shared, image).await;
    described.is_ok_and(|it| it.pins.iter().any(|pin| Some(pin.config) == config))
}

/// Whether a deployment of this name would find the pinned image in Docker.
pub(super) async fn has_name(shared: &Shared, name: &str, pin: &ImagePin) -> bool {
    match shared.unless_hung(shared.engine.image(name)).await {
        Ok(Some(image)) => has_config(shared, &image, Some(pin.config)).await,
        _ => false,
    }
}

/// Whether an image has only the tags of weft's copies.
fn is_copy(image: &Image) -> bool {
    let mut names = image.repo_tags.iter();
    names.len() > 0 && names.all(|name| plain_tag(name) == Some(name))
}

fn shared_layers(image: &Image, pin: &ImagePin) -> usize {
    let pairs = image.root.layers.iter().zip(&pin.layers);
    pairs
        .take_while(|(own, pinned)| parse_digest(own) == Some(pinned.diff_id))
        .count()
}

/// Compares as much as Docker's API shows.
fn resembles(image: &Image, pin: &ImagePin) -> bool {
    image.root.layers.len() == pin.layers.len()
        && shared_layers(image, pin) == pin.layers.len()
        && (image.is_in_containerd() || parse_digest(&image.id) == Some(pin.config))
}
