//! Selects a new address for the node after the loss of the address known to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use tokio::time::Instant;
use weft_base::route::source_towards;
use weft_model::command::NodeChange;
use weft_model::{Node, View, is_public};
use weft_overlay::host::{self, HostFacts};

/// How long an interface may lack an address, for example while a DHCP server does not respond, or be missing
/// before another kind of address or another interface replaces it.
const PATIENCE: Duration = Duration::from_secs(60);

/// Tracks the host's control-plane and data-path addresses.
#[derive(Debug, Default)]
pub(super) struct AddressTracker {
    /// Lost addresses, with the time of their loss.
    lost: BTreeMap<IpAddr, Instant>,
}

impl AddressTracker {
    /// Whether an address still needs a replacement.
    pub(super) fn has_lost_any(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Replaces addresses that the host has lost; `here` are its current ones. An address that never belonged
    /// to the host, such as that of a NAT in front of it, is kept.
    pub(super) fn follow(
        &mut self,
        (row, view): (&Node, &View),
        (facts, here): (&HostFacts, &BTreeSet<IpAddr>),
        now: Instant,
        change: &mut NodeChange,
    ) {
        let (control, tunnel) = (row.addr.ip(), row.data_path_addr);
        let own = [control, tunnel];
        self.lost
            .retain(|ip, _| own.contains(ip) && !here.contains(ip));
        for ip in own {
            let was_here = row.interfaces.contains_key(&ip) || row.addresses.contains(&ip);
            if was_here && !here.contains(&ip) {
                self.lost.entry(ip).or_insert(now);
            }
        }
        let others = || view.nodes.values().filter(|node| node.id != row.id);
        let next = |ip: IpAddr, others: Vec<SocketAddr>| {
            let patient = now.duration_since(*self.lost.get(&ip)?) >= PATIENCE;
            let interface = row.interfaces.get(&ip).map(String::as_str);
            let mut next = successor((ip, interface), facts, patient, &others);
            // The limits of that choice protect clear traffic.
            if view.encryption().is_complete() {
                next = next.or_else(|| source_of_routes(ip, facts, view));
            }
            next.filter(|ip| here.contains(ip))
        };
        let managers = others().map(|node| node.addr).collect();
        if let Some(ip) = next(control, managers) {
            change.addr = Some(SocketAddr::new(ip, row.addr.port()));
        }
        change.data_path_addr = match change.addr {
            Some(addr) if tunnel == control => Some(addr.ip()),
            _ => {
                let ends = others().map(|node| (node.data_path_addr, node.addr.port()).into());
                next(tunnel, ends.collect())
            }
        };
    }
}

/// Takes the new addresses out of a change while the cluster would refuse them, because another node has not reported
/// its own move yet. The rest of the change releases this node's former address for that node.
pub(super) fn defer_if_held(row: &Node, view: &View, change: &mut NodeChange) {
    let gets_alias = view.spans_sites() && view.encryption().protects_sites();
    let holder = change
        .data_path_addr
        .and_then(|vtep| view.vtep_holder(row.id, vtep));
    if holder.is_some() && !gets_alias {
        change.addr = None;
        change.data_path_addr = None;
    }
}

/// Returns the replacement of a lost address, on the same interface if it still exists. Never selects a more
/// public interface instead: the operator may have kept the cluster off it.
fn successor(
    (lost, interface): (IpAddr, Option<&str>),
    facts: &HostFacts,
    patient: bool,
    others: &[SocketAddr],
) -> Option<IpAddr> {
    let exists = |name| facts.links.iter().any(|link| link.name == name);
    match interface {
        Some(name) if exists(name) => {
            on_interface(facts, name, lost, patient).or_else(|| in_same_subnet(facts, lost))
        }
        Some(_) if !patient => in_same_subnet(facts, lost),
        _ => {
            let only = facts.pick_advertise(None).ok();
            let other = only.or_else(|| others.iter().find_map(|other| source_towards(*other)));
            other.filter(|ip| is_public(lost) || !is_public(*ip))
        }
    }
}

/// Returns an address with which another interface is on the network of the lost one, as after a change to a bond or
/// to Wi-Fi.
fn in_same_subnet(facts: &HostFacts, lost: IpAddr) -> Option<IpAddr> {
    let mut candidates = facts.candidates().into_iter();
    let found = candidates.find(|own| own.address.contains(&lost) && own.address.addr() != lost)?;
    Some(found.address.addr())
}

/// Returns the address from which the host now sends to the other nodes.
fn source_of_routes(lost: IpAddr, facts: &HostFacts, view: &View) -> Option<IpAddr> {
    let rows = view.nodes.values();
    let mut targets: Vec<SocketAddr> = rows
        .flat_map(|row| row.site.public_addr.into_iter().chain([row.addr]))
        .collect();
    // A private address at another site may lead to one of this host's own networks.
    targets.sort_by_key(|target| !is_public(target.ip()));
    let is_uplink = |ip: &IpAddr| {
        facts
            .link_for(*ip)
            .is_some_and(|link| !facts.is_of_containers(link))
    };
    let others = targets
        .into_iter()
        .filter(|target| target.is_ipv4() == lost.is_ipv4());
    others.filter_map(source_towards).find(is_uplink)
}

/// Prefers addresses with a subnet: most others belong to a service, which may move to another host.
fn on_interface(facts: &HostFacts, name: &str, lost: IpAddr, patient: bool) -> Option<IpAddr> {
    let on_it = facts.addresses.iter().filter(|a| {
        let same_family = a.address.addr().is_ipv4() == lost.is_ipv4();
        a.ifname == name && a.global && a.stable && same_family
    });
    let is_single = |address: &IpNet| address.prefix_len() == address.max_prefix_len();
    let best = on_it.min_by_key(|a| is_single(&a.address))?;
    (patient || !is_single(&best.address)).then_some(best.address.addr())
}

/// Returns the current or last known interfaces of the two addresses.
pub(super) fn interfaces(
    row: &Node,
    facts: &HostFacts,
    own: [IpAddr; 2],
) -> BTreeMap<IpAddr, String> {
    let interface = |ip: IpAddr| {
        let link = facts.link_for(ip).map(|link| link.name.clone());
        let link = link.filter(|name| !host::is_own_link(name));
        Some((ip, link.or_else(|| row.interfaces.get(&ip).cloned())?))
    };
    let own = own.into_iter().filter(|ip| !ip.is_loopback());
    own.filter_map(interface).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_model::Change;
    use weft_model::samples::node;
    use weft_overlay::host::{HostAddress, HostLink};

    use super::*;

    /// Each `ifname address/length`, or an interface without address.
    fn host(texts: &[&str]) -> (HostFacts, BTreeSet<IpAddr>) {
        let mut facts = HostFacts::default();
        for (ifindex, text) in (1..).zip(texts) {
            let (name, address) = text.split_once(' ').unwrap_or((text, ""));
            facts.links.push(HostLink {
                mac: None,
                index: ifindex,
                name: name.to_owned(),
                mtu: 1500,
                up: true,
                carrier: true,
                loopback: false,
                kind: None,
                controller: None,
            });
            facts
                .addresses
                .extend(address.parse().ok().map(|address| HostAddress {
                    ifname: name.to_owned(),
                    ifindex,
                    address,
                    global: true,
                    stable: true,
                }));
        }
        let here = { facts.addresses.iter() }
            .map(|a| a.address.addr())
            .collect();
        (facts, here)
    }

    /// Returns the new address of a node that lost 198.18.0.1 on `interface` `seconds` ago.
    fn moved(interface: Option<&str>, seconds: u64, texts: &[&str]) -> Option<String> {
        let mut row = node(1, 1500);
        row.addresses = vec![row.data_path_addr];
        row.interfaces = { interface.into_iter() }
            .map(|name| (row.data_path_addr, name.to_owned()))
            .collect();
        let mut view = View::default();
        view.apply(1, &[Change::Node(Arc::new(row.clone()))]);
        let (facts, here) = host(texts);
        let (mut moves, start) = (AddressTracker::default(), Instant::now());
        for after in [0, seconds] {
            let (mut change, now) = (NodeChange::default(), start + Duration::from_secs(after));
            moves.follow((&row, &view), (&facts, &here), now, &mut change);
            assert_eq!(change.addr.map(|addr| addr.ip()), change.data_path_addr);
            if after == seconds {
                return change.data_path_addr.map(|ip| ip.to_string());
            }
            // The reported addresses no longer include the lost one.
            row.addresses.clear();
        }
        None
    }

    #[test]
    fn address_change_stays_on_interface() {
        let eth0 = Some("eth0");
        let next = Some("198.18.0.9".to_owned());
        assert_eq!(
            moved(eth0, 0, &["eth0 198.18.0.9/24", "eth1 10.0.0.1/8"]),
            next
        );
        for other in [
            "eth1 203.0.113.1/24",
            "eth1 10.0.0.1/8",
            "eth0 2001:db8::1/64",
        ] {
            assert_eq!(moved(eth0, 600, &["eth0", other]), None, "{other}");
        }
        // Most likely a floating address.
        let single = ["eth0 198.18.0.9/32"];
        assert_eq!(moved(eth0, 10, &single), None);
        assert_eq!(moved(eth0, 60, &single), next);
    }

    #[test]
    fn other_interface_on_the_same_network_takes_over() {
        let next = Some("198.18.0.9".to_owned());
        assert_eq!(
            moved(Some("eth0"), 0, &["eth0", "wlan0 198.18.0.9/24"]),
            next
        );
        assert_eq!(moved(Some("eth0"), 0, &["bond0 198.18.0.9/24"]), next);
    }

    #[test]
    fn private_address_is_not_replaced_by_public() {
        let next = Some("10.0.0.1".to_owned());
        let private = ["ens3 10.0.0.1/8"];
        assert_eq!(moved(Some("eth0"), 10, &private), None);
        assert_eq!(moved(Some("eth0"), 60, &private), next);
        assert_eq!(moved(Some("eth0"), 60, &["ens3 203.0.113.1/24"]), None);
        // Older agents did not report interfaces.
        assert_eq!(moved(None, 0, &private), next);
        assert_eq!(moved(None, 0, &["ens3 203.0.113.1/24"]), None);
    }

    #[test]
    fn unknown_address_is_kept() {
        let mut row = node(1, 1500);
        row.addr = "192.0.2.1:2377".parse().unwrap();
        let (facts, here) = host(&["eth0 198.18.0.1/24"]);
        let mut change = NodeChange::default();
        let view = View::default();
        AddressTracker::default().follow(
            (&row, &view),
            (&facts, &here),
            Instant::now(),
            &mut change,
        );
        assert_eq!(change, NodeChange::default());
        let own = [row.addr.ip(), row.data_path_addr];
        let known = interfaces(&row, &facts, own);
        assert_eq!(
            known,
            BTreeMap::from([(row.data_path_addr, "eth0".to_owned())])
        );
    }
}
