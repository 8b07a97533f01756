//! Finds the direction in which a tunnel loses packets: this node and the other one send test packets, and
//! each one reports whether they arrive.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep};
use weft_base::mutex;
use weft_model::NodeId;
use weft_model::topic::Topic;
use weft_overlay::reach;
use weft_raft::control::ControlPlane;

use crate::call::call;

/// Time limit for the other node's answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Age up to which a received test packet counts; a test takes less.
const RECENT: Duration = Duration::from_secs(5);
/// Time limit for the other node's test packets after its answer.
const ARRIVAL: Duration = Duration::from_millis(300);
const POLL: Duration = Duration::from_millis(20);

/// When test packets of other nodes last arrived, by VTEP address. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Arrivals(Arc<Mutex<BTreeMap<IpAddr, Instant>>>);

/// Result for each direction; `None` if unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Directions {
    /// Whether packets of this node reach the other one.
    pub(super) arrives: Option<bool>,
    /// Whether packets of the other node reach this one.
    pub(super) returns: Option<bool>,
}

impl Arrivals {
    /// Records the next test packet. Waits forever without a socket.
    pub(super) async fn listen(&self, socket: Option<&UdpSocket>) -> io::Result<()> {
        let Some(socket) = socket else {
            return std::future::pending().await;
        };
        let from = reach::hear(socket).await?;
        self.lock().insert(from, Instant::now());
        Ok(())
    }

    /// Forgets all hosts except these, which bounds the memory.
    pub(super) fn retain(&self, peers: impl Fn(&IpAddr) -> bool) {
        self.lock().retain(|peer, _| peers(peer));
    }

    /// Returns whether a test packet of this host has arrived recently.
    pub(super) fn has_recent(&self, peer: IpAddr, now: Instant) -> bool {
        let arrivals = self.lock();
        let at = arrivals.get(&peer);
        at.is_some_and(|at| now.duration_since(*at) <= RECENT)
    }

    fn has_since(&self, peer: IpAddr, since: Instant) -> bool {
        self.lock().get(&peer).is_some_and(|at| *at >= since)
    }

    /// Tests both directions of the tunnel to a node, right after this node has sent test packets.
    pub(super) async fn test(
        &self,
        control: &ControlPlane,
        (node, peer): (NodeId, IpAddr),
    ) -> Directions {
        let started = Instant::now();
        let limit = control.timing().scaled(CALL_TIMEOUT);
        let answer = call(control, node, Topic::TestTunnel, &(), limit).await;
        let arrives: Option<bool> = answer.unwrap_or(None);
        if arrives.is_none() {
            return Directions::default();
        }
        let deadline = Instant::now() + ARRIVAL;
        while !self.has_since(peer, started) && Instant::now() < deadline {
            sleep(POLL).await;
        }
        Directions {
            arrives,
            returns: Some(self.has_since(peer, started)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<IpAddr, Instant>> {
        // Every change leaves the state consistent, so a poisoned lock is usable.
        mutex::lock(&self.0)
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
        arrivals.lock().insert(peer, now);
        assert!(arrivals.has_recent(peer, now + RECENT));
        assert!(!arrivals.has_recent(peer, now + 2 * RECENT));
        arrivals.retain(|_| false);
        assert!(!arrivals.has_recent(peer, now));
    }
}
