//! Tells whether a backend of this node still has clients. Connection tracking in its own namespace sees all of them,
//! wherever they are and however they have found it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use weft_model::{Endpoint, EndpointIndex};
use weft_netns::listeners::IPPROTO_UDP;
use weft_overlay::NetnsRef;

use super::flows::each_begun_by_others;
use super::namespace::open;

/// `IPPROTO_ICMP`, `IPPROTO_ICMPV6`. Pings need no draining.
const ICMP: [u8; 2] = [1, 58];
/// Seconds without a datagram after which a UDP flow counts as ended. The kernel tracks it for much longer.
const SILENCE_S: u32 = 3;

/// A backend in its container.
#[derive(Clone, Debug)]
pub struct BackendContainer {
    netns: BTreeSet<NetnsRef>,
    /// Addresses of all endpoints of the container.
    own: BTreeSet<IpAddr>,
    /// Those of the backend.
    addresses: BTreeSet<IpAddr>,
}

/// The flows from a backend's clients.
#[derive(Debug, Default)]
pub struct Clients {
    /// Open connections.
    connections: usize,
    /// The seconds until each UDP flow expires, by its source and destination. Each datagram renews them.
    datagrams: BTreeMap<[SocketAddr; 2], u32>,
}

impl BackendContainer {
    /// Returns the container of a backend on this node.
    pub fn of(index: &EndpointIndex, row: &Endpoint) -> Self {
        let rows = || {
            index
                .endpoints_on(row.node)
                .filter(|other| other.attachment.is_same(&row.attachment))
        };
        Self {
            netns: rows()
                .map(|other| weft_translate::netns(&other.attachment))
                .collect(),
            own: rows().flat_map(|other| other.addresses()).collect(),
            addresses: row.addresses().collect(),
        }
    }

    /// Reads the backend's flows. Blocks.
    pub fn clients(&self) -> Result<Clients, String> {
        let mut clients = Clients::default();
        let read = open(&self.netns).and_then(|netns| {
            each_begun_by_others(
                &netns,
                |address| self.own.contains(&address),
                |flow| {
                    let to = flow.original.destination;
                    // A flow to any other address, as through a published port, may belong to any backend of the container.
                    let is_its =
                        self.addresses.contains(&to.address) || !self.own.contains(&to.address);
                    if is_its && flow.original.protocol == IPPROTO_UDP {
                        clients
                            .datagrams
                            .insert([flow.original.source.into(), to.into()], flow.left_s);
                    } else if is_its && !ICMP.contains(&flow.original.protocol) {
                        clients.connections += 1;
                    }
                },
            )
        });
        read.map(|()| clients)
            .map_err(|unopened| unopened.to_string())
    }
}

impl Clients {
    /// Takes a later reading. Returns whether all connections have ended, and all UDP flows have fallen silent.
    pub fn have_left(&mut self, mut now: Self) -> bool {
        let mut have_left = now.connections == 0;
        for (flow, left_s) in &mut now.datagrams {
            let most = self
                .datagrams
                .get(flow)
                .map_or(*left_s, |before| *before.max(left_s));
            have_left &= most - *left_s >= SILENCE_S;
            *left_s = most;
        }
        *self = now;
        have_left
    }

    /// Whether any UDP flow is tracked. Even a silent one may continue.
    pub fn have_datagrams(&self) -> bool {
        !self.datagrams.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn udp_flow_ends_with_its_silence() {
        let flow = ["10.0.1.2:999", "10.0.1.3:53"].map(|end| end.parse().unwrap());
        let mut clients = Clients::default();
        // The flow is renewed once, and gets a longer timeout once.
        let readings = [29, 27, 29, 119, 117, 116].map(|left_s| {
            clients.have_left(Clients {
                connections: 0,
                datagrams: [(flow, left_s)].into(),
            })
        });
        assert_eq!(readings, [false, false, false, false, false, true]);
        assert!(clients.have_datagrams());
        let connected = Clients {
            connections: 1,
            ..Clients::default()
        };
        assert!(!clients.have_left(connected));
        assert!(clients.have_left(Clients::default()));
    }
}
