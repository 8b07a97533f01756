//! Compares a backend's sockets with the target ports of its service.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use weft_model::cause::{Advice, Cause};
use weft_model::{Endpoint, Protocol, PublishedPort, Service, TargetPort};
use weft_netns::listeners::ListeningSocket;

use crate::host_ports::port_list;

/// Address of Docker's and weft's DNS sockets in a container.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Listening sockets of a container. Protocols whose sockets are unknown are omitted.
pub(in crate::port_obstacles) type Sockets = BTreeMap<Protocol, Vec<ListeningSocket>>;

/// Why a port refuses clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PortFault {
    Closed,
    Loopback(IpAddr),
    /// On a network without IPv6.
    Ipv6Only,
}

/// Returns an advice for each kind of fault.
pub(super) fn faults(row: &Endpoint, service: &Service, sockets: &Sockets) -> Vec<Advice> {
    let mut found: BTreeMap<PortFault, BTreeSet<(Protocol, u16)>> = BTreeMap::new();
    for port in TargetPort::steady(service.ports.iter().map(PublishedPort::target_port)) {
        let sockets = sockets.get(&port.protocol);
        if let Some(fault) = sockets.and_then(|sockets| fault(row, port.number, sockets)) {
            let ports = found.entry(fault).or_default();
            ports.insert((port.protocol, port.number));
        }
    }
    let backend = format!(
        "container {} of service {}",
        row.display_name(),
        service.name
    );
    let everywhere = "configure its server to listen on all addresses (0.0.0.0)";
    let lines = found.into_iter().filter_map(|(fault, ports)| {
        let ports = port_list(&ports)?;
        let (reason, remedy) = match fault {
            PortFault::Closed => (
                format!("{backend} does not listen on {ports}"),
                "start its server, or publish the port on which the server listens",
            ),
            PortFault::Loopback(address) => (
                format!("{backend} listens on {ports} only at the loopback address {address}, which clients cannot reach"),
                everywhere,
            ),
            PortFault::Ipv6Only => (
                format!("{backend} listens on {ports} only for IPv6, but its network uses IPv4"),
                everywhere,
            ),
        };
        Some(Advice::new(Cause::PublishedPort, reason, remedy))
    });
    lines.collect()
}

fn fault(row: &Endpoint, port: u16, sockets: &[ListeningSocket]) -> Option<PortFault> {
    let mut faults = Vec::new();
    for socket in sockets.iter().filter(|it| it.address.port() == port) {
        let address = socket.address.ip().to_canonical();
        if address == RESOLVER {
            continue;
        }
        if address.is_loopback() {
            faults.push(PortFault::Loopback(address));
        } else if socket.v6_only && row.ipv6.is_none() {
            faults.push(PortFault::Ipv6Only);
        } else {
            return None;
        }
    }
    Some(faults.into_iter().min().unwrap_or(PortFault::Closed))
}

#[cfg(test)]
mod tests {
    use weft_model::samples::{PORT, member, service};

    use super::*;

    /// Returns the faults of a backend for 80/tcp. Sockets whose text ends with `!` accept only IPv6.
    fn found(protocol: Protocol, sockets: &[&str]) -> String {
        let sockets = sockets.iter().map(|text| ListeningSocket {
            address: text.trim_end_matches('!').parse().unwrap(),
            inode: 1,
            v6_only: text.ends_with('!'),
        });
        let mut service = service(1, &[1]);
        service.ports.push(PORT);
        let sockets = [(protocol, sockets.collect())].into();
        let found = faults(&member(2, 1, 1, 1), &service, &sockets);
        found.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn reachable_servers_have_no_fault() {
        for address in ["0.0.0.0:80", "[::]:80", "10.0.1.2:80"] {
            assert_eq!(found(Protocol::Tcp, &["127.0.0.1:80", address]), "");
        }
        // The TCP sockets are unknown.
        assert_eq!(found(Protocol::Udp, &[]), "");
    }

    #[test]
    fn faults_are_told_apart() {
        for (socket, says) in [
            ("0.0.0.0:81", "of service s1 does not listen on port 80/tcp"),
            ("127.0.0.11:80", "does not listen"),
            ("127.0.0.1:80", "loopback address 127.0.0.1,"),
            ("[::ffff:127.0.0.1]:80", "loopback address 127.0.0.1,"),
            ("[::1]:80!", "loopback address ::1,"),
            ("[::]:80!", "only for IPv6"),
        ] {
            let found = found(Protocol::Tcp, &[socket]);
            assert!(found.contains(says), "{socket}: {found}");
        }
    }
}
