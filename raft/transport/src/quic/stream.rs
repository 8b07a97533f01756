use std::sync::Arc;

use bytes::Bytes;
use quinn::{Connection, ReadError, VarInt, WriteError};

use super::StreamError;
use super::bulk::Lease;
use super::code;
use super::frame::FrameError;
use super::io::{FrameInput, FrameOutput, InputError};

/// Long-lived stream of frames in both directions. Dropping it resets the stream, which may lose the last
/// frames; [`Self::finish`] avoids that.
#[derive(Debug)]
pub struct FrameStream {
    sender: FrameSender,
    receiver: FrameReceiver,
}

/// The sending half of a [`FrameStream`]; dropping it without [`Self::finish`] resets the stream.
#[derive(Debug)]
pub struct FrameSender {
    output: FrameOutput,
    limit: usize,
    sending: bool,
}

/// The receiving half of a [`FrameStream`].
#[derive(Debug)]
pub struct FrameReceiver {
    input: FrameInput,
    lease: Option<Arc<Lease>>,
}

impl FrameStream {
    pub(super) fn new(output: FrameOutput, input: FrameInput, limit: usize) -> Self {
        let sending = false;
        let sender = FrameSender {
            output,
            limit,
            sending,
        };
        let receiver = FrameReceiver { input, lease: None };
        Self { sender, receiver }
    }

    pub(super) fn with_lease(mut self, lease: Arc<Lease>) -> Self {
        self.receiver.lease = Some(lease);
        self
    }

    /// See [`FrameSender::send`].
    pub async fn send(&mut self, body: impl Into<Bytes>) -> Result<(), StreamError> {
        self.sender.send(body).await
    }

    /// See [`FrameReceiver::recv`].
    pub async fn recv(&mut self) -> Result<Option<Bytes>, StreamError> {
        self.receiver.recv().await
    }

    /// See [`FrameSender::finish`]. Ignores everything that the peer still sends.
    pub fn finish(self) {
        self.sender.finish();
    }

    /// Splits the stream into halves for separate tasks.
    pub fn split(self) -> (FrameSender, FrameReceiver) {
        (self.sender, self.receiver)
    }
}

impl FrameSender {
    /// Sends one frame; waits while the peer does not read. If cancelled midway, the stream becomes unusable.
    pub async fn send(&mut self, body: impl Into<Bytes>) -> Result<(), StreamError> {
        let body = body.into();
        let (len, limit) = (body.len(), self.limit);
        if len > limit {
            return Err(StreamError::TooLarge { len, limit });
        }
        if self.sending {
            return Err(StreamError::Cancelled);
        }
        self.sending = true;
        let sent = self.output.frame(None, body).await;
        self.sending = false;
        sent.map_err(of_write)
    }

    /// Ends the stream; the peer reads `None` after the last frame.
    pub fn finish(mut self) {
        if !self.sending {
            self.output.finish();
        }
    }

    /// Waits until the peer stops reading or the connection breaks. Cancel-safe.
    pub async fn closed(&mut self) {
        self.output.stopped().await;
    }
}

impl FrameReceiver {
    /// Returns the next frame, or `None` after the peer finished. Cancel-safe.
    pub async fn recv(&mut self) -> Result<Option<Bytes>, StreamError> {
        self.input.frame().await.map_err(of_input)
    }

    /// See [`PeerActivity`].
    pub fn pulse(&self) -> PeerActivity {
        PeerActivity(self.input.connection())
    }
}

/// Detects a live peer by its acknowledgements, without extra messages.
#[derive(Debug)]
pub struct PeerActivity(Connection);

impl PeerActivity {
    /// Number of ACK frames received on the connection (RFC 9000 section 19.3).
    pub fn acks(&self) -> u64 {
        self.0.stats().frame_rx.acks
    }
}

fn of_input(error: InputError) -> StreamError {
    match error {
        InputError::Frame(FrameError::Oversized { len, limit }) => {
            StreamError::TooLarge { len, limit }
        }
        InputError::Frame(_) => StreamError::Truncated,
        InputError::Read(ReadError::Reset(code)) => of_code(code),
        InputError::Read(ReadError::ConnectionLost(e)) => StreamError::Lost(e.to_string()),
        InputError::Read(_) => StreamError::Closed,
    }
}

fn of_write(error: WriteError) -> StreamError {
    match error {
        WriteError::Stopped(code) => of_code(code),
        WriteError::ConnectionLost(e) => StreamError::Lost(e.to_string()),
        WriteError::ClosedStream | WriteError::ZeroRttRejected => StreamError::Closed,
    }
}

fn of_code(code: VarInt) -> StreamError {
    match code {
        code::REFUSED => StreamError::Refused,
        code::OVERLOADED => StreamError::Overloaded,
        _ => StreamError::Closed,
    }
}
