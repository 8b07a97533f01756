//! What the transfers of images on one node share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, timeout};
use weft_base::mutex::lock;
use weft_model::NodeId;
use weft_model::workload::Digest;
use weft_tasks::image::format_digest;

/// Images that a node sends at the same time. Further nodes wait, and then get it from those that have it by now.
const SENDS: usize = 2;
const RECEPTIONS: usize = 3;
/// Time for which a node is not asked again for an image of which it has sent other content.
const DISTRUST: Duration = Duration::from_mins(1);
/// Time for which a stopping agent lets Docker finish its archives.
const STOP_GRACE: Duration = Duration::from_secs(10);

pub(crate) struct Transfers {
    pub(crate) sends: Arc<Semaphore>,
    pub(crate) receptions: Semaphore,
    /// One `docker save` runs at a time, because each may need the size of its image on the disk.
    pub(crate) export: Arc<Semaphore>,
    /// Whether the agent stops. Each running `docker save` has a receiver.
    pub(crate) is_stopping: watch::Sender<bool>,
    /// Notified when images may have become unneeded.
    pub(crate) cleanup_due: Notify,
    /// By tag, or by digest for weft's files.
    images: Mutex<BTreeMap<String, Arc<Transfer>>>,
    /// The tags and digests that were asked for since the last cleanup.
    used: Mutex<BTreeSet<String>>,
    /// When a node has sent other content, by tag and node.
    mismatches: Mutex<BTreeMap<(String, NodeId), Instant>>,
}

/// Lets all tasks with one image share its transfer.
#[derive(Default)]
pub(crate) struct Transfer {
    /// Held while the image is loaded, tagged or removed.
    pub(crate) turn: tokio::sync::Mutex<()>,
    pub(crate) progress: watch::Sender<String>,
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            sends: Arc::new(Semaphore::new(SENDS)),
            is_stopping: watch::Sender::new(false),
            receptions: Semaphore::new(RECEPTIONS),
            export: Arc::new(Semaphore::new(1)),
            cleanup_due: Notify::new(),
            images: Mutex::default(),
            used: Mutex::default(),
            mismatches: Mutex::default(),
        }
    }
}

impl Transfers {
    pub(crate) async fn stop(&self) {
        self.is_stopping.send_replace(true);
        let _ = timeout(STOP_GRACE, self.is_stopping.closed()).await;
    }

    pub(crate) fn of(&self, tag: &str) -> Arc<Transfer> {
        let mut all = lock(&self.images);
        all.retain(|_, transfer| Arc::strong_count(transfer) > 1);
        all.entry(tag.to_owned()).or_default().clone()
    }

    pub(crate) fn of_files(&self, image: Digest) -> Arc<Transfer> {
        self.of(&format_digest(&image))
    }

    pub(crate) fn note_use_of_files(&self, image: Digest) {
        self.note_use(&format_digest(&image));
    }

    /// Protects a tag from the next cleanup, whose list of needed images may be older.
    pub(crate) fn note_use(&self, tag: &str) {
        lock(&self.used).insert(tag.to_owned());
        self.cleanup_due.notify_one();
    }

    pub(crate) fn was_used(&self, tag: &str) -> bool {
        lock(&self.used).contains(tag)
    }

    /// Returns the tags that [`Self::was_used`] knew so far.
    pub(crate) fn take_used(&self) -> BTreeSet<String> {
        std::mem::take(&mut lock(&self.used))
    }

    pub(crate) fn note_mismatch(&self, tag: String, node: NodeId) {
        lock(&self.mismatches).insert((tag, node), Instant::now());
    }

    pub(crate) fn distrusts(&self, tag: String, node: NodeId) -> bool {
        let mut all = lock(&self.mismatches);
        all.retain(|_, at| at.elapsed() < DISTRUST);
        all.contains_key(&(tag, node))
    }
}
