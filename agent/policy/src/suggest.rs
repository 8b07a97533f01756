//! Derives the smallest allow lists that permit recorded flows.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::types::{Denial, Flow, FlowPeer, PeerKind, Protocol};

use crate::Direction;

/// Addresses with one port that a list names. Beyond this, it permits `outside`.
const ADDRESSES_MAX: usize = 8;

type Ports = BTreeSet<(Protocol, u16)>;

/// The peers of each service and container, by [`Direction`].
#[derive(Debug, Default)]
pub struct Suggestions {
    peers: BTreeMap<FlowPeer, [BTreeMap<FlowPeer, Ports>; 2]>,
}

/// The allow lists of one service or container.
#[derive(Debug, PartialEq, Eq)]
pub struct Suggestion {
    /// Its name.
    pub name: String,
    /// Its selector.
    pub selector: String,
    /// Entries of `allow-from`.
    pub allow_from: Vec<String>,
    /// Entries of `allow-to`.
    pub allow_to: Vec<String>,
}

impl Suggestions {
    /// Adds a service, even if it has no flow. Its published ports stay open.
    pub fn add_service(&mut self, name: &str, published: impl Iterator<Item = (Protocol, u16)>) {
        let peer = |kind, name: &str| FlowPeer {
            kind,
            name: name.to_owned(),
        };
        let (own, outside) = (
            peer(PeerKind::Service, name),
            peer(PeerKind::Outside, "outside"),
        );
        self.peers.entry(own.clone()).or_default();
        published.for_each(|port| self.add(&outside, &own, port));
    }

    /// Adds the flows that a server has answered, and datagrams that no policy has denied.
    pub fn add_flows(&mut self, flows: &[Flow], denials: &[Denial]) {
        for flow in flows.iter().filter(|flow| flow.port > 0) {
            let is_denied = |it: &Denial| {
                !it.audited && (&it.from, &it.to, it.port) == (&flow.from, &flow.to, flow.port)
            };
            let has_worked = match flow.protocol {
                // A connection that is older than the recording has no attempt.
                Protocol::Tcp if flow.connections > 0 => {
                    flow.connections > flow.unanswered + flow.refused
                }
                Protocol::Tcp => flow.returned_bytes > 0,
                Protocol::Udp => flow.returned_bytes > 0 || !denials.iter().any(is_denied),
            };
            if has_worked {
                self.add(&flow.from, &flow.to, (flow.protocol, flow.port));
            }
        }
    }

    fn add(&mut self, client: &FlowPeer, server: &FlowPeer, port: (Protocol, u16)) {
        for (own, direction, other) in [
            (server, Direction::From, client),
            (client, Direction::To, server),
        ] {
            if matches!(own.kind, PeerKind::Service | PeerKind::Container) {
                let lists = self.peers.entry(own.clone()).or_default();
                lists[direction as usize]
                    .entry(other.clone())
                    .or_default()
                    .insert(port);
            }
        }
    }

    /// Returns the lists. `short` converts the name of a service in them.
    pub fn finish(&self, short: impl Fn(&str) -> String) -> Vec<Suggestion> {
        let suggestion = |(own, lists): (&FlowPeer, &[BTreeMap<FlowPeer, Ports>; 2])| {
            let [allow_from, allow_to] = lists.each_ref().map(|peers| entries(peers, &short));
            Suggestion {
                name: own.name.clone(),
                selector: peer_text(own, &str::to_owned),
                allow_from,
                allow_to,
            }
        };
        self.peers.iter().map(suggestion).collect()
    }
}

fn peer_text(peer: &FlowPeer, short: &dyn Fn(&str) -> String) -> String {
    match peer.kind {
        PeerKind::Service => format!("service={}", short(&peer.name)),
        PeerKind::Container => format!("name={}", peer.name),
        PeerKind::Node => "hosts".to_owned(),
        PeerKind::Outside | PeerKind::Address => peer.name.clone(),
    }
}

fn entries(peers: &BTreeMap<FlowPeer, Ports>, short: &dyn Fn(&str) -> String) -> Vec<String> {
    let addresses = || {
        peers
            .iter()
            .filter(|(peer, _)| peer.kind == PeerKind::Address)
    };
    let is_common = |port| {
        addresses()
            .filter(|(_, ports)| ports.contains(port))
            .nth(ADDRESSES_MAX)
            .is_some()
    };
    let mut merged: BTreeMap<String, Ports> = BTreeMap::new();
    for (peer, ports) in peers {
        for port in ports {
            let text = if peer.kind == PeerKind::Address && is_common(port) {
                "outside".to_owned()
            } else {
                peer_text(peer, short)
            };
            merged.entry(text).or_default().insert(*port);
        }
    }
    if merged.is_empty() {
        return vec!["none".to_owned()];
    }
    let mut entries = Vec::new();
    for (peer, ports) in &merged {
        // An entry has a limited length.
        entries.extend(
            ranges(ports)
                .chunks(16)
                .map(|ports| format!("{peer},{}", ports.join(","))),
        );
    }
    entries
}

/// Joins consecutive ports.
fn ranges(ports: &Ports) -> Vec<String> {
    let ports = Vec::from_iter(ports);
    let runs = ports.chunk_by(|a, b| a.0 == b.0 && b.1 - a.1 == 1);
    let text = |run: &[&(Protocol, u16)]| {
        let (&(protocol, first), last) = (run[0], run[run.len() - 1].1);
        let range = if first == last {
            String::new()
        } else {
            format!("-{last}")
        };
        let protocol = if protocol == Protocol::Udp {
            "/udp"
        } else {
            ""
        };
        format!("port={first}{range}{protocol}")
    };
    runs.map(text).collect()
}
