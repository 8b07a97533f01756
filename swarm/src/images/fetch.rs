//! Gets an image from the first node that supplies the right content.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinError;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use weft_api::types::{Event, EventType};
use weft_base::backoff::Backoff;
use weft_engine::{Engine, EngineError, STALLED, TIMEOUT};
use weft_model::topic::Topic;
use weft_model::workload::ImagePin;
use weft_model::{NodeId, Role, View};
use weft_tasks::image::import::{Import, Mismatch};
use weft_tasks::image::manifest::DOCUMENT_BYTES;
use weft_tasks::image::{ImageKey, fits};

use super::{Content, Description, Refusal, Request, Verdict, WINDOW, local};
use crate::feed::{self, ImageQuestion};
use crate::pipe::Pipe;
use crate::shared::{Shared, random};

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
}

/// Why one source has not supplied it.
enum Failure {
    Refusal(Refusal),
    Mismatch,
    Engine(EngineError),
}

struct Fetch<'a> {
    shared: &'a Shared,
    key: &'a ImageKey,
    /// `None` if the image has only a registry's digest.
    pin: Option<&'a ImagePin>,
    progress: &'a watch::Sender<String>,
}

/// Returns the tag under which this host has the image, once it has. `progress` gets a short text meanwhile.
pub(crate) async fn provide(
    shared: &Shared,
    key: &ImageKey,
    pin: Option<&ImagePin>,
    progress: &watch::Sender<String>,
) -> Result<String, Missing> {
    let transfer = shared.transfers.of(&key.tag());
    let mut news = transfer.progress.subscribe();
    let forward = async {
        while news.changed().await.is_ok() {
            progress.send_replace(news.borrow_and_update().clone());
        }
        std::future::pending().await
    };
    let fetch = Fetch {
        shared,
        key,
        pin,
        progress: &transfer.progress,
    };
    let work = async {
        let _turn = transfer.turn.lock().await;
        match local::find(shared, key, pin)
            .await
            .map_err(Missing::Engine)?
        {
            Some(tag) => Ok(tag),
            None => fetch.run().await,
        }
    };
    tokio::select! {
        provided = work => provided,
        never = forward => never,
    }
}

impl Fetch<'_> {
    async fn run(&self) -> Result<String, Missing> {
        let (shared, mut waits) = (self.shared, 0);
        loop {
            let place = shared.transfers.receptions.acquire().await;
            let question = ImageQuestion::Sources(self.key.tag());
            let sources = feed::ask_about_image::<Vec<NodeId>>(shared, &question).await;
            let (mut reasons, mut is_busy) = (Vec::new(), false);
            for source in sources.map_err(Missing::ForNow)? {
                let why = match self.try_source(source).await {
                    Ok(tag) => return Ok(tag),
                    Err(Failure::Engine(error)) => return Err(Missing::Engine(error)),
                    Err(Failure::Refusal(Refusal::Lacks)) => continue,
                    Err(Failure::Refusal(Refusal::Busy)) => {
                        is_busy = true;
                        continue;
                    }
                    Err(Failure::Refusal(Refusal::Other(why))) => why,
                    Err(Failure::Mismatch) => Mismatch::Content.to_string(),
                };
                reasons.push(format!("{}: {why}", shared.name_of(source)));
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

    async fn try_source(&self, source: NodeId) -> Result<String, Failure> {
        let (shared, image) = (self.shared, &self.key.name);
        if shared.transfers.distrusts(self.key.tag(), source) {
            return Err(Failure::Mismatch);
        }
        let (node, outcome) = (shared.name_of(source), self.transfer(source).await);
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

    async fn transfer(&self, source: NodeId) -> Result<String, Failure> {
        let shared = self.shared;
        let described;
        let pin = match self.pin {
            Some(pin) => pin,
            None => {
                described = self.describe(source).await?;
                if let Some(tag) = local::find(shared, self.key, Some(&described)).await? {
                    return Ok(tag);
                }
                &described
            }
        };
        let (pipe, size) = self.open(source, Content::Archive).await?;
        let (sender, loading) = load(shared.engine.clone());
        let feeding = async {
            self.receive(pipe, (source, size), pin, sender).await?;
            // Docker now unpacks the layers, without any sign of progress.
            self.report("image is being unpacked".to_owned());
            std::future::pending().await
        };
        // Docker also fails after a failed transfer, but that is only the consequence.
        tokio::select! {
            biased;
            failed = feeding => failed,
            loaded = shared.unless_hung(loading) => Ok(loaded.map(|()| self.key.tag())?),
        }
    }

    /// Passes the archive on to Docker. If Docker stops reading, its answer tells why.
    async fn receive(
        &self,
        mut pipe: Pipe,
        (source, size): (NodeId, u64),
        pin: &ImagePin,
        docker: mpsc::Sender<Bytes>,
    ) -> Result<(), Failure> {
        let attempt = u128::from_le_bytes(random().map_err(|error| error.message)?);
        let (mut import, node) = (Import::new(pin, attempt), self.shared.name_of(source));
        let report = |share| {
            let megabytes = size.div_ceil(1_000_000);
            self.report(format!("image {share}% of {megabytes} MB from {node}"));
            (Instant::now(), share)
        };
        let (mut received, mut reported) = (0, report(0));
        while let Some(part) =
            read(&mut pipe, if received == 0 { STALLED } else { SILENCE }).await?
        {
            received += part.len() as u64;
            for output in import.feed(part)? {
                if docker.send(output).await.is_err() {
                    return Ok(());
                }
            }
            let share = (100 * received / size.max(1)).min(99);
            if share >= reported.1 + REPORT_STEP && reported.0.elapsed() >= REPORT_INTERVAL {
                reported = report(share);
            }
            // Hashing takes time, and Raft has the same threads.
            tokio::task::yield_now().await;
        }
        let _ = docker.send(import.finish(&self.key.tag())?).await;
        Ok(())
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
        let first = read(&mut pipe, TIMEOUT).await?.unwrap_or_default();
        let size = feed::decode::<Verdict>(&first)?.map_err(Failure::Refusal)?;
        Ok((pipe, size))
    }

    fn report(&self, text: String) {
        self.progress.send_replace(text);
    }
}

/// Begins `docker load`, whose archive ends with the sender. The request is never abandoned, because containerd would then
/// keep the partial files for hours.
fn load(
    engine: Engine,
) -> (
    mpsc::Sender<Bytes>,
    impl Future<Output = Result<(), EngineError>>,
) {
    let (sender, mut receiver) = mpsc::channel(2);
    let parts = stream::poll_fn(move |context| receiver.poll_recv(context));
    let archive = StreamBody::new(parts.map(|part| Ok::<_, Infallible>(Frame::data(part))));
    let task = weft_base::task::spawn(async move { engine.load(archive).await });
    let ended = |error: JoinError| Err(EngineError::Unreachable(error.to_string()));
    (sender, task.map(move |joined| joined.unwrap_or_else(ended)))
}

async fn read(pipe: &mut Pipe, limit: Duration) -> Result<Option<Bytes>, String> {
    let part = timeout(limit, pipe.reader.read()).await;
    let part = part.map_err(|_| format!("it has sent nothing for {} s", limit.as_secs()))?;
    part.map_err(|_| "the transfer was cut".to_owned())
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

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Everywhere => f.write_str("no other node has it"),
            Self::ForNow(reasons) => write!(f, "no node can send it now: {reasons}"),
            Self::Engine(error) => write!(f, "cannot load it: {error}"),
        }
    }
}
