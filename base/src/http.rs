//! HTTP/1.1 requests over Unix sockets, with one connection each.

pub mod budget;
pub mod server;

use std::error::Error;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::net::UnixStream;

/// Sends a request and returns the head of the response.
pub async fn send<B>(stream: UnixStream, request: Request<B>) -> hyper::Result<Response<Incoming>>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    crate::task::spawn(connection);
    sender.send_request(request).await
}

/// Splits a streamed body into lines.
pub struct Lines {
    body: Incoming,
    buffer: Vec<u8>,
    ended: bool,
    is_cut: bool,
    max: usize,
}

/// A line exceeds the limit.
#[derive(Debug)]
pub struct TooLong;

impl Lines {
    /// `max` is the maximum length of a line in bytes.
    pub fn new(body: Incoming, max: usize) -> Self {
        Self {
            body,
            buffer: Vec::new(),
            ended: false,
            is_cut: false,
            max,
        }
    }

    /// Whether the connection has failed before the end of the body.
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Returns the next complete line, or `None` at the end of the body. The stream ends after an error.
    pub async fn next(&mut self) -> Option<Result<Vec<u8>, TooLong>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return Some(Ok(self.buffer.drain(..=end).collect()));
            }
            if self.ended {
                return None;
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Some(data) = frame.data_ref() {
                        self.buffer.extend_from_slice(data);
                    }
                }
                end @ (Some(Err(_)) | None) => {
                    (self.ended, self.is_cut) = (true, end.is_some());
                    self.buffer.clear();
                }
            }
            if self.buffer.len() > self.max && !self.buffer.contains(&b'\n') {
                self.ended = true;
                self.buffer.clear();
                return Some(Err(TooLong));
            }
        }
    }
}

/// Encodes a path segment or query value: percent-encodes all except RFC 3986's unreserved characters (section
/// 2.1).
pub fn segment(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unreserved_characters_stay() {
        assert_eq!(segment("aZ0-._~"), "aZ0-._~");
        assert_eq!(segment("/?%+ *\nä"), "%2F%3F%25%2B%20%2A%0A%C3%A4");
    }
}
