//! Reads HTTP messages from a client's or the engine's connection.

use std::io::{self, ErrorKind};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use weft_tasks::http1::{Framing, Malformed, Parsed};

/// Room for one read.
const READ_BYTES: usize = 16 << 10;

pub(super) struct Wire {
    pub(super) stream: UnixStream,
    /// Bytes that were read and not used yet.
    pub(super) buffer: BytesMut,
}

impl Wire {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
        }
    }

    /// Reads a head. An error of the kind `InvalidData` contains a [`Malformed`].
    pub(super) async fn head<T>(&mut self, parse: fn(&[u8]) -> Parsed<T>) -> io::Result<T> {
        loop {
            if let Some((head, length)) = parse(&self.buffer).map_err(invalid)? {
                self.buffer.advance(length);
                return Ok(head);
            }
            if !self.fill().await? {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Returns the next part of a body, or `None` at its end.
    pub(super) async fn part(&mut self, framing: &mut Framing) -> io::Result<Option<Bytes>> {
        while !framing.has_ended() {
            match framing.advance(&self.buffer).map_err(invalid)? {
                Some((true, length)) => return Ok(Some(self.buffer.split_to(length).freeze())),
                Some((false, length)) => self.buffer.advance(length),
                None if self.fill().await? => {}
                None if *framing == Framing::UntilClose => break,
                None => return Err(ErrorKind::UnexpectedEof.into()),
            }
        }
        Ok(None)
    }

    /// Returns whether the peer has sent more.
    async fn fill(&mut self) -> io::Result<bool> {
        self.buffer.reserve(READ_BYTES);
        Ok(self.stream.read_buf(&mut self.buffer).await? > 0)
    }
}

pub(super) fn invalid(why: Malformed) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}
