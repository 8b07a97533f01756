//! Finds the direction in which a tunnel loses packets: this node and the other one send test packets, and
//! each one reports whether they arrive.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep};
use weft_base::mutex::lock;
use weft_model::NodeId;
use weft_model::topic::Topic;
use weft_overlay::reach::{self, TunnelTest};
use weft_raft::control::{ControlPlane, NodeCallError};

use super::Tunnel;
use crate::call::call;

/// Time limit for the other node's answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Age up to which a received test packet counts; a test takes less.
const RECENT: Duration = Duration::from_secs(3);
/// Time limit for the other node's test packets after its answer.
const ARRIVAL: Duration = Duration::from_millis(300);
const POLL: Duration = Duration::from_millis(20);

/// When test packets of other nodes last arrived, by the addresses of their devices.
#[derive(Debug, Default)]
pub(super) struct Arrivals(Mutex<BTreeMap<IpAddr, Instant>>);

/// Response to [`Topic::TestPath`]: whether the caller's packets arrive, and for how long the device has answered it.
pub(crate) type PathAnswer = Option<(bool, Duration)>;

/// Result of a test with the other node's agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerAnswer {
    /// The agent does not respond.
    Silent,
    /// It has no device for this node.
    Unready,
    Testing {
        /// Whether packets of this node reach the other one.
        arrives: bool,
        /// Whether packets of the other node reach this one.
        returns: bool,
        /// For how long its device has answered this node.
        uptime: Duration,
    },
}

impl Arrivals {
    /// Records the next test packet. Waits forever without a socket.
    pub(super) async fn listen(&self, socket: Option<&UdpSocket>) -> io::Result<()> {
        let Some(socket) = socket else {
            return std::future::pending().await;
        };
        let from = reach::hear(socket).await?;
        lock(&self.0).insert(from, Instant::now());
        Ok(())
    }

    /// Forgets all hosts except these, which bounds the memory.
    pub(super) fn retain(&self, peers: impl Fn(&IpAddr) -> bool) {
        lock(&self.0).retain(|peer, _| peers(peer));
    }

    /// Returns whether a test packet of this host has arrived recently.
    fn has_recent(&self, peer: IpAddr, now: Instant) -> bool {
        let at = lock(&self.0).get(&peer).copied();
        at.is_some_and(|at| now.duration_since(at) <= RECENT)
    }

    /// Waits briefly for a test packet that arrives after `since`. Returns whether one did.
    async fn await_since(&self, peer: IpAddr, since: Instant) -> bool {
        let deadline = Instant::now() + ARRIVAL;
        let has_arrived = || lock(&self.0).get(&peer).is_some_and(|at| *at >= since);
        while !has_arrived() && Instant::now() < deadline {
            sleep(POLL).await;
        }
        has_arrived()
    }
}

impl Tunnel {
    fn send(&self, peer: IpAddr) {
        if let Some(socket) = self.device.socket(TunnelTest::socket) {
            reach::send(&socket, peer);
        }
    }

    /// Sends test packets to a node for its own test.
    pub(super) fn answer(&self, peer: IpAddr) -> PathAnswer {
        let since = self.device.answers_since(peer)?;
        self.send(peer);
        Some((
            self.arrivals.has_recent(peer, Instant::now()),
            since.elapsed(),
        ))
    }

    /// Tests both directions with a node.
    pub(super) async fn ask(
        &self,
        control: &ControlPlane,
        node: NodeId,
        peer: IpAddr,
    ) -> PeerAnswer {
        let limit = control.timing().scaled(CALL_TIMEOUT);
        self.test(
            peer,
            call(control, node, Topic::TestPath, &self.encrypted, limit),
        )
        .await
    }

    async fn test(
        &self,
        peer: IpAddr,
        asking: impl Future<Output = Result<PathAnswer, NodeCallError>>,
    ) -> PeerAnswer {
        let started = Instant::now();
        self.send(peer);
        match asking.await {
            Ok(Some((arrives, uptime))) => PeerAnswer::Testing {
                arrives,
                returns: self.arrivals.await_since(peer, started).await,
                uptime,
            },
            Ok(None) | Err(NodeCallError::Refused(_)) => PeerAnswer::Unready,
            Err(NodeCallError::TimedOut | NodeCallError::Unreachable(_)) => PeerAnswer::Silent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_packets_count() {
        let (arrivals, peer) = (Arrivals::default(), IpAddr::from([192, 0, 2, 2]));
        let now = Instant::now();
        assert!(!arrivals.has_recent(peer, now));
        lock(&arrivals.0).insert(peer, now);
        assert!(arrivals.has_recent(peer, now + RECENT));
        assert!(!arrivals.has_recent(peer, now + 2 * RECENT));
        arrivals.retain(|_| false);
        assert!(!arrivals.has_recent(peer, now));
    }
}
