use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::frame::FrameError;

/// Declares each counter once, for the atomics and for the snapshot.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {
        /// Transport statistics since the socket was bound.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub struct TransportCounters {
            $($(#[$doc])* pub $name: u64,)+
            /// Open incoming connections.
            pub inbound_open: u64,
            /// Open outgoing connections.
            pub outbound_open: u64,
        }

        /// The live counters.
        #[derive(Debug, Default)]
        pub(super) struct Counters {
            $(pub(super) $name: AtomicCounter,)+
        }

        impl Counters {
            pub(super) fn read(&self) -> TransportCounters {
                TransportCounters {
                    $($name: self.$name.get(),)+
                    ..TransportCounters::default()
                }
            }
        }
    };
}

counters! {
    /// Incoming connections with a successful handshake.
    accepted,
    /// Outgoing connections.
    dialled,
    /// Failed dials, for any reason.
    dials_failed,
    /// Handshakes in which this side rejected a certificate or the protocol.
    refused_tls,
    /// Incoming handshakes that failed for another reason.
    handshakes_failed,
    /// Connections closed because of a truncated frame.
    closed_truncated,
    /// Connections closed because of a frame over the limit.
    closed_oversized,
    /// Connections closed because of a stream of unknown kind.
    closed_unknown_kind,
    /// Streams that strangers tried to open.
    refused_streams,
    /// Handshakes, connections, calls and streams rejected at a limit.
    overload,
    /// Retry packets sent for address validation.
    retries,
    /// Incoming calls that were answered.
    calls_served,
    /// Incoming long-lived streams.
    streams_served,
    /// Incoming calls that timed out while receiving the request, computing the answer or sending it.
    calls_timed_out,
    /// Outgoing calls.
    calls_made,
    /// Datagrams dropped because they are not QUIC.
    not_quic,
    /// Datagrams received.
    datagrams_received,
    /// UDP payload received.
    bytes_received,
    /// UDP payload sent.
    bytes_sent,
    /// Payload of the QUIC packets that were forwarded for other pairs.
    bytes_relayed,
}

#[derive(Debug, Default)]
pub(super) struct AtomicCounter(AtomicU64);

impl AtomicCounter {
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(super) fn one(&self) {
        self.add(1);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Counters {
    /// Counts the reason for which a connection is closed.
    pub(super) fn bad_frame(&self, error: FrameError) {
        match error {
            FrameError::Truncated => self.closed_truncated.one(),
            FrameError::Oversized { .. } => self.closed_oversized.one(),
            FrameError::UnknownKind(_) => self.closed_unknown_kind.one(),
        }
    }
}
