//! Images that nodes get from each other.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A SHA-256 hash.
pub type Digest = [u8; 32];

/// The content of an image. Unlike Docker's ID of an image, it is the same in both of Docker's image stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Layer {
    /// Hash of its tar archive.
    pub diff_id: Digest,
    /// Hash of the file that stores it, which may be compressed.
    pub blob: Digest,
}

impl ImagePin {
    /// Whether a container can run it. Stored releases may also have a pin for the attestation of a build.
    pub fn is_image(&self) -> bool {
        !self.architecture.is_empty() || !self.layers.is_empty()
    }

    /// Returns its configuration and its layers except the `lowest`, each once.
    pub fn files_above(&self, lowest: usize) -> Vec<Layer> {
        let mut files = BTreeSet::from([Layer::plain(self.config)]);
        files.extend(self.layers.iter().skip(lowest));
        Vec::from_iter(files)
    }
}

impl Layer {
    /// Returns a file that has only its uncompressed form.
    pub fn plain(digest: Digest) -> Self {
        Self {
            diff_id: digest,
            blob: digest,
        }
    }

    /// Returns the hashes of both forms, the smaller first.
    pub fn forms(&self) -> [Digest; 2] {
        [self.blob, self.diff_id]
    }
}
