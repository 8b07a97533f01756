//! Images that nodes get from each other.

use serde::{Deserialize, Serialize};

/// A SHA-256 hash.
pub type Digest = [u8; 32];

/// The content of an image. Unlike Docker's ID of an image, it is the same in both of Docker's image stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagePin {
    /// Hash of its configuration, which names its layers.
    pub config: Digest,
    /// From the lowest to the highest.
    pub layers: Vec<Layer>,
    /// As Docker writes it, such as `amd64`.
    pub architecture: String,
    /// Approximate size of its layers, which may be compressed.
    pub bytes: u64,
}

/// The two forms in which nodes may send a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// Hash of its tar archive.
    pub diff_id: Digest,
    /// Hash of the file that stores it, which may be compressed.
    pub blob: Digest,
}
