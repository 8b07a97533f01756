use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use weft_netns::Family;

use super::layout::{self, NODE_MAX};
use super::sources::MarkedRule;
use crate::fast::FastMode;
use crate::names;
use crate::spec::{Mac, NetnsRef};

/// Desired state of this node's gateway. Complete: objects with the gateway's mark that are not listed
/// here are removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewaySpec {
    /// IPv4 network of the gateway, at most a /16; the host has its first address.
    pub subnet4: Ipv4Net,
    /// IPv6 network of the gateway; usually [`SUBNET6`](layout::SUBNET6).
    pub subnet6: Ipv6Net,
    /// MTU of the gateway's links in bytes; at least IPv6's 1280.
    pub mtu: u32,
    /// Containers with a leg, by a key of 1 to 64 characters of a-z, 0-9 and -.
    pub legs: BTreeMap<String, NetnsRef>,
    /// Legs that serve published ports: the containers reply through the leg to whatever arrived there,
    /// regardless of their own routes.
    pub published: BTreeSet<String>,
    /// Legs that provide their container's default routes, with their address families. A container that
    /// already has a default route keeps it; see [`GatewayReport::own_way`](super::GatewayReport).
    pub egress: BTreeMap<String, BTreeSet<Family>>,
    /// Additional container addresses, besides the leg's, on which servers listen for these clients, by
    /// the keys of `legs`.
    pub listening: BTreeMap<String, BTreeSet<IpAddr>>,
    /// Those of `listening` whose interface has the container's default route. Packet rules in the container redirect
    /// datagrams there, and its servers reply from there, so `udp_ports` do not apply to their families.
    pub default_sources: BTreeMap<String, BTreeSet<IpAddr>>,
    /// UDP ports of containers that serve clients through their legs, by the keys of `legs`. A server
    /// that listens on all addresses lets the kernel choose the source address of a reply, and the
    /// kernel looks up the route first. Replies from these ports to clients outside the container's
    /// networks therefore always use its leg, even if the request arrived elsewhere.
    pub udp_ports: BTreeMap<String, BTreeSet<u16>>,
    /// Longest replies in bytes, for those of `published` whose mesh carries less than `mtu`. Path MTU discovery
    /// would lose the first long datagram to each client.
    pub reply_mtu: BTreeMap<String, u32>,
    /// Container addresses that the host reaches through their legs, by the keys of `legs`: those on
    /// networks that include the host but do not connect it to the containers, as with macvlan devices.
    pub access: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The host's addresses that the containers of `access` reach through their legs.
    pub host: BTreeSet<IpAddr>,
    /// Routing rules for replies from the host's own addresses.
    pub source_rules: BTreeSet<MarkedRule>,
    /// Subnets of weft's interfaces on the host, which outside clients may use too. Packets to them follow the
    /// host's other routes if they have the mark [`MARK_OUTSIDE`](layout::MARK_OUTSIDE), or if they come from the
    /// gateway or the mesh without any mark.
    pub shadowed: BTreeSet<IpNet>,
    /// Where eBPF forwards known unicast between the host and the legs; see [`crate::fast`].
    pub fast_path: FastMode,
    /// Mesh to the other nodes; without it, no packets are returned through other nodes.
    pub mesh: Option<MeshSpec>,
    /// Second path to the other nodes, for packets with [`MARK_ENCRYPTED`](layout::MARK_ENCRYPTED).
    pub encrypted_mesh: Option<EncryptedMesh>,
}

/// A mesh beside the plain one, on which the nodes have the same addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedMesh {
    /// Its interface and nodes. Numbers above [`ENCRYPTED_NODE_MAX`](layout::ENCRYPTED_NODE_MAX) get no route.
    pub mesh: MeshSpec,
    /// Subnets of the nodes' addresses, which the main table routes to the plain mesh.
    pub subnets: BTreeSet<IpNet>,
}

/// Network between nodes that forward traffic to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshSpec {
    /// This host's mesh interface, which the gateway does not create.
    pub ifname: String,
    /// Other nodes through which packets enter, by their number from 1 to [`NODE_MAX`]. Packets that
    /// enter through this node have no number.
    pub entries: BTreeMap<u16, MeshEntry>,
}

/// Mesh addresses of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshEntry {
    /// Next hop for returned IPv4 packets.
    pub via4: Option<Ipv4Addr>,
    /// Next hop for returned IPv6 packets.
    pub via6: Option<Ipv6Addr>,
}

/// Addresses of a leg in its container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LegAddresses {
    /// Address in the gateway's IPv4 network.
    pub v4: Ipv4Addr,
    /// Address in the gateway's IPv6 network, with the same host part; `None` on a kernel without IPv6.
    pub v6: Option<Ipv6Addr>,
}

/// Minimum IPv6 MTU (RFC 8200 section 5).
pub(super) const MTU_MIN: u32 = 1280;
const MTU_MAX: u32 = 65_535;
/// Prefix lengths of the gateway's IPv4 network: from more addresses than a node can use, down to four,
/// one for the host and one for a leg.
pub const PREFIXES: RangeInclusive<u8> = 16..=30;
const FIRST: u32 = 1;

impl GatewaySpec {
    /// Returns why this spec is invalid, regardless of the kernel's state.
    pub(super) fn fault(&self) -> Option<String> {
        let (prefix4, prefix6) = (self.subnet4.prefix_len(), self.subnet6.prefix_len());
        if !PREFIXES.contains(&prefix4) {
            return Some(format!(
                "{} cannot be the gateway's subnet; use a prefix length from /{} to /{}",
                self.subnet4,
                PREFIXES.start(),
                PREFIXES.end()
            ));
        }
        if self.subnet6.max_prefix_len() - prefix6 < self.subnet4.max_prefix_len() - prefix4 {
            return Some(format!(
                "{} has fewer addresses than {}; use a /64",
                self.subnet6, self.subnet4
            ));
        }
        if !(MTU_MIN..=MTU_MAX).contains(&self.mtu) {
            let mtu = self.mtu;
            return Some(format!("MTU {mtu} is not between {MTU_MIN} and {MTU_MAX}"));
        }
        self.meshes().find_map(MeshSpec::fault)
    }

    /// Returns the plain mesh, then the encrypted one.
    pub(super) fn meshes(&self) -> impl Iterator<Item = &MeshSpec> {
        self.mesh
            .iter()
            .chain(self.encrypted_mesh.iter().map(|it| &it.mesh))
    }

    /// Returns the legs that are invalid regardless of the kernel's state, each with the reason.
    pub(super) fn leg_faults(&self) -> BTreeMap<&str, String> {
        let mut ports = BTreeSet::new();
        let mut containers = BTreeSet::new();
        let mut faults = BTreeMap::new();
        for (key, netns) in &self.legs {
            let fault = if !names::is_id(key) {
                Some("invalid key; use 1 to 64 characters of a-z, 0-9 and -".to_owned())
            } else if !ports.insert(layout::port(key)) {
                Some(format!(
                    "another gateway interface already has port {}",
                    layout::port(key)
                ))
            } else if !containers.insert(netns) {
                Some(format!("its container already has another {}", layout::LEG))
            } else {
                None
            };
            faults.extend(fault.map(|fault| (key.as_str(), fault)));
        }
        faults
    }

    /// Returns the highest host number: the host and the legs use numbers from 1 to this.
    pub(super) fn hosts(&self) -> u32 {
        let bits = self.subnet4.max_prefix_len() - self.subnet4.prefix_len();
        (1 << bits) - 2
    }

    /// Returns the legs in which `other` differs, or `None` if it differs in anything else.
    pub fn differing_legs(&self, other: &Self) -> Option<BTreeSet<String>> {
        let same = self.subnet4 == other.subnet4
            && self.subnet6 == other.subnet6
            && (self.mtu, self.fast_path) == (other.mtu, other.fast_path)
            && self.access == other.access
            && self.host == other.host
            && self.source_rules == other.source_rules
            && self.shadowed == other.shadowed
            && self.mesh == other.mesh
            && self.encrypted_mesh == other.encrypted_mesh;
        let leg = |spec: &Self, key: &String| {
            let ports = spec
                .udp_ports
                .get(key)
                .filter(|ports| !ports.is_empty())
                .cloned();
            let is = (spec.published.contains(key), spec.egress.get(key).cloned());
            let listening = [&spec.listening, &spec.default_sources].map(|it| it.get(key).cloned());
            let mtu = spec.reply_mtu.get(key).copied();
            (spec.legs.get(key).cloned(), is, ports, listening, mtu)
        };
        let keys: BTreeSet<&String> = self.legs.keys().chain(other.legs.keys()).collect();
        let differing = keys
            .into_iter()
            .filter(|key| leg(self, key) != leg(other, key));
        same.then(|| differing.cloned().collect())
    }

    /// Replaces the legs in `keys` with those of `part`, and returns the legs that changed. Returns `None` without
    /// any change if the gateway's other objects are affected.
    pub fn replace_legs(
        &mut self,
        keys: &BTreeSet<String>,
        part: Self,
    ) -> Option<BTreeSet<String>> {
        let mut before = Self {
            source_rules: self.source_rules.clone(),
            shadowed: self.shadowed.clone(),
            mesh: self.mesh.clone(),
            encrypted_mesh: self.encrypted_mesh.clone(),
            ..self.part(keys)
        };
        if before.access.is_empty() {
            before.host.clear();
        }
        let differing = before.differing_legs(&part)?;
        for key in keys {
            self.legs.remove(key);
            self.published.remove(key);
            self.egress.remove(key);
            self.listening.remove(key);
            self.default_sources.remove(key);
            self.udp_ports.remove(key);
            self.reply_mtu.remove(key);
        }
        self.legs.extend(part.legs);
        self.published.extend(part.published);
        self.egress.extend(part.egress);
        self.listening.extend(part.listening);
        self.default_sources.extend(part.default_sources);
        self.udp_ports.extend(part.udp_ports);
        self.reply_mtu.extend(part.reply_mtu);
        Some(differing)
    }

    /// Returns a spec reduced to some legs. It cannot verify that all legs belong to different
    /// containers.
    pub(super) fn part(&self, keys: &BTreeSet<String>) -> Self {
        fn select<T: Clone>(
            all: &BTreeMap<String, T>,
            keys: &BTreeSet<String>,
        ) -> BTreeMap<String, T> {
            let entry = |key: &String| Some((key.clone(), all.get(key)?.clone()));
            keys.iter().filter_map(entry).collect()
        }
        Self {
            legs: select(&self.legs, keys),
            published: &self.published & keys,
            egress: select(&self.egress, keys),
            listening: select(&self.listening, keys),
            default_sources: select(&self.default_sources, keys),
            udp_ports: select(&self.udp_ports, keys),
            reply_mtu: select(&self.reply_mtu, keys),
            access: select(&self.access, keys),
            host: self.host.clone(),
            source_rules: BTreeSet::new(),
            shadowed: BTreeSet::new(),
            mesh: None,
            encrypted_mesh: None,
            ..*self
        }
    }

    /// Returns the IPv4 address with a host number.
    pub(super) fn address4(&self, number: u32) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.subnet4.network()) | number)
    }

    /// Returns the IPv6 address that corresponds to an IPv4 address.
    pub(super) fn address6(&self, v4: Ipv4Addr) -> Ipv6Addr {
        let number = u32::from(v4) & u32::from(self.subnet4.hostmask());
        Ipv6Addr::from(u128::from(self.subnet6.network()) | u128::from(number))
    }

    /// Returns whether the address can be assigned to a leg.
    pub(super) fn is_for_legs(&self, address: Ipv4Addr) -> bool {
        let number = u32::from(address) & u32::from(self.subnet4.hostmask());
        self.subnet4.contains(&address) && number > FIRST && number <= self.hosts()
    }

    /// Returns the host's IPv4 address.
    pub(super) fn host4(&self) -> Ipv4Addr {
        self.address4(FIRST)
    }

    /// Returns the host's IPv6 address.
    pub(super) fn host6(&self) -> Ipv6Addr {
        self.address6(self.host4())
    }

    /// Adds the prefix length of the gateway's network to an address.
    pub(super) fn net4(&self, address: Ipv4Addr) -> IpNet {
        IpNet::V4(Ipv4Net::new_assert(address, self.subnet4.prefix_len()))
    }

    /// Adds the prefix length of the gateway's network to an address.
    pub(super) fn net6(&self, address: Ipv6Addr) -> IpNet {
        IpNet::V6(Ipv6Net::new_assert(address, self.subnet6.prefix_len()))
    }
}

/// Returns the host's addresses on a gateway with these networks.
pub fn host_addresses(subnet4: Ipv4Net, subnet6: Ipv6Net) -> (Ipv4Addr, Ipv6Addr) {
    let gateway = GatewaySpec {
        subnet4,
        subnet6,
        mtu: 0,
        legs: BTreeMap::new(),
        published: BTreeSet::new(),
        egress: BTreeMap::new(),
        listening: BTreeMap::new(),
        default_sources: BTreeMap::new(),
        udp_ports: BTreeMap::new(),
        reply_mtu: BTreeMap::new(),
        access: BTreeMap::new(),
        host: BTreeSet::new(),
        source_rules: BTreeSet::new(),
        shadowed: BTreeSet::new(),
        fast_path: FastMode::Off,
        mesh: None,
        encrypted_mesh: None,
    };
    (gateway.host4(), gateway.host6())
}

impl MeshSpec {
    fn fault(&self) -> Option<String> {
        if !names::is_ifname(&self.ifname) {
            return Some(format!("invalid interface name `{}`", self.ifname));
        }
        let odd = self.entries.keys().find(|n| !(1..=NODE_MAX).contains(*n))?;
        Some(format!("node number {odd} is not between 1 and {NODE_MAX}"))
    }
}

/// Returns the MAC address for an IPv4 address of the gateway's network. The mapping is fixed, so
/// neighbour entries stay valid when another leg gets the address.
pub(super) fn mac(address: Ipv4Addr) -> Mac {
    let [a, b, c, d] = address.octets();
    Mac([0x02, 0x42, a, b, c, d])
}

/// Reverses [`mac`].
pub(super) fn address_of(Mac([_, _, a, b, c, d]): Mac) -> Ipv4Addr {
    Ipv4Addr::new(a, b, c, d)
}
