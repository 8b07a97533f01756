//! Chains and rules of the ingress table. The host's addresses and devices are constants in the rules.

mod forward;
mod marks;
mod outside;
mod sessions;
mod source;

use weft_netns::nft::{Chain, Expr, Hook, Register, Rule, priority};

use super::layout::IngressLayout;
use crate::exprs::PRIORITY_MARK;
use crate::spec::Family;

/// Before destination NAT: the first chain that sets a flow's destination takes precedence.
const PRIORITY_SESSIONS: i32 = priority::DESTINATION_NAT - 10;
/// After destination NAT.
const PRIORITY_TRANSLATED: i32 = priority::DESTINATION_NAT + 10;
const R: Register = Register::R1;

const ZONES: &str = "zones";
const PREROUTING: &str = "prerouting";
/// Chains for connections that are older than connection tracking, with their hooks.
const SESSIONS: [(&str, Hook); 2] = [
    ("sessions-in", Hook::PREROUTING),
    ("sessions-out", Hook::OUTPUT),
];
const FORWARD: &str = "forward";
const OUTPUT: &str = "output";
const POSTROUTING: &str = "postrouting";
const FROM_MESH: &str = "from-mesh";
const FROM_GATEWAY: &str = "from-gateway";
const REPLIES: &str = "replies";
const TO_MESH: &str = "to-mesh";
const TO_GATEWAY: &str = "to-gateway";
const LEAVING: &str = "leaving";
const FITTING: &str = "fitting";
const LIMITS: &str = "limits";
const FROM_OUTSIDE: &str = "from-outside";
const TRANSLATED: &str = "translated";
const TO_INSIDE: &str = "to-inside";

/// A rule's chain and expressions.
type ChainRule = (&'static str, Vec<Expr>);

/// Reasons for dropping packets, each with a chain that counts them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DropReason {
    /// New connection on the ingress network whose source MAC address is no node's.
    NoEntry,
    /// The port does not allow the source.
    NotAllowed,
    /// Routed to the gateway, the mesh or a network without a published port.
    NotPublished,
    /// From a gateway interface (leg), with a source address outside the legs' subnet.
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
    /// Returns the chains in creation order: each follows the chains that it jumps to.
    pub(super) fn chains(&self) -> Vec<Chain> {
        let chain = |name: &str| Chain::new(&self.table, name);
        let mut chains = DropReason::ALL.map(|reason| chain(reason.chain())).to_vec();
        chains.extend([
            chain(LIMITS),
            chain(FROM_OUTSIDE),
            chain(TO_INSIDE),
            chain(REPLIES),
            chain(FROM_MESH),
            chain(FROM_GATEWAY),
            chain(TO_MESH),
            chain(TO_GATEWAY),
            chain(FITTING),
            chain(LEAVING),
            chain(ZONES).at("filter", Hook::PREROUTING, priority::RAW),
            chain(PREROUTING).at("filter", Hook::PREROUTING, PRIORITY_MARK),
            chain(TRANSLATED).at("filter", Hook::PREROUTING, PRIORITY_TRANSLATED),
            chain(OUTPUT).at("route", Hook::OUTPUT, PRIORITY_MARK),
            chain(FORWARD).at("filter", Hook::FORWARD, priority::FILTER),
            chain(POSTROUTING).at("nat", Hook::POSTROUTING, priority::SOURCE_NAT),
        ]);
        if self.sockets {
            chains.extend(
                SESSIONS.map(|(name, hook)| chain(name).at("nat", hook, PRIORITY_SESSIONS)),
            );
        }
        chains
    }

    /// Returns the rules, in order within each chain.
    pub(super) fn rules(&self) -> Vec<Rule> {
        let spec = &self.spec;
        let mut rules = DropReason::ALL
            .map(|reason| (reason.chain(), Expr::counted_drop()))
            .to_vec();
        rules.extend(Family::ALL.map(|family| (LIMITS, marks::limit(family))));
        rules.extend(marks::rules(spec));
        rules.extend(outside::rules(spec));
        rules.extend(forward::rules(spec));
        rules.extend(source::rules(spec));
        if self.sockets {
            let sessions = SESSIONS
                .iter()
                .flat_map(|(chain, _)| Family::ALL.map(|family| (*chain, sessions::keep(family))));
            rules.extend(sessions);
        }
        let rule = |(chain, exprs): ChainRule| Rule::new(&self.table, chain, exprs);
        rules.into_iter().map(rule).collect()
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
