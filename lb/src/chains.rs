//! Chains and rules of the table.
//!
//! For each element added to a map, the kernel processes all rules that use the map; for each such rule
//! added, all elements. Rules with lookups are therefore few and permanent. The chains of classes, which
//! change and may be numerous, contain no lookups.

use weft_netns::nft::{Chain, Expr, Hook, Rule, Verdict, priority};

use crate::class::{AffinityKey, Class, PLACES, Pick, ServiceKeyKind};
use crate::exprs;
use crate::spec::Family;

/// Chain shared by both hooks.
const SERVICES: &str = "services";
/// Base chains with their hooks.
const HOOKS: [(&str, Hook); 2] = [("prerouting", Hook::PREROUTING), ("output", Hook::OUTPUT)];

const PERMANENT: [ServiceChain; 1] = [ServiceChain::Class(Class::Empty)];

/// Returns the permanent chains in the order of their creation.
pub(crate) fn chains(table: &str) -> Vec<Chain> {
    let places = PLACES.iter();
    let mut chains: Vec<Chain> = places
        .flat_map(|(place, family, _)| [timing(*place, *family), rewriting(*place, *family)])
        .map(|name| Chain::new(table, name))
        .collect();
    chains.extend(PERMANENT.iter().flat_map(|part| part.chains(table)));
    chains.push(Chain::new(table, SERVICES));
    chains
        .extend(HOOKS.map(|(name, hook)| {
            Chain::new(table, name).at("nat", hook, priority::DESTINATION_NAT)
        }));
    chains
}

/// Returns the rules of the permanent chains.
pub(crate) fn rules(table: &str) -> Vec<Rule> {
    let rule = |chain: &str, exprs| Rule::new(table, chain, exprs);
    let mut rules = PERMANENT.map(|part| part.rules(table)).concat();
    rules.extend(PLACES.iter().flat_map(|(place, family, _)| {
        let timing = timing(*place, *family);
        let to = rewriting(*place, *family);
        // Kernels differ in whether a flow keeps its first timeout or its last, so it gets only one.
        let mut own = exprs::idle(*family, *place);
        own.push(Expr::Verdict(Verdict::Return));
        [
            rule(&timing, own),
            rule(&timing, exprs::usual_idle(*family)),
            rule(&to, vec![Expr::jump(&timing)]),
            rule(&to, exprs::rewrite(*family, *place)),
            // A preempted packet may miss a slot that was removed since its selection. Its priority is now the first slot.
            rule(&to, exprs::rewrite(*family, *place)),
        ]
    }));
    rules.extend(PLACES.map(|(place, family, _)| rule(SERVICES, exprs::dispatch(family, place))));
    rules.extend(HOOKS.map(|(name, _)| rule(name, vec![Expr::jump(SERVICES)])));
    rules
}

/// Chains that depend on the services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServiceChain {
    Affinity(AffinityKey),
    Class(Class),
}

impl ServiceChain {
    /// Returns the chains of this part, each before those that refer to it.
    pub(crate) fn chains(self, table: &str) -> Vec<Chain> {
        let names = match self {
            Self::Affinity(affinity) => vec![affinity.learn(), affinity.kept(), affinity.keep()],
            Self::Class(class) => vec![class.to_string()],
        };
        names
            .into_iter()
            .map(|name| Chain::new(table, name))
            .collect()
    }

    pub(crate) fn rules(self, table: &str) -> Vec<Rule> {
        let rule = |(chain, exprs): (String, _)| Rule::new(table, chain, exprs);
        match self {
            Self::Affinity(affinity) => affinity_rules(affinity).map(rule).to_vec(),
            Self::Class(class) => {
                let rules = class_rules(class).into_iter();
                rules
                    .map(|exprs| rule((class.to_string(), exprs)))
                    .collect()
            }
        }
    }
}

fn class_rules(class: Class) -> Vec<Vec<Expr>> {
    let Class::Slots {
        family,
        place,
        pick,
        slots,
        ..
    } = class
    else {
        return exprs::refusal();
    };
    let (mut rules, to) = match class.affinity() {
        Some(affinity) => (vec![vec![Expr::jump(affinity.keep())]], affinity.learn()),
        None => (vec![], rewriting(place, family)),
    };
    let mut picks = exprs::pick(family, place, pick, slots, class.first_turn());
    if (place, pick) == (ServiceKeyKind::Address, Pick::Flow) {
        // Handles packets that are too short to contain ports.
        picks.extend(exprs::pick(family, place, Pick::Source, slots, 0));
    }
    for mut exprs in picks {
        exprs.push(Expr::goto(&to));
        rules.push(exprs);
    }
    rules
}

/// Returns the rules that keep a client's backend. If that backend is gone, its entry is deleted, and the
/// client gets a newly selected one, like a new client.
fn affinity_rules(affinity: AffinityKey) -> [(String, Vec<Expr>); 7] {
    let goto = |mut exprs: Vec<Expr>, chain: String| {
        exprs.push(Expr::goto(chain));
        exprs
    };
    let to = rewriting(affinity.place, affinity.family);
    [
        (
            affinity.keep(),
            goto(exprs::keep(affinity), affinity.kept()),
        ),
        (
            affinity.kept(),
            vec![Expr::jump(timing(affinity.place, affinity.family))],
        ),
        (affinity.kept(), exprs::kept(affinity)),
        (affinity.kept(), exprs::forget(affinity)),
        (affinity.learn(), exprs::learn(affinity)),
        (affinity.learn(), exprs::learned(affinity)),
        (affinity.learn(), goto(vec![], to)),
    ]
}

/// Returns the name of the chain that sets the flow's timeout.
fn timing(place: ServiceKeyKind, family: Family) -> String {
    format!("idle-{}", place.word(family))
}

/// Returns the name of the chain that rewrites the destination to the selected slot's backend.
fn rewriting(place: ServiceKeyKind, family: Family) -> String {
    format!("to-{}", place.word(family))
}
