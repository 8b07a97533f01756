//! Validation and assignment of subnets.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::index::{Floors, StateIndex, SubnetCandidate};
use super::pool::{address, bits};
use super::refuse::{conflict, exhausted, invalid};
use crate::command::{Refusal, SubnetSpec};
use crate::limits;
use crate::replay::ADDRESS_RANGES;
use crate::rows::{Cluster, Driver, IpFamily, Network, Subnet, View};

/// Address ranges with a special meaning on every host.
const RESERVED: [(IpNet, &str); 10] = [
    (v4([0, 0, 0, 0], 8), "this host (RFC 1122)"),
    (v4([127, 0, 0, 0], 8), "loopback"),
    (v4([169, 254, 0, 0], 16), "link-local"),
    (v4([224, 0, 0, 0], 4), "multicast"),
    (v4([240, 0, 0, 0], 4), "class E and broadcast"),
    (v6([0, 0, 0], 8), "loopback and IPv4-mapped addresses"),
    (v6([0xfe80, 0, 0], 10), "link-local"),
    (v6([0xff00, 0, 0], 8), "multicast"),
    // Used by the gateway on every node.
    (v6([0xfd77, 0x6566, 0x7400], 64), "weft's gateway"),
    (
        v6([0x64, 0xff9b, 0], 96),
        "IPv4 addresses translated by NAT64",
    ),
];

const fn v4(octets: [u8; 4], prefix: u8) -> IpNet {
    let [a, b, c, d] = octets;
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), prefix))
}

const fn v6(first: [u16; 3], prefix: u8) -> IpNet {
    let [a, b, c] = first;
    let address = Ipv6Addr::new(a, b, c, 0, 0, 0, 0, 0);
    IpNet::V6(Ipv6Net::new_assert(address, prefix))
}

/// Inclusive range of addresses, as numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AddressRange {
    pub(super) first: u128,
    pub(super) last: u128,
}

impl AddressRange {
    /// Returns the addresses that can identify an interface: all except the network and broadcast
    /// address, and the subnet-router anycast address (RFC 4291 section 2.6.1).
    fn usable(cidr: IpNet) -> Self {
        let (network, last) = (bits(cidr.network()), bits(cidr.broadcast()));
        Self {
            first: network.saturating_add(1),
            last: match cidr {
                IpNet::V4(_) => last.saturating_sub(1),
                IpNet::V6(_) => last,
            },
        }
    }

    /// Returns the range from which addresses are assigned.
    pub(super) fn assigned(subnet: &Subnet) -> Self {
        let usable = Self::usable(subnet.cidr);
        match subnet.range {
            None => usable,
            Some(range) => Self {
                first: usable.first.max(bits(range.network())),
                last: usable.last.min(bits(range.broadcast())),
            },
        }
    }

    fn contains(self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&bits(address))
    }
}

/// Address usage of a subnet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AddressUsage {
    /// Addresses used by endpoints, services and nodes.
    pub used: u64,
    /// Free assignable addresses; at most [`AddressUsage::MOST`].
    pub free: u64,
    /// Assignable addresses, including those in use; at most [`AddressUsage::MOST`].
    pub total: u64,
}

impl AddressUsage {
    /// Upper bound of the reported numbers: the largest integer that all JSON parsers represent exactly
    /// (RFC 8259 section 6).
    pub const MOST: u64 = (1 << 53) - 1;

    /// Computes the usage of a subnet of `network`, given the addresses in use.
    pub fn of(network: &Network, subnet: &Subnet, held: impl Iterator<Item = IpAddr>) -> Self {
        let span = AddressRange::assigned(subnet);
        let reserved = network.aux_addresses.values().chain([&subnet.gateway]);
        let reserved: BTreeSet<&IpAddr> = reserved
            .filter(|address| subnet.cidr.contains(*address) && span.contains(**address))
            .collect();
        let total = (span.last.saturating_sub(span.first).saturating_add(1))
            .saturating_sub(reserved.len() as u128);
        let (mut used, mut assigned) = (0, 0u128);
        for address in held.filter(|address| subnet.cidr.contains(address)) {
            used += 1;
            assigned += u128::from(span.contains(address));
        }
        let capped = |count: u128| u64::try_from(count).unwrap_or(u64::MAX).min(Self::MOST);
        Self {
            used,
            free: capped(total.saturating_sub(assigned)),
            total: capped(total),
        }
    }
}

impl Network {
    /// Returns the number of assignable addresses of a family, at most [`AddressUsage::MOST`].
    pub(super) fn capacity(&self, family: IpFamily) -> u64 {
        let subnets = self.subnets.iter().filter(|it| it.family() == family);
        let totals = subnets.map(|it| AddressUsage::of(self, it, std::iter::empty()).total);
        totals.sum::<u64>().min(AddressUsage::MOST)
    }
}

/// Whether the cluster may assign an address of a subnet by itself.
pub(super) fn is_assignable(network: &Network, subnet: &Subnet, address: IpAddr) -> bool {
    AddressRange::assigned(subnet).contains(address)
        && !network.aux_addresses.values().any(|it| *it == address)
}

/// Describes the addresses that an endpoint may request, for messages.
pub(super) fn accepted_range(subnet: &Subnet) -> String {
    let AddressRange { first, last } = AddressRange::usable(subnet.cidr);
    let gateway = bits(subnet.gateway);
    let v6 = subnet.family() == IpFamily::V6;
    let show = |first, last| format!("{} to {}", address(v6, first), address(v6, last));
    if gateway == first {
        show(first + 1, last)
    } else if gateway == last {
        show(first, last - 1)
    } else {
        format!("{} except {}", show(first, last), subnet.gateway)
    }
}

/// Returns the purpose of an address that cannot identify an interface.
pub(super) fn odd_purpose(subnet: &Subnet, address: IpAddr) -> Option<&'static str> {
    if address == subnet.cidr.network() {
        Some(match subnet.family() {
            IpFamily::V4 => "network address",
            IpFamily::V6 => "subnet-router anycast address",
        })
    } else if address == subnet.cidr.broadcast() && subnet.family() == IpFamily::V4 {
        Some("broadcast address")
    } else {
        None
    }
}

/// Returns the reserved range that `prefix` overlaps, and its purpose.
pub fn reserved(prefix: IpNet) -> Option<(IpNet, &'static str)> {
    RESERVED
        .into_iter()
        .find(|(range, _)| overlap(*range, prefix))
}

/// Returns whether two ranges have an address in common.
pub fn overlap(a: IpNet, b: IpNet) -> bool {
    a.contains(&b) || b.contains(&a)
}

/// Validates the operator's subnets in the given order; `there` are the network's existing ones. A
/// `shared` network may contain the nodes themselves.
pub(super) fn chosen(
    view: &View,
    index: &StateIndex,
    there: &[Subnet],
    specs: &[SubnetSpec],
    (allow_overlap, shared): (bool, bool),
) -> Result<Vec<Subnet>, Refusal> {
    let mut subnets: Vec<Subnet> = Vec::with_capacity(specs.len());
    for spec in specs {
        check_form(spec.cidr)?;
        let mut others = there.iter().chain(&subnets);
        if let Some(other) = others.find(|other| overlap(other.cidr, spec.cidr)) {
            return Err(invalid(format_args!(
                "subnet {} overlaps subnet {} of the same network; use subnets that do not overlap",
                spec.cidr, other.cidr
            )));
        }
        check_reserved(spec.cidr)?;
        if !shared {
            check_routes(view, index, spec.cidr, allow_overlap)?;
        }
        check_networks(view, index, spec.cidr, allow_overlap)?;
        subnets.push(Subnet {
            cidr: spec.cidr,
            gateway: gateway(spec)?,
            range: range(spec)?,
        });
    }
    Ok(subnets)
}

fn check_form(cidr: IpNet) -> Result<(), Refusal> {
    let (longest, shortest) = match cidr {
        IpNet::V4(_) => (
            limits::SUBNET_PREFIX_LONGEST,
            limits::SUBNET_PREFIX_SHORTEST,
        ),
        IpNet::V6(_) => (
            limits::SUBNET6_PREFIX_LONGEST,
            limits::SUBNET6_PREFIX_SHORTEST,
        ),
    };
    if cidr.prefix_len() > longest {
        return Err(invalid(format_args!(
            "subnet {cidr} is too small; a /{longest} is the smallest accepted"
        )));
    }
    if cidr.prefix_len() < shortest {
        return Err(invalid(format_args!(
            "subnet {cidr} is too large; a /{shortest} is the largest accepted"
        )));
    }
    if cidr != cidr.trunc() {
        return Err(invalid(format_args!(
            "subnet {cidr} has host bits set; use {}",
            cidr.trunc()
        )));
    }
    Ok(())
}

fn check_reserved(cidr: IpNet) -> Result<(), Refusal> {
    if let Some((range, purpose)) = reserved(cidr) {
        let example = match cidr {
            IpNet::V4(_) => "10.0.0.0/8",
            IpNet::V6(_) => "fd00::/8",
        };
        return Err(invalid(format_args!(
            "subnet {cidr} overlaps {range}, which is reserved ({purpose}); choose a private range, \
             such as one in {example}"
        )));
    }
    Ok(())
}

/// Checks a subnet against the hosts' routes. `allow_overlap` permits a subnet within a route: an
/// organisation that routes 10.0.0.0/8 everywhere may have reserved a part of it for containers.
fn check_routes(
    view: &View,
    index: &StateIndex,
    cidr: IpNet,
    allow_overlap: bool,
) -> Result<(), Refusal> {
    let cluster = view.cluster.as_ref();
    let parts_are_admitted = cluster.is_some_and(|c| c.protocol >= ADDRESS_RANGES);
    let overlap = match allow_overlap && parts_are_admitted {
        true => index.routes.within(cidr),
        false => index.routes.overlap(cidr),
    };
    let Some((route, node)) = overlap else {
        return Ok(());
    };
    let name = view.nodes.get(&node).map_or("?", |node| &node.name);
    let is_part = route != cidr && route.contains(&cidr);
    let or = match is_part && parts_are_admitted {
        true => ", or use --allow-overlap if no other host has these addresses",
        false => "",
    };
    Err(conflict(format_args!(
        "subnet {cidr} overlaps route {route} of node {name}; choose a range to which no node has \
         a route{or}"
    )))
}

fn check_networks(
    view: &View,
    index: &StateIndex,
    cidr: IpNet,
    allow_overlap: bool,
) -> Result<(), Refusal> {
    if allow_overlap {
        let of_hosts = |driver: &Driver| driver.has_hosts() || driver.host_access();
        let mut with_hosts = { view.networks.values() }.filter(|other| of_hosts(&other.driver));
        let overlaps = |other: &&Arc<Network>| other.subnets.iter().any(|s| overlap(s.cidr, cidr));
        return match with_hosts.find(overlaps) {
            None => Ok(()),
            Some(other) => Err(conflict(format_args!(
                "subnet {cidr} overlaps network {}, to which hosts are attached; choose another \
                 range",
                other.name
            ))),
        };
    }
    if let Some((other, network)) = index.subnets.overlap(cidr) {
        let name = view
            .networks
            .get(&network)
            .map_or("?", |network| &network.name);
        return Err(conflict(format_args!(
            "subnet {cidr} overlaps {other} of network {name}; choose another range, or use \
             --allow-overlap"
        )));
    }
    Ok(())
}

fn gateway(spec: &SubnetSpec) -> Result<IpAddr, Refusal> {
    let cidr = spec.cidr;
    let v6 = cidr.network().is_ipv6();
    let span = AddressRange::usable(cidr);
    let Some(wanted) = spec.gateway else {
        return Ok(address(v6, span.first));
    };
    if wanted.is_ipv6() == v6 && span.contains(wanted) {
        return Ok(wanted);
    }
    let why = match cidr.contains(&wanted) {
        true if v6 => "is the subnet-router anycast address of",
        true => "is the network's or broadcast address of",
        false => "is outside",
    };
    Err(invalid(format_args!(
        "gateway {wanted} {why} subnet {cidr}; {} to {} are accepted",
        address(v6, span.first),
        address(v6, span.last)
    )))
}

/// Returns the range from which addresses are assigned, after validating it.
fn range(spec: &SubnetSpec) -> Result<Option<IpNet>, Refusal> {
    let Some(range) = spec.range else {
        return Ok(None);
    };
    if range != range.trunc() {
        return Err(invalid(format_args!(
            "IP range {range} has host bits set; use {}",
            range.trunc()
        )));
    }
    if !spec.cidr.contains(&range) {
        return Err(invalid(format_args!(
            "IP range {range} is outside subnet {}; use a range inside it",
            spec.cidr
        )));
    }
    let subnet = Subnet {
        cidr: spec.cidr,
        gateway: gateway(spec)?,
        range: Some(range),
    };
    let AddressRange { first, last } = AddressRange::assigned(&subnet);
    let of_gateway = u128::from((first..=last).contains(&bits(subnet.gateway)));
    if first > last || last - first < of_gateway {
        return Err(invalid(format_args!(
            "IP range {range} has no address for an endpoint; use a larger part of subnet {}",
            spec.cidr
        )));
    }
    Ok(Some(range))
}

/// Checks that reserved addresses belong to the network and are unique.
pub(super) fn check_aux(network: &Network) -> Result<(), Refusal> {
    let mut seen: Vec<(&String, IpAddr)> = Vec::new();
    for (name, address) in &network.aux_addresses {
        let Some(subnet) = network.subnet_of(*address) else {
            let subnets = network.subnets.iter().map(|subnet| subnet.cidr.to_string());
            return Err(invalid(format_args!(
                "auxiliary address {name}={address} is outside the network's subnets; use an \
                 address from {}",
                subnets.collect::<Vec<_>>().join(", ")
            )));
        };
        let purpose = match *address == subnet.gateway {
            true => Some("gateway"),
            false => odd_purpose(subnet, *address),
        };
        if let Some(purpose) = purpose {
            return Err(invalid(format_args!(
                "auxiliary address {name}={address} is the {purpose} of subnet {}, which is \
                 already reserved; choose another, or omit it",
                subnet.cidr
            )));
        }
        if let Some((other, _)) = seen.iter().find(|(_, seen)| seen == address) {
            return Err(invalid(format_args!(
                "auxiliary address {name}={address} is specified twice (also as {other}); specify \
                 each address once"
            )));
        }
        seen.push((name, *address));
    }
    Ok(())
}

/// Returns the lowest free subnet of the first pool that has one outside the nodes' surroundings,
/// otherwise one within them. Updates the start position of that search.
pub(super) fn from_pools(
    view: &View,
    cluster: &Cluster,
    index: &StateIndex,
    floors: &mut Floors,
) -> Result<Subnet, Refusal> {
    let free = |floor: SubnetCandidate, nearby: bool| {
        let pools = cluster.pools.iter().enumerate().skip(floor.pool);
        let mut free = pools.filter_map(|(pool, cidr)| {
            let first = if pool == floor.pool { floor.first } else { 0 };
            let cidr = lowest_free(index, *cidr, cluster.pool_mask_length, first, nearby)?;
            let first = u32::from(cidr.broadcast()).saturating_add(1);
            Some((cidr, SubnetCandidate { pool, first }))
        });
        free.next()
    };
    let cidr = if let Some((cidr, next)) = free(floors.subnet, false) {
        floors.subnet = next;
        cidr
    } else if let Some((cidr, next)) = free(floors.nearby, true) {
        floors.nearby = next;
        cidr
    } else {
        return Err(pools_used_up(view, cluster, index));
    };
    Ok(assigned(cidr.into()))
}

/// Returns the largest free subnet of the pools for a network that grows, with a prefix length from `shortest`.
pub(super) fn further(
    cluster: &Cluster,
    index: &StateIndex,
    network: &Network,
    shortest: u8,
) -> Option<Subnet> {
    // The subnet would hide a part of such a route, unless the route is meant to cover the pool as well.
    let is_routed = |pool: Ipv4Net, cidr: Ipv4Net| {
        let mut routed = network.routes.iter().map(|route| route.destination);
        routed.any(|to| overlap(to, cidr.into()) && !to.contains(&IpNet::V4(pool)))
    };
    let free = |pool: Ipv4Net, length: u8, nearby: bool| {
        let from = |first| lowest_free(index, pool, length, first, nearby);
        let after = |last: &Ipv4Net| from(last.broadcast().to_bits().checked_add(1)?);
        let start = if cluster.protocol >= crate::replay::REMOTE_GROWTH {
            rarely_used(pool)
        } else {
            0
        };
        [start, 0].into_iter().find_map(|first| {
            std::iter::successors(from(first), after).find(|cidr| !is_routed(pool, *cidr))
        })
    };
    let found = [false, true].into_iter().find_map(|nearby| {
        (shortest..=cluster.pool_mask_length).find_map(|length| {
            let mut pools = cluster.pools.iter().filter(|it| it.prefix_len() <= length);
            pools.find_map(|pool| free(*pool, length, nearby))
        })
    });
    Some(assigned(found?.into()))
}

/// Returns where networks begin to grow: 10.167.0.0 in the default pool. People number their sites from either end of a
/// range or with round numbers, and hosts cannot see the sites behind their default route.
fn rarely_used(pool: Ipv4Net) -> u32 {
    pool.network().to_bits() + (167_u32 << 24).unbounded_shr(pool.prefix_len().into())
}

/// Returns the lowest free /64 of the cluster's IPv6 prefix, and the start position of the next search.
pub(super) fn from_ula(cluster: &Cluster, index: &StateIndex) -> Result<(Subnet, u32), Refusal> {
    let prefix = cluster.ula_prefix();
    for number in index.floors.subnet6..=limits::ULA_SUBNETS {
        let network = prefix.network().to_bits() | u128::from(number) << 64;
        let candidate = v6_64(network);
        let blocked = reserved(candidate).is_some()
            || index.routes.overlap(candidate).is_some()
            || index.subnets.overlap(candidate).is_some();
        if !blocked {
            return Ok((assigned(candidate), number + 1));
        }
    }
    Err(exhausted(format_args!(
        "no free /64 in the cluster's IPv6 prefix {prefix}: it is covered by networks and routes; \
         remove a network, or use a --subnet outside the prefix"
    )))
}

/// Returns the number of the first /64 of the cluster's prefix that `released` covers, if any.
pub(super) fn ula_number(cluster: &Cluster, released: IpNet) -> Option<u32> {
    let prefix = IpNet::V6(cluster.ula_prefix());
    if released.contains(&prefix) {
        return Some(0);
    }
    let number = (bits(released.network()) >> 64) & u128::from(limits::ULA_SUBNETS);
    let number = u32::try_from(number).ok();
    number.filter(|_| prefix.contains(&released))
}

fn v6_64(network: u128) -> IpNet {
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::from_bits(network), 64))
}

/// Returns a subnet with default settings.
fn assigned(cidr: IpNet) -> Subnet {
    Subnet {
        cidr,
        gateway: address(cidr.network().is_ipv6(), AddressRange::usable(cidr).first),
        range: None,
    }
}

/// Returns the error for exhausted pools. It must not depend on the search's start position, which may
/// differ on a restored replica.
fn pools_used_up(view: &View, cluster: &Cluster, index: &StateIndex) -> Refusal {
    let route = (cluster.pools.iter()).find_map(|pool| index.routes.overlap(IpNet::V4(*pool)));
    let why = match route.and_then(|(route, node)| Some((route, view.nodes.get(&node)?))) {
        Some((route, node)) => format!("networks and routes (such as {route} of {})", node.name),
        None => "networks".to_owned(),
    };
    let pools: Vec<String> = cluster.pools.iter().map(Ipv4Net::to_string).collect();
    exhausted(format_args!(
        "no free /{} in the address pools ({}): they are covered by {why}; remove a network, or \
         use a --subnet outside the pools",
        cluster.pool_mask_length,
        pools.join(", ")
    ))
}

/// Returns the lowest free subnet of `pool` from `first`. `nearby` also permits subnets within the
/// nodes' surroundings, but never one that contains a name server or router.
fn lowest_free(
    index: &StateIndex,
    pool: Ipv4Net,
    mask_length: u8,
    first: u32,
    nearby: bool,
) -> Option<Ipv4Net> {
    let last = u32::from(pool.broadcast());
    let mut next = Some(first.max(pool.network().into())).filter(|next| *next <= last);
    while let Some(first) = next {
        let candidate = Ipv4Net::new(first.into(), mask_length).ok()?.trunc();
        let wanted = IpNet::V4(candidate);
        let blocker = (reserved(wanted).map(|(range, _)| range))
            .or_else(|| index.routes.overlap(wanted).map(|(route, _)| route))
            .or_else(|| index.subnets.overlap(wanted).map(|(cidr, _)| cidr))
            .or_else(|| index.neighbours.overlap(wanted).map(|(address, _)| address))
            .or_else(|| {
                let surroundings = index.surroundings.overlap(wanted).filter(|_| !nearby);
                surroundings.map(|(prefix, _)| prefix)
            });
        let Some(IpNet::V4(blocker)) = blocker else {
            return Some(candidate);
        };
        let end = u32::from(blocker.broadcast()).max(candidate.broadcast().into());
        next = end.checked_add(1).filter(|next| *next <= last);
    }
    None
}
