//! Selects the address that each new node advertises.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::types::{Finding, Severity};
use weft_model::is_public;

use super::plan::Candidate;
use super::request::Request;
use crate::args::Advertise;

/// How an address reaches another one, the best way last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    None,
    DefaultRoute,
    OwnRoute,
    SameNetwork,
}

/// A host with the addresses that no other listed host has.
struct Unique<'a> {
    host: &'a Candidate<'a>,
    addresses: Vec<IpNet>,
}

/// Returns an address for each host. `None` for members, and where the host's route to the cluster decides.
/// The host at `hub` creates the cluster. `usable` has the addresses that each host has tested, if any.
/// `are_apart` tells whether two hosts may have the same address, because they are at different sites.
pub(super) fn select(
    hosts: &[Candidate<'_>],
    hub: usize,
    usable: &[BTreeSet<IpAddr>],
    are_apart: &dyn Fn([usize; 2]) -> bool,
    request: &Request,
) -> Result<Vec<Option<IpAddr>>, Vec<Finding>> {
    let mut hosts = unique(hosts, are_apart, request)?;
    for (host, usable) in hosts.iter_mut().zip(usable) {
        let is_usable = |net: &IpNet| usable.contains(&net.addr());
        if host.addresses.iter().any(is_usable) {
            host.addresses.retain(is_usable);
        }
    }
    let manager = hosts.iter().find(|one| one.host.report.is_manager());
    let own = manager.and_then(|one| one.host.report.own_node());
    let anchor = match (own, hosts.get(hub)) {
        (Some(node), _) => Some(node.addr.ip()),
        (None, Some(first)) if hosts.iter().all(|one| one.host.is_new()) => {
            Some(first_address(first, &hosts, request).map_err(|problem| vec![*problem])?)
        }
        _ => None,
    };
    let is_wanted = request.args.advertise_addr.is_some();
    let address = |one: &Unique<'_>| {
        let anchor = anchor.filter(|_| one.host.is_new())?;
        let given = one.addresses.first().filter(|_| is_wanted);
        one.towards(anchor).1.or(given.map(IpNet::addr))
    };
    Ok(hosts.iter().map(address).collect())
}

/// Drops addresses that several hosts have, such as that behind VirtualBox's NAT.
fn unique<'a>(
    hosts: &'a [Candidate<'a>],
    are_apart: &dyn Fn([usize; 2]) -> bool,
    request: &Request,
) -> Result<Vec<Unique<'a>>, Vec<Finding>> {
    let wanted = request.args.advertise_addr.as_ref();
    let mut owners: BTreeMap<IpAddr, Vec<usize>> = BTreeMap::new();
    for (index, host) in hosts.iter().enumerate() {
        for net in offered(host, wanted) {
            owners.entry(net.addr()).or_default().push(index);
        }
    }
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    for (index, host) in hosts.iter().enumerate() {
        let twin = |net: &IpNet| {
            owners[&net.addr()]
                .iter()
                .copied()
                .find(|other| *other != index && !are_apart([index, *other]))
        };
        let (shared, addresses): (Vec<_>, Vec<_>) =
            { offered(host, wanted).into_iter() }.partition(|net| twin(net).is_some());
        match shared
            .first()
            .and_then(twin)
            .filter(|_| addresses.is_empty())
        {
            // `--join h1 h1` checks the cluster.
            Some(twin)
                if twin < index
                    && (host.is_new() || host.report.node() != hosts[twin].report.node()) =>
            {
                problems.push(host.problem(
                    "address",
                    format!("this host has the same addresses as {}", hosts[twin].name),
                    "list each host once, and give each its own address",
                ))
            }
            None if addresses.is_empty() && host.is_new() => {
                problems.push(no_address(host, request))
            }
            _ => {}
        }
        found.push(Unique { host, addresses });
    }
    if problems.is_empty() {
        Ok(found)
    } else {
        Err(problems)
    }
}

/// Returns the addresses that a host may advertise. IPv4 is preferred.
pub(super) fn offered(host: &Candidate<'_>, wanted: Option<&Advertise>) -> Vec<IpNet> {
    let Some(wanted) = wanted else {
        return host.report.addresses.clone();
    };
    let fitting = host
        .report
        .interfaces
        .iter()
        .filter(|(name, net)| match wanted {
            Advertise::Interface(wanted) => wanted == name,
            Advertise::Network(wanted) => wanted.contains(&net.addr()),
        });
    let (v4, v6): (Vec<_>, Vec<_>) = fitting
        .map(|(_, net)| *net)
        .partition(|net| net.addr().is_ipv4());
    if v4.is_empty() { v6 } else { v4 }
}

fn no_address(host: &Candidate<'_>, request: &Request) -> Finding {
    let Some(wanted) = &request.args.advertise_addr else {
        let message = "no active interface has an address that other hosts can reach".to_owned();
        return host.problem("address", message, "configure an address");
    };
    let own = host
        .report
        .interfaces
        .iter()
        .map(|(name, net)| format!("{net} on {name}"));
    let own = own.collect::<Vec<_>>().join(", ");
    let message = format!("--advertise-addr {wanted} matches no address of this host: {own}");
    let command = request.command(|args| args.advertise_addr = None);
    let remedy = format!("name an interface or a network that all hosts have, or run: {command}");
    host.problem("address", message, remedy)
}

impl Unique<'_> {
    /// Returns the best way to an address, and the address to use for it if that is clear.
    fn towards(&self, anchor: IpAddr) -> (Way, Option<IpAddr>) {
        let is_routed = self
            .host
            .report
            .routes
            .iter()
            .any(|route| route.contains(&anchor));
        let rank = |net: &IpNet| {
            let is_alike = is_public(net.addr()) == is_public(anchor);
            let way = if net.contains(&anchor) {
                Way::SameNetwork
            } else if net.addr().is_ipv4() != anchor.is_ipv4() {
                Way::None
            } else if is_routed && is_alike {
                Way::OwnRoute
            } else {
                Way::DefaultRoute
            };
            (way, net.addr() == anchor, is_alike, self.is_reached_at(net))
        };
        let best = best(&self.addresses, rank);
        let way = best.first().map_or(Way::None, |net| rank(net).0);
        let is_clear = way == Way::SameNetwork || (way != Way::None && best.len() == 1);
        (way, best.first().filter(|_| is_clear).map(IpNet::addr))
    }

    /// Returns the option that selects this address, and its counterparts on the other hosts.
    fn option(&self, net: &IpNet, others: &[Self]) -> Advertise {
        let is_near = |other: &Self| other.towards(net.addr()).0 == Way::SameNetwork;
        let interface = self
            .host
            .report
            .interfaces
            .iter()
            .find(|(_, own)| own == net);
        match interface.filter(|_| !others.iter().all(is_near)) {
            Some((name, _)) => Advertise::Interface(name.clone()),
            None => Advertise::Network(net.trunc()),
        }
    }

    fn is_reached_at(&self, net: &IpNet) -> bool {
        self.host.report.ssh_address == Some(net.addr())
    }
}

/// Selects the address of the first manager: in a private network that the others reach without their default route;
/// otherwise by the way, then the one that `ssh` uses, then a private one.
fn first_address(
    first: &Unique<'_>,
    others: &[Unique<'_>],
    request: &Request,
) -> Result<IpAddr, Box<Finding>> {
    let rank = |net: &IpNet| {
        let ways = others.iter().map(|other| other.towards(net.addr()).0);
        let way = ways.min().unwrap_or(Way::SameNetwork);
        let is_private = !is_public(net.addr());
        (
            is_private && way >= Way::OwnRoute,
            way,
            first.is_reached_at(net),
            is_private,
        )
    };
    let best = best(&first.addresses, rank);
    let is_one_network = best.iter().all(|net| net.trunc() == best[0].trunc());
    if let Some(only) = best
        .first()
        .filter(|_| is_one_network || request.args.advertise_addr.is_some())
    {
        return Ok(only.addr());
    }
    let own: Vec<String> = best.iter().map(|net| net.addr().to_string()).collect();
    let message = format!(
        "this host has several addresses that the cluster could use: {}",
        own.join(", ")
    );
    let command = request.command(|args| {
        args.advertise_addr = best.first().map(|net| first.option(net, others));
    });
    Err(first
        .host
        .problem(
            "address",
            message,
            format!("select one, for example: {command}"),
        )
        .into())
}

/// Returns the addresses with the highest rank.
fn best<R: Ord>(addresses: &[IpNet], rank: impl Fn(&IpNet) -> R) -> Vec<IpNet> {
    let top = addresses.iter().map(&rank).max();
    let best = addresses.iter().filter(|net| Some(rank(net)) == top);
    best.copied().collect()
}

/// Warns about new nodes whose tunnels would use public addresses in clear.
pub(super) fn warning(hosts: &[Candidate<'_>], addresses: &[Option<IpAddr>]) -> Option<Finding> {
    let public = hosts.iter().zip(addresses).filter_map(|(host, address)| {
        let address = address.filter(|address| is_public(*address))?;
        Some(format!("{address} of {}", host.name))
    });
    let public = public.collect::<Vec<_>>().join(", ");
    (!public.is_empty() && hosts.len() > 1).then(|| {
        Finding::new(
            Severity::Warning,
            "address",
            format!("the cluster uses public addresses ({public}), where unencrypted networks can be read and forged"),
            "run 'weft encryption always' on a manager",
        )
    })
}

#[cfg(test)]
mod tests;
