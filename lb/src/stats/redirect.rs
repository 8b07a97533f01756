//! Redirects published ports to servers that listen only at their container's own address.
//!
//! Published ports lead to the leg's address, which reaches servers that listen at all addresses. Many
//! servers listen only at the address that their name resolves to. Packets without a matching socket are
//! redirected there.

use std::net::IpAddr;
use std::time::Duration;

use weft_netns::nft::condition::{has_any, is_device, is_family, is_udp, status};
use weft_netns::nft::{Chain, CtDirection, CtKey, Expr, Hook, MetaKey, Register, priority};
use weft_netns::octets;

use super::layout::{OUTPUT, PORT_TAKEN, StatsLayout, first, flows};
use crate::spec::{Family, Protocol, USUAL_IDLE_TCP, USUAL_IDLE_UDP};

const R: Register = Register::R1;

const REDIRECT: &str = "redirect";
const REDIRECTED: &str = "redirected";

impl StatsLayout {
    /// Whether there are ports to redirect, and the kernel supports it.
    pub(super) fn redirects(&self) -> bool {
        (self.sockets || !self.spec.default_sources.is_empty()) && !self.spec.ports.is_empty()
    }

    /// Returns the sysctls that must have at least these values. A redirected flow needs its entry for as long as the
    /// balancers keep theirs, or the server's next packet would leave from the wrong address.
    pub(super) fn least_timeouts(&self) -> Vec<(&'static str, Duration)> {
        let sysctls = [
            (
                Protocol::Tcp,
                "netfilter/nf_conntrack_tcp_timeout_close_wait",
                USUAL_IDLE_TCP,
            ),
            (
                Protocol::Udp,
                "netfilter/nf_conntrack_udp_timeout",
                USUAL_IDLE_UDP,
            ),
            (
                Protocol::Udp,
                "netfilter/nf_conntrack_udp_timeout_stream",
                USUAL_IDLE_UDP,
            ),
        ];
        let is_published = |protocol| self.spec.ports.iter().any(|port| port.0 == protocol);
        let needed = sysctls
            .into_iter()
            .filter(|(protocol, ..)| self.redirects() && is_published(*protocol));
        needed.map(|(_, name, least)| (name, least)).collect()
    }

    pub(super) fn redirect_chains(&self) -> Vec<Chain> {
        if !self.redirects() {
            return Vec::new();
        }
        let chain = Chain::new(&self.table, REDIRECT);
        let mut chains = vec![chain.at("nat", Hook::PREROUTING, priority::DESTINATION_NAT)];
        chains.extend(self.refuses().then(|| Chain::new(&self.table, REDIRECTED)));
        chains
    }

    /// Whether the table has [`Self::refusal_rules`].
    fn refuses(&self) -> bool {
        let mut ports = self.spec.ports.iter();
        self.sockets && ports.any(|(protocol, _)| *protocol == Protocol::Udp)
    }

    /// Refuses a redirected datagram without a socket, as the kernel would, but before its flow is recorded. A server
    /// that later listens at all addresses replies from the leg's. Its replies would never match that flow, and leave
    /// the host as egress.
    pub(super) fn refusal_rules(&self) -> Vec<(&'static str, Vec<Expr>)> {
        if !self.refuses() {
            return Vec::new();
        }
        let mut is_new = has_any(CtKey::STATUS, status::DESTINATION_NAT).to_vec();
        is_new.extend(first());
        is_new.extend(is_udp());
        is_new.push(Expr::goto(REDIRECTED));
        vec![
            (PORT_TAKEN, is_new),
            (REDIRECTED, vec![Expr::Socket { register: R }, Expr::ACCEPT]),
            (REDIRECTED, vec![Expr::RejectPort]),
        ]
    }

    pub(super) fn redirect_rules(&self) -> Vec<(&'static str, Vec<Expr>)> {
        if !self.redirects() {
            return Vec::new();
        }
        let by_leg = || is_device(MetaKey::INPUT_NAME, &self.spec.leg).to_vec();
        let mut rules = vec![(OUTPUT, mark_reply(self.spec.leg_mark))];
        for own in &self.spec.default_sources {
            let redirect = to_address(Family::of(*own), *own);
            rules.push((REDIRECT, [&by_leg()[..], &is_udp(), &redirect].concat()));
        }
        if !self.sockets {
            return rules;
        }
        let mut served = by_leg();
        served.extend([Expr::Socket { register: R }, Expr::ACCEPT]);
        rules.push((REDIRECT, served));
        for family in Family::ALL {
            let mut addresses = self.spec.addresses.iter();
            // With several addresses, the one that the server listens at is unknown.
            if let Some(own) = addresses.find(|own| Family::of(**own) == family) {
                let mut exprs = by_leg();
                exprs.extend(to_address(family, *own));
                rules.push((REDIRECT, exprs));
            }
        }
        rules
    }
}

/// `dnat ip to ADDRESS`
fn to_address(family: Family, own: IpAddr) -> [Expr; 4] {
    let [load, is_family] = is_family(family);
    [
        load,
        is_family,
        R.constant(octets(own)),
        Expr::DestinationNat {
            family: family.into(),
            address: R,
            port: None,
        },
    ]
}

/// `ct status dnat ct direction reply meta mark set MARK`: routes the reply through the leg, whose address it
/// gets only after routing.
fn mark_reply(mark: u32) -> Vec<Expr> {
    let mut exprs = has_any(CtKey::STATUS, status::DESTINATION_NAT).to_vec();
    exprs.extend(flows(CtDirection::REPLY));
    exprs.extend([R.constant(mark.to_ne_bytes()), R.set_meta(MetaKey::MARK)]);
    exprs
}
