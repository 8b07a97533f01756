//! Netlink messages (RFC 3549 section 2.3.2; linux/netlink.h).

use std::{fmt, io};

use netlink_packet_core::{NLM_F_ACK_TLVS, NLM_F_CAPPED, NLM_F_DUMP_INTR, NLM_F_REQUEST};
use zeroize::Zeroizing;

use super::NetlinkError;
use super::attr::{Attrs, Malformed};

/// `struct nlmsghdr`: its size, and the offsets of its fields after the length.
const HEADER_LEN: usize = 16;
const KIND: usize = 4;
const FLAGS: usize = 6;
const SEQUENCE: usize = 8;
const PORT: usize = 12;
/// Size of the error number that begins an acknowledgement and the end of a dump.
const CODE_LEN: usize = 4;
/// `NLMSG_ERROR`, also an acknowledgement (error 0).
const TYPE_ERROR: u16 = 2;
/// `NLMSG_DONE`: end of a dump.
const TYPE_DONE: u16 = 3;
/// Lower types belong to netlink itself (`NLMSG_MIN_TYPE`).
const TYPE_MIN: u16 = 16;
/// `NLMSGERR_ATTR_MSG`.
const ERROR_ATTR_MSG: u16 = 1;
/// `NLMSGERR_ATTR_OFFS`.
const ERROR_ATTR_OFFS: u16 = 2;

/// An encoded request without its sequence number. It is erased after use, because it may contain a key.
pub struct Request(Zeroizing<Vec<u8>>);

impl Request {
    /// Encodes a request. `flags` are those besides `NLM_F_REQUEST`.
    pub fn new(kind: u16, flags: u16, payload: &[u8]) -> Self {
        // A growing vector would leave copies behind.
        let mut bytes = Zeroizing::new(Vec::with_capacity(HEADER_LEN + payload.len() + 3));
        append(&mut bytes, kind, flags, 0, &[payload]);
        Self(bytes)
    }

    /// Takes the type and the payload of a message that a library has encoded.
    pub(crate) fn of_message(message: &[u8], flags: u16) -> Self {
        let kind = u16_at(message, KIND).unwrap_or_default();
        Self::new(kind, flags, message.get(HEADER_LEN..).unwrap_or_default())
    }

    pub(super) fn flags(&self) -> u16 {
        u16_at(&self.0, FLAGS).unwrap_or_default()
    }

    /// Returns its bytes with this sequence number.
    pub(crate) fn numbered(&mut self, sequence: u32) -> &[u8] {
        self.0[SEQUENCE..PORT].copy_from_slice(&sequence.to_ne_bytes());
        &self.0
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "request of {} bytes", self.0.len())
    }
}

/// Appends a request, whose payload consists of these parts, to a datagram.
pub(crate) fn append(
    datagram: &mut Vec<u8>,
    kind: u16,
    flags: u16,
    sequence: u32,
    parts: &[&[u8]],
) {
    let length = HEADER_LEN + parts.iter().map(|part| part.len()).sum::<usize>();
    // No socket accepts a datagram of 4 GiB.
    datagram.extend(u32::try_from(length).unwrap_or(u32::MAX).to_ne_bytes());
    datagram.extend(kind.to_ne_bytes());
    datagram.extend((NLM_F_REQUEST | flags).to_ne_bytes());
    datagram.extend(sequence.to_ne_bytes());
    // The kernel identifies the sender by its socket.
    datagram.extend([0; 4]);
    for part in parts {
        datagram.extend_from_slice(part);
    }
    datagram.resize(datagram.len().next_multiple_of(4), 0);
}

/// A message from the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    /// Sequence number of the corresponding request.
    pub sequence: u32,
    /// The port of the socket whose request has caused it.
    pub port: u32,
    /// Whether objects changed during the dump.
    pub is_interrupted: bool,
    /// Content of the message.
    pub body: MessageBody<'a>,
}

/// Content of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageBody<'a> {
    /// The request succeeded.
    Ack,
    /// The request or its dump failed.
    Refused(NetlinkRefusal),
    /// A dump is complete.
    Done,
    /// A link, a rule, a socket or any other object.
    Object(Object<'a>),
    /// Irrelevant (`NLMSG_NOOP`, ..).
    Other,
}

/// A message that describes an object of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object<'a> {
    /// Type of the message.
    pub kind: u16,
    /// The message with its header, as libraries parse it.
    pub(crate) message: &'a [u8],
}

impl<'a> Object<'a> {
    /// Returns the bytes after the header.
    pub fn payload(self) -> &'a [u8] {
        &self.message[HEADER_LEN..]
    }

    /// Returns the bytes after a family's own header of this length.
    pub(crate) fn after(self, length: usize) -> Result<&'a [u8], Malformed> {
        self.payload().get(length..).ok_or(Malformed)
    }
}

/// Details of a request that the kernel rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetlinkRefusal {
    /// Positive error number.
    pub errno: i32,
    /// The kernel's error message, if it sent one (extended acknowledgement).
    pub text: Option<String>,
    /// Offset in bytes of the invalid attribute within the request.
    pub offset: Option<u32>,
}

impl fmt::Display for NetlinkRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(text) = &self.text {
            write!(f, "{text}: ")?;
        }
        write!(f, "{}", io::Error::from_raw_os_error(self.errno))
    }
}

impl From<Malformed> for NetlinkError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

/// Iterates over the messages of one datagram; ends after the first malformed one.
#[derive(Clone, Debug)]
pub struct Messages<'a> {
    rest: &'a [u8],
}

impl<'a> Messages<'a> {
    /// Reads the messages of a datagram.
    pub const fn new(datagram: &'a [u8]) -> Self {
        Self { rest: datagram }
    }

    fn split(&mut self) -> Result<Message<'a>, Malformed> {
        let length = u32_at(self.rest, 0)? as usize;
        let bytes = self.rest.get(..length).ok_or(Malformed)?;
        let message = Message {
            sequence: u32_at(bytes, SEQUENCE)?,
            port: u32_at(bytes, PORT)?,
            is_interrupted: u16_at(bytes, FLAGS)? & NLM_F_DUMP_INTR != 0,
            body: body(bytes)?,
        };
        self.rest = self
            .rest
            .get(length.next_multiple_of(4)..)
            .unwrap_or_default();
        Ok(message)
    }
}

impl<'a> Iterator for Messages<'a> {
    type Item = Result<Message<'a>, NetlinkError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let message = self.split();
        if message.is_err() {
            self.rest = &[];
        }
        Some(message.map_err(NetlinkError::from))
    }
}

fn body(message: &[u8]) -> Result<MessageBody<'_>, Malformed> {
    let kind = u16_at(message, KIND)?;
    let flags = u16_at(message, FLAGS)?;
    let payload = message.get(HEADER_LEN..).ok_or(Malformed)?;
    Ok(match kind {
        // The rejected request follows the error number, or only its header (`struct nlmsgerr`).
        TYPE_ERROR => {
            let repeated = if flags & NLM_F_CAPPED == 0 {
                u32_at(payload, CODE_LEN)? as usize
            } else {
                HEADER_LEN
            };
            refusal(flags, payload, repeated)?.map_or(MessageBody::Ack, MessageBody::Refused)
        }
        // A kernel that lacks a module accepts the request, and ends the dump with an error.
        TYPE_DONE => refusal(flags, payload, 0)?.map_or(MessageBody::Done, MessageBody::Refused),
        ..TYPE_MIN => MessageBody::Other,
        _ => MessageBody::Object(Object { kind, message }),
    })
}

/// Decodes a negated error number, and the attributes that follow `repeated` further bytes. `None` means success.
fn refusal(
    flags: u16,
    payload: &[u8],
    repeated: usize,
) -> Result<Option<NetlinkRefusal>, Malformed> {
    let code = u32_at(payload, 0)?.cast_signed();
    if code >= 0 {
        return Ok(None);
    }
    let mut refusal = NetlinkRefusal {
        errno: code.saturating_neg(),
        text: None,
        offset: None,
    };
    if flags & NLM_F_ACK_TLVS != 0 {
        let start = (CODE_LEN + repeated).next_multiple_of(4);
        for attr in Attrs::new(payload.get(start..).ok_or(Malformed)?) {
            let attr = attr?;
            match attr.kind {
                ERROR_ATTR_MSG => refusal.text = Some(attr.string()),
                ERROR_ATTR_OFFS => refusal.offset = Some(u32_at(attr.value, 0)?),
                _ => {}
            }
        }
    }
    Ok(Some(refusal))
}

fn u32_at(bytes: &[u8], at: usize) -> Result<u32, Malformed> {
    let field = bytes
        .get(at..)
        .and_then(<[u8]>::first_chunk)
        .ok_or(Malformed)?;
    Ok(u32::from_ne_bytes(*field))
}

fn u16_at(bytes: &[u8], at: usize) -> Result<u16, Malformed> {
    let field = bytes
        .get(at..)
        .and_then(<[u8]>::first_chunk)
        .ok_or(Malformed)?;
    Ok(u16::from_ne_bytes(*field))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn message(kind: u16, flags: u16, payload: &[u8]) -> Vec<u8> {
        let len = u32::try_from(HEADER_LEN + payload.len()).unwrap();
        let mut bytes = len.to_ne_bytes().to_vec();
        bytes.extend(kind.to_ne_bytes());
        bytes.extend(flags.to_ne_bytes());
        bytes.extend(7u32.to_ne_bytes());
        bytes.extend([0; 4]);
        bytes.extend(payload);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
        bytes
    }

    fn bodies(datagram: &[u8]) -> Vec<Result<MessageBody<'_>, NetlinkError>> {
        Messages::new(datagram).map(|m| m.map(|m| m.body)).collect()
    }

    #[test]
    fn errors_and_acks_are_distinguished() {
        let mut refused = (-17i32).to_ne_bytes().to_vec();
        refused.extend([0; HEADER_LEN]);
        refused.extend([8, 0, 2, 0]);
        refused.extend(36u32.to_ne_bytes());
        let mut datagram = message(TYPE_ERROR, NLM_F_CAPPED | NLM_F_ACK_TLVS, &refused);
        datagram.extend(message(TYPE_ERROR, NLM_F_CAPPED, &[0; 20]));
        let refusal = NetlinkRefusal {
            errno: 17,
            text: None,
            offset: Some(36),
        };
        assert_eq!(
            bodies(&datagram),
            [Ok(MessageBody::Refused(refusal)), Ok(MessageBody::Ack)]
        );
    }

    #[test]
    fn attributes_follow_netfilter_header() {
        let datagram = message(0x0a00, 0, &[1, 0, 0, 0, 9, 9]);
        let [Ok(MessageBody::Object(object))] = bodies(&datagram)[..] else {
            panic!("no object");
        };
        assert_eq!((object.kind, object.after(4)), (0x0a00, Ok(&[9, 9][..])));
    }

    #[test]
    fn excessive_length_is_malformed() {
        let mut datagram = message(TYPE_DONE, 0, &[0; 4]);
        datagram[0] = 200;
        assert_eq!(bodies(&datagram), [Err(NetlinkError::Malformed)]);
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Messages::new(&bytes).count() <= bytes.len() / HEADER_LEN + 1);
        }

        #[test]
        fn random_payloads_never_panic(
            kind in 0u16..20,
            flags in any::<u16>(),
            payload in prop::collection::vec(any::<u8>(), 0..100),
        ) {
            let datagram = message(kind, flags, &payload);
            prop_assert!(Messages::new(&datagram).count() >= 1);
        }
    }
}
