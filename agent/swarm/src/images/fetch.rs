//! Gets an image from the first node that supplies the right content.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use weft_api::types::{Event, EventType};
use weft_base::backoff::Backoff;
use weft_engine::{EngineError, STALLED};
use weft_model::topic::Topic;
use weft_model::workload::{ImagePin, Layer};
use weft_model::{NodeId, Role, View};
use weft_tasks::image::files::{Mismatch, Picker};
use weft_tasks::image::manifest::DOCUMENT_BYTES;
use weft_tasks::image::{ImageKey, fits};

use super::store::Store;
use super::{
    Content, Description, Failure, Order, Parts, Refusal, Request, Verdict, WINDOW, load, local,
};
use crate::feed::{self, ImageQuestion};
use crate::pipe::Pipe;
use crate::shared::Shared;
use crate::space::Disk;
use crate::transfers::Transfer;

/// Docker shows no progress of this.
pub(super) const UNPACKING: &str = "image is being unpacked";
/// Pause before busy nodes are asked again.
const BUSY_PAUSE: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));
/// Silence after which a transfer that has begun is given up.
const SILENCE: Duration = Duration::from_mins(1);
/// Each report of progress is a write to Raft, so there is at most one for this time and this many per cent.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_STEP: u64 = 5;

/// Why this node has not got an image.
#[derive(Debug)]
pub(crate) enum Missing {
    /// All nodes have answered that they lack it.
    Everywhere,
    /// The reasons of the nodes that may have it.
    ForNow(String),
    /// This node's Docker has failed.
    Engine(EngineError),
    /// This node cannot store it for now.
    Here(String),
}

/// Where an image goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Docker,
    Files,
}

pub(super) struct Fetch<'a> {
    shared: &'a Shared,
    key: &'a ImageKey,
    target: Target,
    /// Shows the progress to the tasks that wait.
    transfer: Arc<Transfer>,
}

/// The last report of progress.
struct Reported {
    at: Instant,
    share: u64,
}

impl<'a> Fetch<'a> {
    pub(super) fn new(shared: &'a Shared, key: &'a ImageKey, target: Target) -> Self {
        let transfer = shared.transfers.of(&key.tag());
        Self {
            shared,
            key,
            target,
            transfer,
        }
    }

    /// Returns the content of the image. `pin` is `None` if it has only a registry's digest.
    pub(super) async fn run(&self, pin: Option<&ImagePin>) -> Result<ImagePin, Missing> {
        let (shared, mut waits) = (self.shared, 0);
        loop {
            let place = shared.transfers.receptions.acquire().await;
            let question = ImageQuestion::Sources(self.key.tag());
            let sources = feed::ask_about_image::<Vec<NodeId>>(shared, &question).await;
            let (mut reasons, mut is_busy) = (Vec::new(), false);
            for source in sources.map_err(Missing::ForNow)? {
                match self.try_source(source, pin).await {
                    Ok(pin) => return Ok(pin),
                    Err(own @ (Failure::Engine(_) | Failure::Here(_))) => return Err(own.into()),
                    Err(Failure::Refusal(Refusal::Lacks)) => {}
                    Err(Failure::Refusal(Refusal::Busy)) => is_busy = true,
                    Err(why) => reasons.push(format!("{}: {why}", shared.name_of(source))),
                }
            }
            if !is_busy {
                let reasons = (!reasons.is_empty()).then(|| reasons.join("; "));
                return Err(reasons.map_or(Missing::Everywhere, Missing::ForNow));
            }
            drop(place);
            self.report("image waits for a free node".to_owned());
            sleep(BUSY_PAUSE.nth(waits)).await;
            waits += 1;
        }
    }

    async fn try_source(
        &self,
        source: NodeId,
        pin: Option<&ImagePin>,
    ) -> Result<ImagePin, Failure> {
        let (shared, image) = (self.shared, &self.key.name);
        if shared.transfers.distrusts(self.key.tag(), source) {
            return Err(Failure::Mismatch);
        }
        let (node, outcome) = (shared.name_of(source), self.transfer(source, pin).await);
        match &outcome {
            Ok(_) => info!(image, node, "got an image from another node"),
            Err(Failure::Mismatch) => {
                warn!(
                    image,
                    node, "refused an image with other content than its pin"
                );
                shared.transfers.note_mismatch(self.key.tag(), source);
                let reason = format!("its image {image} was refused: {}", Mismatch::Content);
                shared.backend.record(Event {
                    name: Some(node.clone()),
                    node: Some(node),
                    ..shared.event(EventType::Node, source, reason)
                });
            }
            Err(_) => {}
        }
        outcome
    }

    async fn transfer(&self, source: NodeId, pin: Option<&ImagePin>) -> Result<ImagePin, Failure> {
        let shared = self.shared;
        let pin = match pin {
            Some(pin) => pin.clone(),
            None => self.describe(source).await?,
        };
        let growth = load::growth(&pin);
        if self.target == Target::Files {
            let store = Store::of(&shared.config);
            let files = store.link(pin.config, pin.files_above(0)).await?;
            // A copy must not take the room that a task needs to load it.
            let archive = self
                .order(source, files.clone(), store.disk().await, growth + 1)
                .await?;
            store
                .write(pin.config, Picker::new(files, pin.bytes), archive)
                .await?;
        } else if local::find(shared, self.key, Some(&pin)).await?.is_none() {
            let (present, disk) = (
                local::present(shared, &pin).await?,
                Disk::of_docker(shared).await,
            );
            let archive = self
                .order(source, present.lacks(&pin), disk, growth)
                .await?;
            load::load(shared, &self.key.tag(), &pin, &present, archive).await?;
        }
        Ok(pin)
    }

    /// Asks for files, if `growth` times their size fits on the disk.
    async fn order(
        &self,
        source: NodeId,
        files: Vec<Layer>,
        disk: Disk,
        growth: u64,
    ) -> Result<Parts<'_>, Failure> {
        let room = disk.room() / growth;
        let content = Content::Files(Order { files, room });
        match self.open(source, content).await {
            Ok((pipe, size)) if size <= room => Ok(self.receive(pipe, source, size)),
            Ok((_, size)) | Err(Failure::Refusal(Refusal::TooLarge(size))) => {
                Err(Failure::Here(disk.shortage(size.saturating_mul(growth))))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Reads an archive of about this size, and reports the progress.
    fn receive(&self, pipe: Pipe, source: NodeId, size: u64) -> Parts<'_> {
        let report = move |share| {
            let (megabytes, node) = (size.div_ceil(1_000_000), self.shared.name_of(source));
            self.report(format!("image {share}% of {megabytes} MB from {node}"));
            Reported {
                at: Instant::now(),
                share,
            }
        };
        let next = move |(mut pipe, mut received, mut reported): (Pipe, u64, Reported)| async move {
            let limit = if received == 0 { STALLED } else { SILENCE };
            let Some(part) = read(&mut pipe, limit).await? else {
                self.report(UNPACKING.to_owned());
                return Ok(None);
            };
            received += part.len() as u64;
            let share = (100 * received / size.max(1)).min(99);
            if share >= reported.share + REPORT_STEP && reported.at.elapsed() >= REPORT_INTERVAL {
                reported = report(share);
            }
            Ok(Some((part, (pipe, received, reported))))
        };
        stream::try_unfold((pipe, 0, report(0)), next).boxed()
    }

    /// Finds out what a registry's digest stands for.
    async fn describe(&self, source: NodeId) -> Result<ImagePin, Failure> {
        let (mut pipe, _) = self.open(source, Content::Description).await?;
        let mut bytes = Vec::new();
        while let Some(part) = read(&mut pipe, STALLED).await? {
            bytes.extend_from_slice(&part);
            if bytes.len() > 2 * DOCUMENT_BYTES {
                return Err(Failure::Mismatch);
            }
        }
        let Description { pin, documents } = feed::decode(&bytes)?;
        let architecture = local::architecture(self.shared).await?;
        let is_manager = |view: &View| {
            view.nodes
                .get(&source)
                .is_some_and(|it| it.role == Role::Manager)
        };
        let why = match documents.resolve(self.key.digest, &architecture) {
            Some(proven) => return Ok(proven),
            None if !fits(&pin.architecture, &architecture) => {
                "it has the image for another architecture"
            }
            None if self.shared.plugin().with_view(is_manager) => return Ok(pin),
            None => {
                "it cannot prove the digest, for which a worker must have pulled it into the containerd image store"
            }
        };
        Err(why.to_owned().into())
    }

    /// Returns the pipe after the verdict, and the size of the image.
    async fn open(&self, source: NodeId, content: Content) -> Result<(Pipe, u64), Failure> {
        // The next source must not wait for a timeout.
        self.shared.check_up(source)?;
        let key = self.key.clone();
        let request = (Topic::Image, feed::encode(&Request { key, content })?);
        let mut pipe = Pipe::open(self.shared, source, request, WINDOW).await?;
        // The source may first have to take the files out of Docker.
        let first = read(&mut pipe, STALLED).await?.unwrap_or_default();
        let size = feed::decode::<Verdict>(&first)?.map_err(Failure::Refusal)?;
        Ok((pipe, size))
    }

    pub(super) fn report(&self, text: String) {
        self.transfer.progress.send_replace(text);
    }
}

async fn read(pipe: &mut Pipe, limit: Duration) -> Result<Option<Bytes>, String> {
    let part = timeout(limit, pipe.reader.read()).await;
    let part = part.map_err(|_| format!("it has sent nothing for {} s", limit.as_secs()))?;
    part.map_err(|_| "the transfer was cut".to_owned())
}

impl From<EngineError> for Missing {
    fn from(error: EngineError) -> Self {
        Self::Engine(error)
    }
}

/// For a failure on this node.
impl From<Failure> for Missing {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Engine(error) => Self::Engine(error),
            other => Self::Here(other.to_string()),
        }
    }
}

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Everywhere => f.write_str("no other node has it"),
            Self::ForNow(reasons) => write!(f, "no node can send it now: {reasons}"),
            Self::Here(why) => write!(f, "this node cannot store it: {why}"),
            Self::Engine(error) => write!(f, "cannot load it: {error}"),
        }
    }
}
