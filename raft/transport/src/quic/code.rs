//! Application error codes (RFC 9000 section 20.2): reasons for closing a connection or resetting a stream.
//! They are part of the wire format.

use quinn::VarInt;

/// The agent shuts down, or the stream is no longer needed. QUIC libraries send 0 by default.
pub(super) const CLOSING: VarInt = VarInt::from_u32(0);
/// Invalid frame.
pub(super) const BAD_FRAME: VarInt = VarInt::from_u32(1);
/// A limit was reached; the request was not processed.
pub(super) const OVERLOADED: VarInt = VarInt::from_u32(2);
/// The caller is not authorised; the request was not processed.
pub(super) const REFUSED: VarInt = VarInt::from_u32(3);
/// The node was disconnected, or an older connection makes room for a new one.
pub(super) const DISCONNECTED: VarInt = VarInt::from_u32(4);
/// A stranger exceeded its time limit.
pub(super) const EXPIRED: VarInt = VarInt::from_u32(5);
/// The caller no longer waits for the answer.
pub(super) const CANCELLED: VarInt = VarInt::from_u32(6);
/// No answer in time, or the answer is too large.
pub(super) const FAILED: VarInt = VarInt::from_u32(7);
/// No session with this member is requested, yet or any more.
pub(super) const NOT_WANTED: VarInt = VarInt::from_u32(8);
/// Another session with the same member takes precedence.
pub(super) const SUPERSEDED: VarInt = VarInt::from_u32(9);
/// A new session with new secrets follows.
pub(super) const RENEWED: VarInt = VarInt::from_u32(10);
