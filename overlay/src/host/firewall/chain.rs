//! Plans weft's chain in iptables' table `filter`:
//!
//! ```text
//! -A FORWARD -j WEFT-FORWARD              last, so that it overrides only the policy
//! -A WEFT-FORWARD -o docker+ -j RETURN    also br-+, and Docker's bridges with other names
//! -A WEFT-FORWARD -i weft-gw -j ACCEPT    also -o, and the same for wf-ingress and wfh+
//! ```
//!
//! weft's own tables still drop what must not pass. The rules match only device names: iptables refuses a chain
//! with native conntrack expressions, and lists a rule with a set as an unconditional one.

#![deny(clippy::disallowed_methods)]

use std::collections::BTreeSet;

use weft_netns::nft::{
    Chain, CompareOp, Counter, Expr, Hook, MetaKey, NftError, Register, RuleStep, Verdict,
    device_name,
};

use super::judge::Rules;

pub(super) const TABLE: &str = "filter";
pub(super) const FORWARD: &str = "FORWARD";
pub(super) const CHAIN: &str = "WEFT-FORWARD";
/// Default names of Docker's bridges. They also cover networks that Docker creates while no agent runs.
pub(crate) const DOCKER_PREFIXES: [&str; 2] = ["docker+", "br-+"];
/// Docker's chain for published ports. Each bridge has a rule that jumps to it.
const DOCKER: &str = "DOCKER";
/// Chain with these jumps from Docker 28 on, which drops unpublished ports without the policy.
const DOCKER_BRIDGE: &str = "DOCKER-BRIDGE";

/// A rule of weft. A device name that ends with `+` is a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DeviceRule {
    pub(super) input: Option<String>,
    pub(super) output: Option<String>,
    pub(super) verdict: Verdict,
}

impl DeviceRule {
    fn new(input: Option<&str>, output: Option<&str>, verdict: Verdict) -> Self {
        Self {
            input: input.map(str::to_owned),
            output: output.map(str::to_owned),
            verdict,
        }
    }

    /// Returns the rule at the end of `FORWARD`.
    pub(super) fn jump() -> Self {
        Self::new(None, None, Verdict::Jump(CHAIN.to_owned()))
    }

    /// Returns the expressions as iptables-nft writes them.
    pub(super) fn exprs(&self) -> Vec<Expr> {
        let mut exprs = Vec::new();
        for (key, device) in [
            (MetaKey::INPUT_NAME, &self.input),
            (MetaKey::OUTPUT_NAME, &self.output),
        ] {
            if let Some(device) = device {
                exprs.extend([
                    Register::R1.meta(key),
                    Register::R1.is(&device_bytes(device)),
                ]);
            }
        }
        exprs.push(Expr::Counter(Counter::default()));
        exprs.push(Expr::Verdict(self.verdict.clone()));
        exprs
    }

    /// Whether a rule of the kernel is this one.
    pub(super) fn is(&self, steps: &[RuleStep]) -> bool {
        let matters = |step: &RuleStep| !matches!(step, RuleStep::Native(Expr::Counter(_)));
        let own = self.exprs().into_iter().map(RuleStep::Native);
        own.filter(matters)
            .eq(steps.iter().filter(|step| matters(step)).cloned())
    }
}

/// Returns the bytes that a device's name must start with: an exact name includes its zero byte.
pub(crate) fn device_bytes(device: &str) -> Vec<u8> {
    match device.strip_suffix('+') {
        Some(prefix) => prefix.into(),
        None => [device.as_bytes(), &[0]].concat(),
    }
}

/// Observed state of a table `filter`.
#[derive(Clone, Debug, Default)]
pub(super) struct FilterState {
    /// Whether the policy of `FORWARD` accepts.
    pub(super) accepts: bool,
    /// Names of all chains.
    pub(super) chains: BTreeSet<String>,
    /// Docker's bridges, according to its rules.
    pub(super) bridges: BTreeSet<String>,
    forward: Vec<Vec<RuleStep>>,
    own: Vec<Vec<RuleStep>>,
}

impl FilterState {
    /// Reads the state of a table with these chains; `None` if it does not filter forwarded packets.
    pub(super) fn read(rules: &mut dyn Rules, chains: &[Chain]) -> Result<Option<Self>, NftError> {
        let forward = chains.iter().find(|chain| chain.name == FORWARD);
        let base = forward.and_then(|chain| chain.base.as_ref());
        let Some(base) = base.filter(|base| base.hook == Hook::FORWARD) else {
            return Ok(None);
        };
        let (forward, newer) = (rules.chain(FORWARD)?, rules.chain(DOCKER_BRIDGE)?);
        let of_docker = forward.iter().chain(newer.iter());
        Ok(Some(Self {
            accepts: base.accept,
            chains: chains.iter().map(|chain| chain.name.clone()).collect(),
            bridges: of_docker.filter_map(|rule| docker_bridge(rule)).collect(),
            forward: forward.to_vec(),
            own: rules.chain(CHAIN)?.to_vec(),
        }))
    }

    pub(super) fn has_chain(&self) -> bool {
        self.chains.contains(CHAIN)
    }

    /// Whether Docker's containers lack the policy that protects their unpublished ports. Docker sets it only if
    /// it enables forwarding itself.
    pub(super) fn exposes_docker(&self) -> bool {
        self.accepts && self.chains.contains(DOCKER) && !self.chains.contains(DOCKER_BRIDGE)
    }

    /// Whether weft's chain replaces that policy.
    pub(super) fn protects_docker(&self) -> bool {
        let drop = DeviceRule::new(None, Some(DOCKER_PREFIXES[0]), Verdict::Drop);
        self.own.iter().any(|rule| drop.is(rule))
    }
}

/// Returns the device of the rule `-o DEVICE -j DOCKER`.
fn docker_bridge(rule: &[RuleStep]) -> Option<String> {
    let [
        RuleStep::Native(Expr::Meta {
            key: MetaKey::OUTPUT_NAME,
            ..
        }),
        RuleStep::Native(Expr::Compare {
            op: CompareOp::EQ,
            value,
            ..
        }),
        ..,
        RuleStep::Native(Expr::Verdict(Verdict::Jump(chain))),
    ] = rule
    else {
        return None;
    };
    (chain == DOCKER).then(|| device_name(value))
}

/// The host, as far as the chain depends on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChainSpec<'a> {
    /// weft's devices that forward packets.
    pub(super) devices: &'a [&'a str],
    /// Names of all links.
    pub(super) links: &'a [String],
    /// Docker's bridges, according to all tables.
    pub(super) bridges: &'a BTreeSet<String>,
    /// Whether weft has enabled forwarding for the table's IP version.
    pub(super) enabled_forwarding: bool,
}

/// Change of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ChainChange {
    /// Sets the chain's rules, and makes the jump the last rule of `FORWARD`.
    Install(Vec<DeviceRule>),
    /// Removes the chain and its jump.
    Remove,
}

/// Returns the change that a table needs. Without a spec, the chain must not exist.
pub(super) fn plan(state: &FilterState, spec: Option<ChainSpec<'_>>) -> Option<ChainChange> {
    let Some(spec) = spec else {
        return state.has_chain().then_some(ChainChange::Remove);
    };
    // The protection stays if another program takes over forwarding later.
    let protect = state.exposes_docker() && (spec.enabled_forwarding || state.protects_docker());
    if state.accepts && !protect && !state.has_chain() {
        return None;
    }
    let rules = rules(spec, protect);
    let jump = DeviceRule::jump();
    let first_jump = state.forward.iter().position(|rule| jump.is(rule));
    let is_current = first_jump.is_some_and(|at| at + 1 == state.forward.len())
        && rules.len() == state.own.len()
        && { rules.iter().zip(&state.own) }.all(|(rule, found)| rule.is(found));
    (!is_current).then_some(ChainChange::Install(rules))
}

fn rules(spec: ChainSpec<'_>, protect: bool) -> Vec<DeviceRule> {
    let accept = |input, output| DeviceRule::new(input, output, Verdict::Accept);
    let mut rules = Vec::new();
    // Bridges such as `br-lan` only look like Docker's.
    for link in spec.links {
        if link.starts_with("br-")
            && !crate::names::is_docker_bridge(link)
            && !spec.bridges.contains(link)
        {
            rules.extend(
                spec.devices
                    .iter()
                    .map(|own| accept(Some(*own), Some(link.as_str()))),
            );
            rules.push(DeviceRule::new(None, Some(link), Verdict::Return));
        }
    }
    let has_prefix = |name: &str| {
        { DOCKER_PREFIXES.iter() }.any(|prefix| name.as_bytes().starts_with(&device_bytes(prefix)))
    };
    let named = spec.bridges.iter().map(String::as_str);
    let docker = DOCKER_PREFIXES
        .into_iter()
        .chain(named.filter(|name| !has_prefix(name)));
    let verdict = if protect {
        Verdict::Drop
    } else {
        Verdict::Return
    };
    rules.extend(docker.map(|bridge| DeviceRule::new(None, Some(bridge), verdict.clone())));
    for own in spec.devices {
        rules.extend([accept(Some(*own), None), accept(None, Some(*own))]);
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(links: &[&str], bridges: &[&str]) -> Vec<String> {
        let owned = |name: &&str| (*name).to_owned();
        let spec = ChainSpec {
            devices: &["weft-gw"],
            links: &links.iter().map(owned).collect::<Vec<_>>(),
            bridges: &bridges.iter().map(owned).collect(),
            enabled_forwarding: false,
        };
        let line = |rule: DeviceRule| {
            let [from, to] = [rule.input, rule.output].map(Option::unwrap_or_default);
            format!("{from}>{to} {:?}", rule.verdict)
        };
        rules(spec, false).into_iter().map(line).collect()
    }

    #[test]
    fn only_dockers_bridges_are_spared() {
        let links = ["br-0123456789ab", "br-lan", "br-mine", "docker0", "mine"];
        assert_eq!(
            lines(&links, &["br-mine", "docker0", "mine"]),
            [
                "weft-gw>br-lan Accept",
                ">br-lan Return",
                ">docker+ Return",
                ">br-+ Return",
                ">mine Return",
                "weft-gw> Accept",
                ">weft-gw Accept",
            ]
        );
    }
}
