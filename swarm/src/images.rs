//! Gets images from other nodes, serves them, and removes them again (ADR 0025).
//!
//! ```text
//! docker save ─▶ serve ─▶ pipe ─▶ fetch (verifies) ─▶ docker load
//! ```

mod cleanup;
mod copies;
mod export;
mod fetch;
mod local;
mod serve;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use weft_base::task::endless;
use weft_model::workload::ImagePin;
use weft_tasks::image::ImageKey;
use weft_tasks::image::manifest::Documents;

use crate::shared::Shared;

pub use self::cleanup::remove_all as remove_images;
pub(crate) use self::fetch::{Missing, provide};
pub(crate) use self::local::{Origin, adopt, architecture, find, is_older, origin, tagged_ms};
pub(crate) use self::serve::serve;

/// Largest window of a transfer: 560 Mbit/s with a round trip of 30 ms.
const WINDOW: usize = 2 << 20;

/// Opens a stream of [`Topic::Image`](weft_model::topic::Topic::Image). The answer is a [`Verdict`], and then the content.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    key: ImageKey,
    content: Content,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    /// That of `docker save`.
    Archive,
    /// A [`Description`].
    Description,
}

/// The approximate size of the archive.
type Verdict = Result<u64, Refusal>;

/// Why a node does not supply an image.
#[derive(Debug, Serialize, Deserialize)]
enum Refusal {
    Lacks,
    Busy,
    Other(String),
}

/// What a registry's digest stands for.
#[derive(Debug, Serialize, Deserialize)]
struct Description {
    /// Counts only if a manager says so.
    pin: ImagePin,
    /// Prove the content to anyone. The classic store does not keep them.
    documents: Documents,
}

/// Keeps the images that this node needs, and no others. Never returns.
pub(crate) async fn keep(shared: Arc<Shared>) {
    // Hashing an image must not delay the planner, which shares the caller's task.
    let mut parts = JoinSet::new();
    parts.spawn(endless("copies of images", copies::keep(shared.clone())));
    parts.spawn(endless("cleanup of images", cleanup::run(shared)));
    parts.join_next().await;
}
