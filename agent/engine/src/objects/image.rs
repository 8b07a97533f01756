//! Images.

use serde::Deserialize;
use weft_model::Labels;

use super::{ContainerConfig, or_default};

/// An image when inspected.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Image {
    pub id: String,
    #[serde(default, deserialize_with = "or_default")]
    pub repo_tags: Vec<String>,
    /// Without the containerd image store, only an image from a registry has any.
    #[serde(default, deserialize_with = "or_default")]
    pub repo_digests: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    pub config: ContainerConfig,
    /// RFC 3339.
    #[serde(default)]
    pub created: String,
    #[serde(default)]
    pub architecture: String,
    #[serde(default)]
    pub size: u64,
    #[serde(rename = "RootFS", default)]
    pub root: RootFs,
    #[serde(default)]
    pub metadata: Metadata,
    /// Only in the containerd store, since Docker 28.
    pub descriptor: Option<Descriptor>,
}

impl Image {
    /// Whether the containerd store has it. Its ID is then the digest of an index or manifest, not of its configuration.
    pub fn is_in_containerd(&self) -> bool {
        self.descriptor.is_some() || self.repo_digests.iter().any(|it| it.ends_with(&self.id))
    }

    /// Whether `docker load` has put it into the containerd store, which then keeps the archive's name for it.
    pub fn is_loaded(&self) -> bool {
        let descriptor = self.descriptor.as_ref();
        descriptor.is_some_and(|it| it.annotations.contains_key("io.containerd.image.name"))
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Metadata {
    /// RFC 3339. The classic store has the year 1 for an image that was only loaded.
    #[serde(rename = "LastTagTime", default)]
    pub tagged: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct RootFs {
    /// Digests of the uncompressed layers.
    #[serde(rename = "Layers", default, deserialize_with = "or_default")]
    pub layers: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Descriptor {
    #[serde(default, deserialize_with = "or_default")]
    pub annotations: Labels,
}

/// An image in a list.
#[derive(Clone, Debug, Deserialize)]
pub struct ListedImage {
    #[serde(rename = "Id")]
    pub id: String,
    #[serde(rename = "RepoTags", default, deserialize_with = "or_default")]
    pub repo_tags: Vec<String>,
}
