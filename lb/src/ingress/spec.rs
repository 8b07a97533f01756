//! Desired state of the ingress table, in kernel terms.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU16;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use weft_netns::IFNAME_MAX;

use super::allowed::allowed_ranges;
use crate::spec::Protocol;

/// Base mark of replies that return through an entry node, without the node's number.
pub const MARK_NODES: u32 = 0x1000;
/// Mark of packets received from the mesh.
pub const MARK_MESH: u32 = 0x0700;
/// Mark of replies to outside clients in a [`shadowed`](IngressSpec::shadowed) subnet.
pub const MARK_OUTSIDE: u32 = 0x0781;
/// Largest node number in a mark. Numbers start at 1.
pub const NODE_MAX: u16 = 0xfff;
/// Maximum number of [`entries`](IngressSpec::entries): one per node number.
pub const ENTRIES_MAX: usize = NODE_MAX as usize;
/// Maximum number of [`peers`](IngressSpec::peers): six addresses per node.
pub const PEERS_MAX: usize = 6 * ENTRIES_MAX;
/// Maximum number of ports in [`snat_ports`](IngressSpec::snat_ports), and in
/// [`allowed`](IngressSpec::allowed).
pub const PORTS_MAX: usize = 65_536;
/// Maximum number of prefixes in [`allowed`](IngressSpec::allowed), for all ranges of ports. The kernel's time
/// grows with the square of their number: this many are loaded in a third of a second and removed in two
/// seconds, eight times as many in 21 and 52 seconds.
pub const PREFIXES_MAX: usize = 8192;
/// Maximum number of [`sources`](IngressSpec::sources).
pub const SOURCES_MAX: usize = 65_536;
/// Maximum number of [`networks`](IngressSpec::networks), and of [`shadowed`](IngressSpec::shadowed) subnets.
pub const DEVICES_MAX: usize = 65_536;

/// A port of a transport protocol.
pub type ProtocolPort = (Protocol, NonZeroU16);

/// Desired state of the ingress table. Ports are published ports, as used by clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressSpec {
    /// The host's device on the ingress network.
    pub mesh_if: String,
    /// Its device for [encrypted ports](super::PathsSpec), which need not exist. All rules for `mesh_if` apply to it.
    pub encrypted_if: Option<String>,
    /// The host's gateway device, which connects the containers' legs.
    pub gateway_if: String,
    /// Whether packets need marks: for published ports, the mesh or [`shadowed`](Self::shadowed) subnets. Otherwise
    /// the table serves egress only, and the host's own packets pass fewer chains.
    pub marks: bool,
    /// Entry nodes: the source MAC of their frames on `mesh_if`, and their number from 1 to [`NODE_MAX`],
    /// from which
    /// [`mark`] derives the packet mark.
    pub entries: BTreeMap<[u8; 6], u16>,
    /// The host's own address on `mesh_if`, used as the source where replies to the client could not return.
    /// `None` if the mesh has no IPv4.
    pub mesh4: Option<Ipv4Addr>,
    /// The host's own IPv6 address on `mesh_if`.
    pub mesh6: Option<Ipv6Addr>,
    /// IPv4 prefix of the containers' legs. `None` if they have no IPv4.
    pub gateway4: Option<Ipv4Net>,
    /// IPv6 prefix of the containers' legs.
    pub gateway6: Option<Ipv6Net>,
    /// Addresses of other nodes' hosts, each with that node's address on the ingress network. A connection
    /// from a host to a container on the same host gets another source address: otherwise the host would
    /// handle the replies locally, and they would not return through this node. Several hosts may have one address.
    pub peers: BTreeSet<PeerAddress>,
    /// That source address, if it differs from `mesh4`.
    pub returning4: Option<Ipv4Addr>,
    /// Likewise for IPv6.
    pub returning6: Option<Ipv6Addr>,
    /// Ports whose backends see a node's address instead of the client's.
    pub snat_ports: BTreeSet<ProtocolPort>,
    /// TCP ports whose [`Handshakes`](super::Handshakes) are counted.
    pub counted_ports: BTreeSet<u16>,
    /// Restricted ports with the prefixes that may connect. An empty set admits no client.
    pub allowed: BTreeMap<ProtocolPort, BTreeSet<IpNet>>,
    /// Like [`snat_ports`](Self::snat_ports), for one destination address each.
    pub snat_at: BTreeSet<(ProtocolPort, IpAddr)>,
    /// Like [`allowed`](Self::allowed), for one destination address each.
    pub allowed_at: BTreeMap<(ProtocolPort, IpAddr), BTreeSet<IpNet>>,
    /// Marks of replies from host addresses with separate routing rules.
    pub sources: BTreeMap<IpAddr, u32>,
    /// The host's devices in container networks. Containers cannot reach these networks through their legs.
    pub networks: BTreeSet<String>,
    /// Subnets that the host routes to the gateway, the mesh and `networks`, and that outside clients may use too.
    pub shadowed: BTreeSet<IpNet>,
}

/// Error in an [`IngressSpec`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IngressSpecError {
    /// Invalid device name.
    #[error("device `{name}` refused: a name has 1 to {IFNAME_MAX} bytes without `/` and spaces")]
    BadInterface {
        /// The name.
        name: String,
    },
    /// The mesh and the gateway use the same device.
    #[error("device `{name}` refused for both mesh and gateway: they must be different devices")]
    SameInterface {
        /// Its name.
        name: String,
    },
    /// The node number does not fit into a mark.
    #[error("node number {number} refused: it must be 1 to {NODE_MAX}")]
    BadNode {
        /// The number.
        number: u16,
    },
    /// A host's address and its ingress address belong to different families.
    #[error(
        "ingress address {mesh} refused for host address {host}: both must have the same IP family"
    )]
    MixedFamilies {
        /// The host's address.
        host: IpAddr,
        /// Its ingress address.
        mesh: IpAddr,
    },
    /// Too many entries of one kind.
    #[error("{count} {items} refused: the ingress table supports at most {max}")]
    TooMany {
        /// Kind of entry.
        items: &'static str,
        /// Number of entries.
        count: usize,
        /// Maximum.
        max: usize,
    },
}

/// Returns the mark of replies to connections that entered through a node.
pub const fn mark(node: u16) -> u32 {
    MARK_NODES | node as u32
}

/// An address of another node's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerAddress {
    /// That address.
    pub host: IpAddr,
    /// The node's address on the ingress network.
    pub mesh: IpAddr,
}

impl IngressSpec {
    /// Returns the devices that lead to other nodes.
    pub(super) fn meshes(&self) -> impl Iterator<Item = &String> {
        [&self.mesh_if].into_iter().chain(&self.encrypted_if)
    }

    /// Returns those devices and the gateway's.
    pub(super) fn devices(&self) -> impl Iterator<Item = &String> {
        self.meshes().chain([&self.gateway_if])
    }

    /// Checks that a table can have this content.
    ///
    /// # Errors
    /// [`IngressSpecError`] for the first invalid value.
    pub fn check(&self) -> Result<(), IngressSpecError> {
        for name in self.devices().chain(&self.networks) {
            check_interface(name)?;
        }
        if self.mesh_if == self.gateway_if {
            let name = self.mesh_if.clone();
            return Err(IngressSpecError::SameInterface { name });
        }
        let mut numbers = self.entries.values().copied();
        if let Some(number) = numbers.find(|number| !(1..=NODE_MAX).contains(number)) {
            return Err(IngressSpecError::BadNode { number });
        }
        let mixed = |peer: &&PeerAddress| peer.host.is_ipv4() != peer.mesh.is_ipv4();
        if let Some(&PeerAddress { host, mesh }) = self.peers.iter().find(mixed) {
            return Err(IngressSpecError::MixedFamilies { host, mesh });
        }
        let prefixes = allowed_ranges(self)
            .iter()
            .map(|range| range.prefixes.len())
            .sum();
        for (items, count, max) in [
            ("entry nodes", self.entries.len(), ENTRIES_MAX),
            ("node addresses", self.peers.len(), PEERS_MAX),
            (
                "ports with source rewriting",
                self.snat_ports.len() + self.snat_at.len(),
                PORTS_MAX,
            ),
            (
                "ports with client restrictions",
                self.allowed.len() + self.allowed_at.len(),
                PORTS_MAX,
            ),
            ("allowed prefixes", prefixes, PREFIXES_MAX),
            ("own addresses", self.sources.len(), SOURCES_MAX),
            ("network devices", self.networks.len(), DEVICES_MAX),
            ("subnets", self.shadowed.len(), DEVICES_MAX),
        ] {
            if count > max {
                return Err(IngressSpecError::TooMany { items, count, max });
            }
        }
        Ok(())
    }
}

/// Checks a device name like the kernel (`dev_valid_name`).
fn check_interface(name: &str) -> Result<(), IngressSpecError> {
    let bad = |c: char| c.is_whitespace() || c == '/' || c == '\0';
    if name.is_empty() || name.len() > IFNAME_MAX || name.contains(bad) {
        let name = name.to_owned();
        return Err(IngressSpecError::BadInterface { name });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_contains_the_node() {
        assert_eq!(mark(2), 0x1002);
    }

    fn spec() -> IngressSpec {
        IngressSpec {
            mesh_if: "wf-ingress".into(),
            gateway_if: "weft-gw".into(),
            entries: [([2; 6], 1), ([3; 6], NODE_MAX)].into(),
            ..IngressSpec::default()
        }
    }

    #[test]
    fn marks_avoid_bits_of_other_programs() {
        assert_eq!((mark(1), mark(NODE_MAX)), (0x1001, 0x1fff));
    }

    #[test]
    fn invalid_spec_is_rejected() {
        assert_eq!(spec().check(), Ok(()));
        let refused = |change: fn(&mut IngressSpec)| {
            let mut spec = spec();
            change(&mut spec);
            spec.check().unwrap_err().to_string()
        };
        let message = refused(|spec| spec.mesh_if = "a/b".into());
        assert!(message.starts_with("device `a/b` refused"), "{message}");
        assert!(refused(|spec| spec.gateway_if = "x".repeat(16)).contains("1 to 15 bytes"));
        assert!(
            refused(|spec| spec.gateway_if = spec.mesh_if.clone())
                .contains("must be different devices")
        );
        for number in [0, NODE_MAX + 1] {
            let mut spec = spec();
            spec.entries.insert([4; 6], number);
            assert_eq!(spec.check(), Err(IngressSpecError::BadNode { number }));
        }
        let message = refused(|spec| {
            let mesh = "fd00::1".parse().unwrap();
            let host = "192.0.2.1".parse().unwrap();
            spec.peers.insert(PeerAddress { host, mesh });
        });
        assert!(
            message.contains("both must have the same IP family"),
            "{message}"
        );
        let message = refused(|spec| {
            let port = (Protocol::Tcp, NonZeroU16::MIN);
            let prefixes = (0..=PREFIXES_MAX).map(|i| {
                let address = Ipv4Addr::from_bits(u32::try_from(i).unwrap());
                IpNet::from(IpAddr::from(address))
            });
            spec.allowed.insert(port, prefixes.collect());
        });
        assert_eq!(
            message,
            "8193 allowed prefixes refused: the ingress table supports at most 8192"
        );
    }
}
