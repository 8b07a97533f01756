//! Carries bytes in both directions between two agents, with an explicit end.
//!
//! QUIC alone fills the queue of the slowest link, where Raft's messages would then wait. So the reader acknowledges each
//! frame, and the writer limits the unacknowledged bytes by their delay. That also bounds the memory for a slow reader,
//! without blocking the other streams of its connection.

pub(crate) mod blocking;
mod window;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use weft_model::NodeId;
use weft_model::topic::Topic;

use self::window::Window;
use crate::backend::Frames;
use crate::shared::Shared;

/// Largest data of a frame.
pub(crate) const FRAME_BYTES: usize = 256 << 10;
/// Unacknowledged frames in each direction.
const FRAMES: usize = 64;
/// The last byte of a frame.
const DATA: u8 = 0;
const ACK: u8 = 1;
const END: u8 = 2;

/// The connection was lost before the end.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Cut;

/// Dropping it before [`Writer::finish`] is a [`Cut`] for the peer.
pub(crate) struct Pipe {
    pub(crate) writer: Writer,
    pub(crate) reader: Reader,
}

pub(crate) struct Writer {
    outgoing: mpsc::Sender<Vec<u8>>,
    /// When the acknowledgements arrived.
    acks: mpsc::Receiver<Instant>,
    /// Time and size of each unacknowledged frame.
    sent: VecDeque<(Instant, usize)>,
    window: Window,
    _task: Dispatcher,
}

pub(crate) struct Reader {
    outgoing: mpsc::Sender<Vec<u8>>,
    /// `None` is the end.
    data: mpsc::Receiver<Option<Bytes>>,
    _task: Dispatcher,
}

/// Runs [`dispatch`] for as long as either half exists.
type Dispatcher = Arc<JoinSet<()>>;

impl Pipe {
    /// Opens a pipe to another node. `limit` is the largest window in bytes.
    pub(crate) async fn open(
        shared: &Shared,
        node: NodeId,
        (topic, body): (Topic, Vec<u8>),
        limit: usize,
    ) -> Result<Self, String> {
        let (sender, outgoing) = queue();
        // A node that counts as down may be back already, and have the exit code of an `exec` that has outlasted the gap.
        match shared.backend.connect(node, topic, body, outgoing).await {
            Ok(incoming) => Ok(Self::new(sender, incoming, limit)),
            Err(error) => {
                shared.check_up(node)?;
                Err(error.message)
            }
        }
    }

    /// Returns the frames for another node that has opened a pipe. `serve` runs for as long as that node reads them.
    pub(crate) fn accept<F: Future<Output = ()> + Send + 'static>(
        incoming: Frames,
        limit: usize,
        serve: impl FnOnce(Self) -> F,
    ) -> Frames {
        let (sender, outgoing) = queue();
        let serving = serve(Self::new(sender, incoming, limit)).boxed();
        let without_frames = serving.map(|()| stream::empty()).flatten_stream();
        stream::select(outgoing, without_frames).boxed()
    }

    /// Returns both ends of a pipe within this agent.
    pub(crate) fn pair(limit: usize) -> (Self, Self) {
        let [(one, from_one), (other, from_other)] = [queue(), queue()];
        (
            Self::new(one, from_other, limit),
            Self::new(other, from_one, limit),
        )
    }

    fn new(outgoing: mpsc::Sender<Vec<u8>>, incoming: Frames, limit: usize) -> Self {
        let (ack_sender, acks) = mpsc::channel(FRAMES);
        let (data_sender, data) = mpsc::channel(FRAMES + 1);
        let mut task = JoinSet::new();
        task.spawn(dispatch(incoming, ack_sender, data_sender).boxed());
        let task = Arc::new(task);
        Self {
            writer: Writer {
                outgoing: outgoing.clone(),
                acks,
                sent: VecDeque::new(),
                window: Window::new(limit),
                _task: task.clone(),
            },
            reader: Reader {
                outgoing,
                data,
                _task: task,
            },
        }
    }
}

fn queue() -> (mpsc::Sender<Vec<u8>>, Frames) {
    // Room for the data, the end, and the acknowledgements of the other direction.
    let (sender, mut receiver) = mpsc::channel(2 * FRAMES + 1);
    let frames = stream::poll_fn(move |context| receiver.poll_recv(context));
    (sender, frames.map(Ok).boxed())
}

/// Never waits for the pipe's users. Returns when the stream ends, or the peer exceeds a limit.
async fn dispatch(
    mut incoming: Frames,
    acks: mpsc::Sender<Instant>,
    data: mpsc::Sender<Option<Bytes>>,
) {
    while let Some(Ok(mut frame)) = incoming.next().await {
        let is_accepted = match frame.pop() {
            Some(DATA) => frame.len() <= FRAME_BYTES && data.try_send(Some(frame.into())).is_ok(),
            // The reader may outlast the writer.
            Some(ACK) => acks.try_send(Instant::now()).is_ok() || acks.is_closed(),
            Some(END) => data.try_send(None).is_ok(),
            _ => false,
        };
        if !is_accepted {
            return;
        }
    }
}

impl Writer {
    /// Waits while the window is full. Up to [`window::SMALLEST_FRAME`] bytes arrive as one part.
    pub(crate) async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Cut> {
        while !bytes.is_empty() {
            self.await_room().await?;
            let length = bytes.len().min(self.window.frame_bytes()).min(FRAME_BYTES);
            let (first, rest) = bytes.split_at(length);
            self.sent.push_back((Instant::now(), length));
            let frame = [first, &[DATA]].concat();
            self.outgoing.send(frame).await.map_err(|_| Cut)?;
            bytes = rest;
        }
        Ok(())
    }

    /// Waits until the peer has read all data.
    pub(crate) async fn flush(&mut self) -> Result<(), Cut> {
        while self.sent.pop_front().is_some() {
            self.acks.recv().await.ok_or(Cut)?;
        }
        Ok(())
    }

    /// Sends the end of the data.
    pub(crate) async fn finish(&mut self) {
        // Without a connection, the reader reports the cut.
        let _ = self.outgoing.send(vec![END]).await;
    }

    async fn await_room(&mut self) -> Result<(), Cut> {
        loop {
            let in_flight = self.sent.iter().map(|(_, length)| length).sum();
            let has_room = self.sent.len() < FRAMES && self.window.has_room(in_flight);
            if has_room && self.acks.is_empty() {
                return Ok(());
            }
            let acknowledged = self.acks.recv().await.ok_or(Cut)?;
            let (sent, length) = self.sent.pop_front().ok_or(Cut)?;
            self.window.adjust(length, acknowledged - sent, in_flight);
        }
    }
}

impl Reader {
    /// Returns the next part, or `None` at the end. After that, it returns only when the connection is closed.
    pub(crate) async fn read(&mut self) -> Result<Option<Bytes>, Cut> {
        let part = self.data.recv().await.ok_or(Cut)?;
        if part.is_some() {
            // A peer that has sent everything may have stopped reading.
            let _ = self.outgoing.send(vec![ACK]).await;
        }
        Ok(part)
    }

    /// Returns all remaining parts, or `None` as soon as they exceed `limit` bytes.
    pub(crate) async fn read_to_end(&mut self, limit: usize) -> Result<Option<Vec<u8>>, Cut> {
        let mut all = Vec::new();
        while let Some(part) = self.read().await? {
            all.extend(part);
            if all.len() > limit {
                return Ok(None);
            }
        }
        Ok(Some(all))
    }
}

#[cfg(test)]
pub(crate) mod tests;
