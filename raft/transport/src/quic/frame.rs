//! Format of messages on a stream. The decoder does no I/O, so tests can feed it any bytes.
//!
//! A stream begins with one byte for its purpose. Frames follow, each with the length of the body (32 bits,
//! big endian) and the body.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thiserror::Error;

/// Length of a frame header.
pub(super) const HEADER_LEN: usize = 4;

/// Purpose of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum StreamKind {
    /// One frame in each direction.
    Call = 1,
    /// Frames in both directions until either side ends the stream.
    Stream = 2,
}

/// Violation of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum FrameError {
    #[error("the stream ended inside a frame")]
    Truncated,
    #[error("frame of {len} bytes exceeds the limit of {limit} bytes")]
    Oversized { len: usize, limit: usize },
    #[error("unknown stream kind {0}")]
    UnknownKind(u8),
}

/// Encodes a frame header; `kind` is set on the first frame of a stream.
pub(super) fn header(kind: Option<StreamKind>, len: u32) -> Bytes {
    let mut head = BytesMut::with_capacity(1 + HEADER_LEN);
    if let Some(kind) = kind {
        head.put_u8(kind as u8);
    }
    head.put_u32(len);
    head.freeze()
}

/// Splits received bytes into frames. Buffers at most one frame and the last [`Self::push`], and never more
/// than was received, whatever length a header has.
#[derive(Debug)]
pub(super) struct Decoder {
    limit: usize,
    buffer: BytesMut,
}

impl Decoder {
    pub(super) fn new(limit: usize) -> Self {
        let buffer = BytesMut::new();
        Self { limit, buffer }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Reads the first byte of the stream, if it has arrived.
    pub(super) fn kind(&mut self) -> Result<Option<StreamKind>, FrameError> {
        if self.buffer.is_empty() {
            return Ok(None);
        }
        match self.buffer.get_u8() {
            1 => Ok(Some(StreamKind::Call)),
            2 => Ok(Some(StreamKind::Stream)),
            other => Err(FrameError::UnknownKind(other)),
        }
    }

    /// Length of the next body, if its header has arrived.
    pub(super) fn body_len(&self) -> Result<Option<usize>, FrameError> {
        let Some(header) = self.buffer.first_chunk::<HEADER_LEN>() else {
            return Ok(None);
        };
        let (len, limit) = (u32::from_be_bytes(*header) as usize, self.limit);
        if len > limit {
            Err(FrameError::Oversized { len, limit })
        } else {
            Ok(Some(len))
        }
    }

    /// Returns the next body, if it has arrived.
    pub(super) fn frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        match self.body_len()? {
            Some(len) if self.buffer.len() >= HEADER_LEN + len => {
                self.buffer.advance(HEADER_LEN);
                Ok(Some(self.buffer.split_to(len).freeze()))
            }
            _ => Ok(None),
        }
    }

    /// Checks that the stream ended between two frames.
    pub(super) fn end(&self) -> Result<(), FrameError> {
        if self.buffer.is_empty() {
            Ok(())
        } else {
            Err(FrameError::Truncated)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encode(bodies: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = vec![StreamKind::Stream as u8];
        for body in bodies {
            bytes.extend_from_slice(&header(None, body.len() as u32));
            bytes.extend_from_slice(body);
        }
        bytes
    }

    proptest! {
        #[test]
        fn frames_survive_any_fragmentation(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 0..20),
            pieces in prop::collection::vec(1usize..70, 1..10),
        ) {
            let bytes = encode(&bodies);
            let mut decoder = Decoder::new(200);
            let (mut rest, mut kind, mut out) = (bytes.as_slice(), None, Vec::new());
            for len in pieces.iter().cycle() {
                let (piece, behind) = rest.split_at(rest.len().min(*len));
                decoder.push(piece);
                rest = behind;
                if kind.is_none() {
                    kind = decoder.kind().unwrap();
                }
                while let Some(body) = decoder.frame().unwrap() {
                    out.push(body.to_vec());
                }
                if rest.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(kind, Some(StreamKind::Stream));
            prop_assert_eq!(out, bodies);
            prop_assert_eq!(decoder.end(), Ok(()));
        }

        #[test]
        fn random_bytes_never_panic(
            pieces in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..10),
        ) {
            let mut decoder = Decoder::new(16);
            for piece in pieces {
                decoder.push(&piece);
                while let Ok(Some(body)) = decoder.frame() {
                    prop_assert!(body.len() <= 16);
                }
            }
        }
    }

    #[test]
    fn truncated_frame_is_rejected() {
        let bytes = encode(&[b"hello".to_vec()]);
        for len in 2..bytes.len() {
            let mut decoder = Decoder::new(100);
            decoder.push(&bytes[..len]);
            assert_eq!(decoder.kind(), Ok(Some(StreamKind::Stream)));
            assert_eq!(decoder.frame(), Ok(None));
            assert_eq!(decoder.end(), Err(FrameError::Truncated));
        }
    }

    #[test]
    fn oversized_frame_is_rejected_early() {
        let mut decoder = Decoder::new(9);
        decoder.push(&10u32.to_be_bytes());
        let refused = FrameError::Oversized { len: 10, limit: 9 };
        assert_eq!(decoder.frame(), Err(refused));
    }

    #[test]
    fn unknown_kind_is_rejected() {
        for byte in (0..=255).filter(|byte| ![1, 2].contains(byte)) {
            let mut decoder = Decoder::new(9);
            decoder.push(&[byte]);
            assert_eq!(decoder.kind(), Err(FrameError::UnknownKind(byte)));
        }
    }
}
