//! Decides from tested paths where a cluster begins, and how each host takes part.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use weft_api::types::{EncryptionMode, Finding, NodePath, PathRelay, Role};
use weft_model::cause::some_of;
use weft_model::limits::CONTROL_PORT;
use weft_model::{PathEnds, is_public};

use super::beacon::Echo;
use super::plan::{Action, Candidate, esp_port};
use super::problems::problem;
use super::request::Request;

/// Hosts up to which a plan shows all pairs. A larger one shows the paths to the hub.
const SHOWN_MAX: usize = 12;
const RELAY: &str = "let the cluster encrypt, with a host that both reach";

/// The paths between the hosts of a command, which have their places in the command line as numbers.
#[derive(Debug)]
pub(super) struct Paths {
    /// By sender and receiver, the best first.
    ways: BTreeMap<[usize; 2], Vec<Way>>,
    count: usize,
    new: BTreeSet<usize>,
    /// The manager of an existing cluster.
    manager: Option<usize>,
}

/// An address at which one host has reached the control port of another.
#[derive(Clone, Copy, Debug)]
struct Way {
    echo: Echo,
    /// Whether NAT translates the address of the sender, and that of the receiver.
    hidden: [bool; 2],
    has_esp: bool,
}

impl Way {
    fn is_local(&self) -> bool {
        self.hidden == [false; 2]
            && !is_public(self.echo.source)
            && !is_public(self.echo.target.ip())
    }
}

impl Paths {
    /// `echoes` has the answers that each host has got.
    pub(super) fn new(hosts: &[Candidate<'_>], echoes: &[Vec<Echo>]) -> Self {
        let mut ways: BTreeMap<_, Vec<Way>> = BTreeMap::new();
        for (from, echoes) in echoes.iter().enumerate() {
            let esp = echoes.iter().filter(|it| it.target.port() != CONTROL_PORT);
            let esp = BTreeSet::from_iter(esp.map(|it| (it.host, it.target.ip())));
            for &echo in echoes.iter().filter(|it| it.target.port() == CONTROL_PORT) {
                let Some(to) = echo.host.filter(|to| *to < hosts.len() && *to != from) else {
                    continue;
                };
                let ends = PathEnds {
                    local: echo.source,
                    remote: echo.target.ip(),
                };
                // An agent tells neither the source that it sees, nor anything on the port of ESP.
                let is_agent = !hosts[to].is_new();
                let hidden = [
                    echo.seen != echo.source || is_agent && ends.hides_local(),
                    !hosts[to].report.has_address(ends.remote),
                ];
                let has_esp = is_agent || esp.contains(&(echo.host, ends.remote));
                ways.entry([from, to]).or_default().push(Way {
                    echo,
                    hidden,
                    has_esp,
                });
            }
        }
        for ways in ways.values_mut() {
            ways.sort_by_key(|way| (!way.is_local(), !way.echo.is_open));
        }
        Self {
            ways,
            count: hosts.len(),
            new: (0..hosts.len())
                .filter(|host| hosts[*host].is_new())
                .collect(),
            manager: hosts.iter().position(|host| host.report.is_manager()),
        }
    }

    fn ways(&self, from: usize, to: usize) -> impl Iterator<Item = &Way> {
        self.ways.get(&[from, to]).into_iter().flatten()
    }

    fn between(&self, [one, other]: [usize; 2]) -> impl Iterator<Item = &Way> {
        self.ways(one, other).chain(self.ways(other, one))
    }

    fn leaving(&self, host: usize) -> impl Iterator<Item = &Way> {
        (0..self.count).filter_map(move |to| self.ways(host, to).next())
    }

    /// Returns the pairs with a new host.
    fn pairs(&self) -> impl Iterator<Item = [usize; 2]> {
        let all =
            (0..self.count).flat_map(|one| (one + 1..self.count).map(move |other| [one, other]));
        all.filter(|pair| pair.iter().any(|host| self.new.contains(host)))
    }

    /// Returns the addresses under which the other hosts have seen one.
    pub(super) fn sources_of(&self, host: usize) -> BTreeSet<IpAddr> {
        self.leaving(host).map(|way| way.echo.seen).collect()
    }

    /// Whether the other hosts have seen two under different addresses. Equal private ones are then no mistake.
    pub(super) fn are_apart(&self, pair: [usize; 2]) -> bool {
        let [one, other] = pair.map(|host| self.sources_of(host));
        !one.is_empty() && !other.is_empty() && one.is_disjoint(&other)
    }

    /// Returns a host that can relay for a pair without a path of its own.
    fn relay(&self, hosts: &[Candidate<'_>], pair: [usize; 2]) -> Option<usize> {
        let may_relay = |host: &usize| {
            let labels = hosts[*host].report.own_node().map(|node| &node.labels);
            labels.is_none_or(weft_model::may_relay)
        };
        let meets = |relay: &usize| {
            pair.iter()
                .all(|end| self.between([*end, *relay]).any(|way| way.has_esp))
        };
        if self.between(pair).next().is_some() {
            return None;
        }
        (0..self.count).filter(may_relay).find(meets)
    }

    /// Returns the private addresses at which all new hosts reach this one.
    fn common_addresses(&self, hub: usize) -> BTreeSet<IpAddr> {
        let reached = self.new.iter().filter(|host| **host != hub).map(|host| {
            let local = self
                .ways(*host, hub)
                .filter(|way| way.is_local() && way.echo.is_open);
            BTreeSet::from_iter(local.map(|way| way.echo.target.ip()))
        });
        reached.reduce(|all, more| &all & &more).unwrap_or_default()
    }

    /// Returns the first host that all new ones reach, if possible on a private network. They join through it.
    pub(super) fn hub(&self) -> Option<usize> {
        let hosts = || (0..self.count).filter(|host| self.manager.is_none_or(|it| it == *host));
        let is_reached = |hub: &usize| {
            self.new
                .iter()
                .all(|host| host == hub || self.entry(*host, *hub).is_some())
        };
        hosts()
            .find(|hub| !self.common_addresses(*hub).is_empty())
            .or_else(|| hosts().find(is_reached))
    }

    pub(super) fn is_one_network(&self) -> bool {
        self.hub()
            .is_some_and(|hub| !self.common_addresses(hub).is_empty())
    }

    /// Returns the address at which a host can join through another.
    pub(super) fn entry(&self, host: usize, hub: usize) -> Option<SocketAddr> {
        self.ways(host, hub)
            .find(|way| way.echo.is_open)
            .map(|way| way.echo.target)
    }

    /// Returns the addresses among which each host selects that of its tunnels. None means all.
    pub(super) fn usable(&self, hub: usize) -> Vec<BTreeSet<IpAddr>> {
        let common = self.common_addresses(hub);
        let of = |host| {
            if common.is_empty() {
                // The interface towards other sites, where paths change. The address of any other one needs a translation.
                let sent = self
                    .leaving(host)
                    .map(|way| (way.is_local(), way.echo.source));
                let received = (0..self.count)
                    .flat_map(|from| self.ways(from, host))
                    .filter(|way| !way.hidden[1]);
                let all = sent.chain(received.map(|way| (way.is_local(), way.echo.target.ip())));
                BTreeSet::from_iter(
                    all.min_by_key(|(is_local, _)| *is_local)
                        .map(|(_, address)| address),
                )
            } else if host == hub {
                common.clone()
            } else {
                let ways = self
                    .ways(host, hub)
                    .filter(|way| common.contains(&way.echo.target.ip()));
                ways.map(|way| way.echo.source).collect()
            }
        };
        (0..self.count).map(of).collect()
    }

    /// Returns the address of a NAT at which other sites reach a host.
    pub(super) fn public_address(&self, host: usize) -> Option<IpAddr> {
        let mut best = (0..self.count).filter_map(|from| self.ways(from, host).next());
        best.find(|way| way.hidden[1] && way.echo.is_open)
            .map(|way| way.echo.target.ip())
    }

    /// Moves the role of manager to hosts that meet all other managers, and keeps their number odd if some are missing.
    pub(super) fn select_managers(&self, hub: usize, actions: &mut [Action]) {
        let wanted = actions
            .iter()
            .filter(|it| **it == Action::Join(Role::Manager))
            .count();
        let mut joining = Vec::from_iter(
            (0..self.count).filter(|host| matches!(actions[*host], Action::Join(_))),
        );
        joining.sort_by_key(|host| actions[*host] != Action::Join(Role::Manager));
        let mut managers = vec![hub];
        for host in joining {
            actions[host] = Action::Join(Role::Worker);
            if managers.len() <= wanted
                && managers
                    .iter()
                    .all(|other| self.between([host, *other]).next().is_some())
            {
                managers.push(host);
            }
        }
        let found = managers.len() - 1;
        for host in managers
            .iter()
            .skip(1)
            .take(found.saturating_sub((wanted - found) % 2))
        {
            actions[*host] = Action::Join(Role::Manager);
        }
    }

    /// Names the pairs that could not exchange packets.
    pub(super) fn problems(
        &self,
        hosts: &[Candidate<'_>],
        is_encrypted: bool,
        request: &Request,
    ) -> Vec<Finding> {
        // Workers on one network need no control port between them. The end of the command tests their tunnels.
        if self.is_one_network() && !is_encrypted {
            return Vec::new();
        }
        let mut faults: BTreeMap<Fault, BTreeSet<String>> = BTreeMap::new();
        for pair in self.pairs() {
            if let Some(fault) = self.fault(hosts, pair, is_encrypted) {
                faults
                    .entry(fault)
                    .or_default()
                    .insert(pair.map(|host| hosts[host].name).join(" and "));
            }
        }
        if faults.is_empty() && self.hub().is_none() {
            let message = match self.manager {
                Some(manager) => format!(
                    "not all hosts reach the manager {} on {CONTROL_PORT}/udp",
                    hosts[manager].name
                ),
                None => {
                    format!("no host accepts the first packets of all others on {CONTROL_PORT}/udp")
                }
            };
            return vec![problem(
                "paths",
                message,
                open_ports(esp_port(hosts, request)),
            )];
        }
        faults
            .iter()
            .map(|(fault, pairs)| fault.finding(&some_of(pairs), esp_port(hosts, request), request))
            .collect()
    }

    fn fault(
        &self,
        hosts: &[Candidate<'_>],
        pair: [usize; 2],
        is_encrypted: bool,
    ) -> Option<Fault> {
        let versions = pair.map(|host| {
            hosts[host]
                .report
                .addresses
                .first()
                .map(|net| net.addr().is_ipv4())
        });
        match self
            .between(pair)
            .min_by_key(|way| (!way.is_local(), !way.has_esp))
        {
            None if is_encrypted && self.relay(hosts, pair).is_some() => None,
            None if versions[0] != versions[1] => Some(Fault::Versions),
            None if pair.iter().all(|host| self.is_behind_nat(*host)) => Some(Fault::TwoNats),
            None => Some(Fault::Closed),
            Some(way) if is_encrypted && !way.has_esp => Some(Fault::NoEsp),
            Some(way) if !is_encrypted && self.hub().is_some() && way.hidden.contains(&true) => {
                Some(Fault::PlainNat)
            }
            Some(_) => None,
        }
    }

    /// Describes the best path of each pair.
    pub(super) fn describe(&self, hosts: &[Candidate<'_>], encrypted: bool) -> Vec<NodePath> {
        let hub = self.hub().unwrap_or_default();
        let shown = self
            .pairs()
            .filter(|pair| self.count <= SHOWN_MAX || pair.contains(&hub));
        let described = shown.filter_map(|[one, other]| {
            if encrypted && let Some(relay) = self.relay(hosts, [one, other]) {
                return self.describe_relayed(hosts, [one, other], relay);
            }
            let both = [[other, one], [one, other]].into_iter();
            let both = both.filter_map(|pair| Some((pair, self.ways(pair[0], pair[1]).next()?)));
            let (pair, way) = both.min_by_key(|(_, way)| (!way.is_local(), !way.echo.is_open))?;
            let [from, to] = pair.map(|host| hosts[host].name.to_owned());
            let nat = [&from, &to]
                .into_iter()
                .zip(way.hidden)
                .filter(|(_, is_hidden)| *is_hidden);
            let nat = nat.map(|(name, _)| name.clone()).collect();
            Some(NodePath {
                from,
                to,
                address: way.echo.target,
                nat,
                encrypted,
                blocked: false,
                rtt_us: Some(way.echo.rtt_us),
                relay: None,
                forwarded_bytes: 0,
            })
        });
        described.collect()
    }

    fn describe_relayed(
        &self,
        hosts: &[Candidate<'_>],
        pair: [usize; 2],
        relay: usize,
    ) -> Option<NodePath> {
        let [first, second] = pair.map(|end| self.between([end, relay]).next());
        let (first, second) = (first?, second?);
        let name = |host: usize| hosts[host].name.to_owned();
        let hidden = pair.into_iter().filter(|host| self.is_behind_nat(*host));
        Some(NodePath {
            from: name(pair[0]),
            to: name(pair[1]),
            address: first.echo.target,
            nat: hidden.map(name).collect(),
            encrypted: true,
            blocked: false,
            rtt_us: Some(first.echo.rtt_us + second.echo.rtt_us),
            relay: Some(PathRelay {
                node: name(relay),
                bytes: 0,
                has_spare: false,
            }),
            forwarded_bytes: 0,
        })
    }

    fn is_behind_nat(&self, host: usize) -> bool {
        self.leaving(host).any(|way| way.hidden[0])
    }
}

/// Why a pair could not exchange packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Versions,
    TwoNats,
    Closed,
    NoEsp,
    PlainNat,
}

impl Fault {
    fn finding(self, pairs: &str, esp_port: u16, request: &Request) -> Finding {
        let (message, remedy) = match self {
            Self::Versions => (
                format!("{pairs} use different IP versions, and no host relays between them"),
                format!("{RELAY} and has both versions; if all have IPv6, add --advertise-addr ::/0"),
            ),
            Self::TwoNats => (
                format!("{pairs} cannot reach each other, because both are behind NAT and no host relays between them"),
                format!("{RELAY}, or forward {CONTROL_PORT}/udp and {esp_port}/udp to one host of each pair"),
            ),
            Self::Closed => (format!("{pairs} cannot reach each other on {CONTROL_PORT}/udp"), open_ports(esp_port)),
            Self::NoEsp => (
                format!("{pairs} cannot reach each other on {esp_port}/udp, which carries the encrypted networks"),
                format!(
                    "allow or forward it like {CONTROL_PORT}/udp, and keep other programs off it, or select another with --esp-port; \
                     on a LAN that you trust, run: {}",
                    request.command(|args| args.encryption = Some(EncryptionMode::Never))
                ),
            ),
            Self::PlainNat => (
                format!("NAT separates {pairs}, and only encrypted networks pass it"),
                "omit --encryption never; in an existing cluster, run 'weft encryption always' first".to_owned(),
            ),
        };
        problem("paths", message, remedy)
    }
}

fn open_ports(esp_port: u16) -> String {
    format!(
        "allow {CONTROL_PORT}/udp in the firewalls of the hosts and between them (UDP; Swarm's TCP port is not enough); \
         between sites also {esp_port}/udp, and behind NAT, forward both to one host"
    )
}

#[cfg(test)]
mod tests;
