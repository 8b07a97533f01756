//! Chains and rules of the ingress table. The host's addresses and devices are constants in the rules.
//!
//! Each base chain costs every packet of its hook, so a chain exists only while it has rules. The kernel loads and
//! compares aligned fields of up to four bytes inline; all other expressions are function calls.

mod access;
mod forward;
pub(super) mod handshakes;
mod marks;
mod outside;
pub(super) mod paths;
mod sessions;
mod source;

use weft_netns::nft::{Chain, CompareOp, CtKey, Expr, Hook, Register, Rule, priority};

use super::layout::IngressLayout;
use crate::exprs::PRIORITY_MARK;
use crate::spec::Family;

/// Before destination NAT: the first chain that sets a flow's destination takes precedence.
const PRIORITY_FIRST: i32 = priority::DESTINATION_NAT - 10;
/// After destination NAT.
const PRIORITY_TRANSLATED: i32 = priority::DESTINATION_NAT + 10;
const R: Register = Register::R1;

const RAW: &str = "raw";
const LOOPBACK: &str = "loopback";
const RESTRICTED: &str = "restricted";
const PREROUTING: &str = "prerouting";
/// Chains for the first packet of a flow, before destination NAT.
const FIRST_IN: &str = "first-in";
const FIRST_OUT: &str = "first-out";
const SESSIONS: &str = "sessions";
const FORWARD: &str = "forward";
const OUTPUT: &str = "output";
const POSTROUTING: &str = "postrouting";
const FROM_MESH: &str = "from-mesh";
const FROM_INSIDE: &str = "from-inside";
const REPLIES: &str = "replies";
const TO_MESH: &str = "to-mesh";
const TO_GATEWAY: &str = "to-gateway";
const LEAVING: &str = "leaving";
const FITTING: &str = "fitting";
const ATTEMPT: &str = "attempt";
const ANSWER: &str = "answer";
const LIMITS: &str = "limits";

/// A rule's chain and expressions.
type ChainRule = (&'static str, Vec<Expr>);
/// The condition of a reply's mark, and the expressions that set it.
type ReplyMark = (Vec<Expr>, Vec<Expr>);

/// Reasons for dropping packets, each with a chain that counts them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DropReason {
    /// New connection on the ingress network whose source MAC address is no node's.
    NoEntry,
    /// The port does not allow the source.
    NotAllowed,
    /// Routed to the gateway, the mesh or a network without a published port.
    NotPublished,
    /// From a gateway interface (leg), with a source address outside the legs' subnet; or from the mesh, with
    /// one of the host.
    Foreign,
    /// Loopback address in a packet from the network.
    Loopback,
}

impl DropReason {
    pub(super) const ALL: [Self; 5] = [
        Self::NoEntry,
        Self::NotAllowed,
        Self::NotPublished,
        Self::Foreign,
        Self::Loopback,
    ];

    pub(super) const fn chain(self) -> &'static str {
        match self {
            Self::NoEntry => "drop-no-entry",
            Self::NotAllowed => "drop-not-allowed",
            Self::NotPublished => "drop-not-published",
            Self::Foreign => "drop-foreign",
            Self::Loopback => "drop-loopback",
        }
    }
}

impl IngressLayout {
    /// Returns the chains that have rules.
    pub(super) fn chains(&self, rules: &[Rule]) -> Vec<Chain> {
        let chain = |name: &str| Chain::new(&self.table, name);
        let mut chains = DropReason::ALL.map(|reason| chain(reason.chain())).to_vec();
        chains.extend([
            chain(LIMITS),
            chain(ATTEMPT),
            chain(ANSWER),
            chain(LOOPBACK),
            chain(SESSIONS),
            chain(REPLIES),
            chain(FROM_INSIDE),
            chain(FROM_MESH),
            chain(TO_MESH),
            chain(TO_GATEWAY),
            chain(FITTING),
            chain(LEAVING),
            chain(RAW).at("filter", Hook::PREROUTING, priority::RAW),
            chain(RESTRICTED).at("filter", Hook::PREROUTING, PRIORITY_MARK),
            chain(FIRST_IN).at("nat", Hook::PREROUTING, PRIORITY_FIRST),
            chain(PREROUTING).at("filter", Hook::PREROUTING, PRIORITY_TRANSLATED),
            chain(OUTPUT).at("route", Hook::OUTPUT, PRIORITY_MARK),
            chain(FIRST_OUT).at("nat", Hook::OUTPUT, PRIORITY_FIRST),
            chain(FORWARD).at("filter", Hook::FORWARD, priority::FILTER),
            chain(POSTROUTING).at("nat", Hook::POSTROUTING, priority::SOURCE_NAT),
        ]);
        // Rules lead to `to-mesh` even while the host has no address there.
        let is_used = |name: &str| name == TO_MESH || rules.iter().any(|rule| rule.chain == name);
        chains.retain(|chain| is_used(&chain.name));
        chains
    }

    /// Returns the rules, in order within each chain.
    pub(super) fn rules(&self) -> Vec<Rule> {
        let spec = &self.spec;
        let mut rules = DropReason::ALL
            .map(|reason| (reason.chain(), Expr::counted_drop()))
            .to_vec();
        rules.extend(access::loopback(spec));
        if spec.marks {
            rules.extend(handshakes::rules());
            rules.extend(marks::rules(spec));
            rules.extend(outside::rules(spec));
        }
        if spec.marks && self.sockets {
            let is_later = || goto(sessions::syn_bit(CompareOp::EQ), SESSIONS);
            rules.extend([FIRST_IN, FIRST_OUT].map(|chain| (chain, is_later())));
            rules.extend(Family::ALL.map(|family| (SESSIONS, sessions::keep(family))));
        }
        if !spec.allowed.is_empty() || !spec.allowed_at.is_empty() {
            rules.extend(access::limits(spec));
        }
        rules.extend(forward::rules(spec));
        rules.extend(source::rules(spec));
        let rule = |(chain, exprs): ChainRule| Rule::new(&self.table, chain, exprs);
        rules.into_iter().map(rule).collect()
    }
}

/// Returns the key of a connection's destination address.
fn destination_key(family: Family) -> CtKey {
    match family {
        Family::V4 => CtKey::DESTINATION4,
        Family::V6 => CtKey::DESTINATION6,
    }
}

/// Appends `goto CHAIN` to the conditions of a rule.
fn goto(conditions: impl Into<Vec<Expr>>, chain: &str) -> Vec<Expr> {
    let mut exprs = conditions.into();
    exprs.push(Expr::goto(chain));
    exprs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::IngressSpec;

    #[test]
    fn host_without_address_rewrites_nothing() {
        let rewrites = |address: Option<&str>| {
            let layout = IngressLayout {
                table: "weft-ingress".to_owned(),
                spec: IngressSpec {
                    mesh_if: "wf-ingress".into(),
                    gateway_if: "weft-gw".into(),
                    mesh4: address.map(|address| address.parse().unwrap()),
                    ..IngressSpec::default()
                },
                sockets: true,
            };
            let rules = layout.rules();
            let rewrites = |expr: &Expr| matches!(expr, Expr::SourceNat { .. });
            rules.iter().any(|rule| rule.exprs.iter().any(rewrites))
        };
        assert!(rewrites(Some("10.0.0.2")) && !rewrites(None));
    }
}
