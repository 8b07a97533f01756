//! Reads and writes frames on QUIC streams.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use quinn::{Connection, ReadError, RecvStream, SendStream, VarInt, WriteError};

use super::code;
use super::counters::Counters;
use super::frame::{Decoder, FrameError, StreamKind, header};

/// Reason why a stream cannot be read any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum InputError {
    /// The peer violated the frame format, and the connection was closed.
    Frame(FrameError),
    /// The peer or the connection ended the stream.
    Read(ReadError),
}

/// Receiving half of a stream, split into frames. Invalid frames close the connection.
#[derive(Debug)]
pub(super) struct FrameInput {
    recv: RecvStream,
    decoder: Decoder,
    connection: Connection,
    counters: Arc<Counters>,
}

impl FrameInput {
    pub(super) fn new(
        recv: RecvStream,
        limit: usize,
        connection: &Connection,
        counters: &Arc<Counters>,
    ) -> Self {
        Self {
            recv,
            decoder: Decoder::new(limit),
            connection: connection.clone(),
            counters: counters.clone(),
        }
    }

    /// Reads the purpose of the stream. Must be called first.
    pub(super) async fn kind(&mut self) -> Result<StreamKind, InputError> {
        loop {
            match self.decoder.kind() {
                Ok(Some(kind)) => return Ok(kind),
                Ok(None) if self.fill().await? => {}
                Ok(None) => return Err(self.refuse(FrameError::Truncated)),
                Err(e) => return Err(self.refuse(e)),
            }
        }
    }

    /// Length of the next body; `None` at the end of the stream. Cancel-safe.
    pub(super) async fn body_len(&mut self) -> Result<Option<usize>, InputError> {
        loop {
            match self.decoder.body_len() {
                Ok(Some(len)) => return Ok(Some(len)),
                Ok(None) if self.fill().await? => {}
                Ok(None) => {
                    let end = self.decoder.end();
                    return end.map(|()| None).map_err(|e| self.refuse(e));
                }
                Err(e) => return Err(self.refuse(e)),
            }
        }
    }

    /// Returns the next body; `None` at the end of the stream. Cancel-safe.
    pub(super) async fn frame(&mut self) -> Result<Option<Bytes>, InputError> {
        if self.body_len().await?.is_none() {
            return Ok(None);
        }
        loop {
            match self.decoder.frame() {
                Ok(Some(body)) => return Ok(Some(body)),
                Ok(None) if self.fill().await? => {}
                Ok(None) => return Err(self.refuse(FrameError::Truncated)),
                Err(e) => return Err(self.refuse(e)),
            }
        }
    }

    pub(super) fn connection(&self) -> Connection {
        self.connection.clone()
    }

    /// Reads the end of the stream if it has arrived, which avoids a STOP_SENDING frame.
    pub(super) fn settle(&mut self) {
        let _ = self.recv.read_chunk(1, true).now_or_never();
    }

    /// Asks the peer to stop sending.
    pub(super) fn stop(&mut self, code: VarInt) {
        // Fails only if the stream has already ended.
        let _ = self.recv.stop(code);
    }

    /// Waits for more bytes; returns false at the end of the stream.
    async fn fill(&mut self) -> Result<bool, InputError> {
        match self.recv.read_chunk(usize::MAX, true).await {
            Ok(Some(chunk)) => {
                self.decoder.push(&chunk.bytes);
                Ok(true)
            }
            Ok(None) => Ok(false),
            Err(e) => Err(InputError::Read(e)),
        }
    }

    fn refuse(&self, error: FrameError) -> InputError {
        self.counters.bad_frame(error);
        let reason = error.to_string();
        self.connection.close(code::BAD_FRAME, reason.as_bytes());
        InputError::Frame(error)
    }
}

/// Sending half of a stream. Unless finished, it is reset on drop, so the peer knows that data is missing; a
/// plain QUIC stream would end normally.
#[derive(Debug)]
pub(super) struct FrameOutput {
    send: SendStream,
    finished: bool,
}

impl FrameOutput {
    pub(super) fn new(send: SendStream) -> Self {
        let finished = false;
        Self { send, finished }
    }

    /// Sends one frame, subject to flow control. If cancelled midway, the stream becomes unusable. The length
    /// of the body must fit in 32 bits.
    pub(super) async fn frame(
        &mut self,
        kind: Option<StreamKind>,
        body: Bytes,
    ) -> Result<(), WriteError> {
        let head = header(kind, body.len() as u32);
        if body.is_empty() {
            self.send.write_all_chunks(&mut [head]).await
        } else {
            self.send.write_all_chunks(&mut [head, body]).await
        }
    }

    /// Ends the stream after the last frame.
    pub(super) fn finish(&mut self) {
        self.finished = true;
        // Fails only if the peer has already stopped the stream.
        let _ = self.send.finish();
    }

    /// Resets the stream.
    pub(super) fn reset(&mut self, code: VarInt) {
        self.finished = true;
        // Fails only if the stream has already ended.
        let _ = self.send.reset(code);
    }

    /// Waits until the peer has received everything, stops the stream, or is gone.
    pub(super) async fn stopped(&self) {
        let _ = self.send.stopped().await;
    }
}

impl Drop for FrameOutput {
    fn drop(&mut self) {
        if !self.finished {
            self.reset(code::CANCELLED);
        }
    }
}
