//! Gets images from other nodes, serves them, and removes them again (ADR 0025).
//!
//! ```text
//! Docker ─▶ store ─▶ serve ─▶ pipe ─▶ fetch ─┬─▶ store ─┐    on a manager
//!    └─────────────────▲                     └──────────┴─▶ load ─▶ Docker
//! ```

mod cleanup;
mod copies;
mod export;
mod fetch;
mod load;
mod local;
mod origin;
mod provide;
mod serve;
mod store;
mod supply;

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use weft_base::task::endless;
use weft_engine::EngineError;
use weft_model::codec::since::Requires;
use weft_model::workload::{ImagePin, Layer};
use weft_tasks::image::ImageKey;
use weft_tasks::image::files::Mismatch;
use weft_tasks::image::manifest::Documents;

use crate::shared::Shared;

pub use self::cleanup::remove_all as remove_images;
pub(crate) use self::fetch::Missing;
pub(crate) use self::local::{Found, architecture, find};
pub(crate) use self::origin::{Named, is_in_repository, named};
pub(crate) use self::provide::{provide, secure};
pub(crate) use self::serve::serve;

/// Largest window of a transfer: 560 Mbit/s with a round trip of 30 ms.
const WINDOW: usize = 2 << 20;

/// Opens a stream of [`Topic::Image`](weft_model::topic::Topic::Image). The answer is a [`Verdict`], and then the content.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    key: ImageKey,
    content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    /// That of `docker save`.
    Archive,
    /// A [`Description`].
    Description,
    /// An archive that may omit the other files.
    Files(#[serde(with = "Requires::<14>")] Order),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Order {
    files: Vec<Layer>,
    /// The largest size that the receiver can store.
    room: u64,
}

/// The approximate size of the archive.
type Verdict = Result<u64, Refusal>;

/// Why a node does not supply an image.
#[derive(Debug, Serialize, Deserialize)]
enum Refusal {
    Lacks,
    Busy,
    Other(String),
    /// The files have this size, which exceeds [`Order::room`].
    TooLarge(#[serde(with = "Requires::<14>")] u64),
}

/// Why an image has not come from one source.
#[derive(Debug)]
enum Failure {
    Refusal(Refusal),
    Mismatch,
    /// This node's Docker has failed.
    Engine(EngineError),
    /// This node cannot store it for now.
    Here(String),
}

/// The bytes of an archive or a file.
type Parts<'a> = BoxStream<'a, Result<Bytes, Failure>>;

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
    // The directory may not exist.
    let _ = store::Store::of(&shared.config).remove_partial();
    // Hashing an image must not delay the planner, which shares the caller's task.
    let mut parts = JoinSet::new();
    parts.spawn(endless("copies of images", copies::keep(shared.clone())));
    parts.spawn(endless("cleanup of images", cleanup::run(shared)));
    parts.join_next().await;
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::Refusal(Refusal::Other(why))
    }
}

impl From<Mismatch> for Failure {
    fn from(mismatch: Mismatch) -> Self {
        match mismatch {
            Mismatch::Content => Self::Mismatch,
            Mismatch::Incomplete => mismatch.to_string().into(),
        }
    }
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        Self::Engine(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Here(format!("weft's files of images: {error}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refusal(Refusal::Lacks) => f.write_str("it lacks the image"),
            Self::Refusal(Refusal::Busy) => f.write_str("it is busy"),
            Self::Refusal(Refusal::TooLarge(bytes)) => write!(f, "{bytes} bytes are too many"),
            Self::Refusal(Refusal::Other(why)) | Self::Here(why) => f.write_str(why),
            Self::Mismatch => Mismatch::Content.fmt(f),
            Self::Engine(error) => error.fmt(f),
        }
    }
}
