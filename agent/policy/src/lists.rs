//! Finds the entries of a guard's lists that concern a peer, and the one that decides about a port.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_netns::nft::condition::{TCP, UDP};

use crate::identity::Match;
use crate::{Direction, Guard, Outcome, Party, Peer, PeerEntry, Policy, Port, Verdict};

pub(crate) const DNS_PORT: u16 = 53;

/// The entries of a guard that concern one peer.
pub(crate) struct PeerRules<'a> {
    direction: Direction,
    isolating: Option<&'a Policy>,
    pub(crate) allowed: Vec<(&'a Policy, &'a PeerEntry)>,
    pub(crate) denied: Vec<(&'a Policy, &'a PeerEntry)>,
    pub(crate) is_resolver: bool,
}

/// An entry of a guard's lists.
#[derive(Clone, Copy)]
struct ListEntry<'a> {
    policy: &'a Policy,
    /// Whether the policy selects the interface.
    selected: Match,
    entry: &'a PeerEntry,
    is_deny: bool,
}

/// The lists of a guard in one direction, indexed so that many subnets cost a lookup little.
pub(crate) struct Lists<'a> {
    direction: Direction,
    resolvers: &'a [IpAddr],
    /// A policy with an allow list, if possible an enforced one.
    isolating: Option<&'a Policy>,
    /// By the length of their prefix.
    subnets: BTreeMap<u8, BTreeMap<IpNet, Vec<ListEntry<'a>>>>,
    others: Vec<ListEntry<'a>>,
}

impl Guard {
    pub(crate) fn lists(&self, direction: Direction) -> Lists<'_> {
        let isolating = self
            .policies()
            .filter(|it| !it.allowed(direction).is_empty());
        let mut lists = Lists {
            direction,
            resolvers: if direction == Direction::To {
                &self.resolvers
            } else {
                &[]
            },
            isolating: isolating.min_by_key(|it| it.rules.audit).map(AsRef::as_ref),
            subnets: BTreeMap::new(),
            others: Vec::new(),
        };
        for (policy, selected) in &self.policies {
            for (is_deny, entries) in [
                (false, policy.allowed(direction)),
                (true, policy.denied(direction)),
            ] {
                for entry in entries {
                    lists.add(ListEntry {
                        policy,
                        selected: *selected,
                        entry,
                        is_deny,
                    });
                }
            }
        }
        lists
    }

    pub(crate) fn towards(&self, direction: Direction, peer: Peer<'_>) -> PeerRules<'_> {
        self.lists(direction).towards(peer)
    }
}

impl<'a> Lists<'a> {
    fn add(&mut self, listed: ListEntry<'a>) {
        let subnets = listed.entry.subnets();
        self.others.extend(subnets.is_empty().then_some(listed));
        for subnet in subnets {
            let of_length = self.subnets.entry(subnet.prefix_len()).or_default();
            of_length.entry(*subnet).or_default().push(listed);
        }
    }

    pub(crate) fn subnets(&self) -> impl Iterator<Item = IpNet> {
        self.subnets.values().flat_map(BTreeMap::keys).copied()
    }

    pub(crate) fn towards(&self, peer: Peer<'_>) -> PeerRules<'a> {
        PeerRules {
            is_resolver: peer.address.is_some_and(|it| self.resolvers.contains(&it)),
            ..self.within(peer, u8::MAX)
        }
    }

    /// Returns the entries for those addresses of a subnet that lie in no smaller one.
    pub(crate) fn towards_subnet(&self, party: &Party, subnet: IpNet) -> PeerRules<'a> {
        let address = Some(subnet.network());
        self.within(Peer { party, address }, subnet.prefix_len())
    }

    fn within(&self, peer: Peer<'_>, longest_prefix: u8) -> PeerRules<'a> {
        let mut rules = PeerRules {
            direction: self.direction,
            isolating: self.isolating,
            allowed: Vec::new(),
            denied: Vec::new(),
            is_resolver: false,
        };
        let containing = self
            .subnets
            .range(..=longest_prefix)
            .filter_map(|(length, subnets)| {
                subnets.get(&IpNet::new(peer.address?, *length).ok()?.trunc())
            });
        for it in self.others.iter().chain(containing.flatten()) {
            let found = it.entry.pattern.matches(peer);
            if it.is_deny && found != Match::No {
                rules.denied.push((it.policy, it.entry));
            } else if found.min(it.selected) == Match::Yes {
                rules.allowed.push((it.policy, it.entry));
            }
        }
        rules
    }
}

impl<'a> PeerRules<'a> {
    pub(crate) fn decide(&self, port: Port) -> Verdict<'a> {
        if self.is_resolver && port.number == DNS_PORT && [TCP, UDP].contains(&port.protocol) {
            return Verdict::OPEN;
        }
        // An audited policy never opens anything.
        let enforced = self.decide_among(port, false);
        if enforced.outcome == Outcome::Denied {
            return enforced;
        }
        match self.decide_among(port, true) {
            audited if audited.outcome == Outcome::Denied => Verdict {
                outcome: Outcome::Audited,
                ..audited
            },
            audited => enforced.and(audited),
        }
    }

    fn decide_among(&self, port: Port, with_audited: bool) -> Verdict<'a> {
        let counts = |policy: &Policy| with_audited || !policy.rules.audit;
        let find = |list: &[(&'a Policy, &'a PeerEntry)]| {
            let found = list
                .iter()
                .find(|(policy, entry)| counts(policy) && entry.covers(port));
            found.copied()
        };
        let by = |outcome, policy, entry| Verdict {
            outcome,
            policy: Some((policy, self.direction)),
            entry,
        };
        if let Some((policy, entry)) = find(&self.denied) {
            return by(Outcome::Denied, policy, Some(entry));
        }
        if let Some((policy, entry)) = find(&self.allowed) {
            return by(Outcome::Allowed, policy, Some(entry));
        }
        let isolating = self.isolating.filter(|policy| counts(policy));
        isolating.map_or(Verdict::OPEN, |policy| by(Outcome::Denied, policy, None))
    }
}
