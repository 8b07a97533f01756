//! Reports where the fast path is active, and its faults.

use weft_api::types::{Advice, Cause, FastPathStatus};
use weft_model::cause::first_of;
use weft_model::{FastPathMode, Network, Node, View};
use weft_node::tunnels::Tunnels;
use weft_overlay::fast::{self, FastPath, FastPathFaults};

/// Hosts that a warning names.
const NAMED: usize = 3;

/// Returns this node's state of the networks that may have a fast path.
pub(super) fn status(path: &FastPath, view: &View) -> Vec<FastPathStatus> {
    let states = view.networks.values().filter_map(|row| {
        // A single node has no tunnels for published ports.
        let gateway = || path.state(fast::GATEWAY).filter(|_| row.ingress);
        let state = path.state(&row.id.to_string()).or_else(gateway);
        let (active, reason) = match (row.settings.fast_mode(), state) {
            (FastPathMode::Off, _) => return None,
            (_, Some(state)) => (state.is_active, state.reason),
            (FastPathMode::Auto, None) if !view.encrypts(row) => return None,
            (_, None) => {
                let unused = || "it has no endpoint on this host".to_owned();
                (false, Some(obstacle(view, row).unwrap_or_else(unused)))
            }
        };
        Some(FastPathStatus {
            network: row.name.clone(),
            active,
            reason,
        })
    });
    let mut states: Vec<_> = states.collect();
    states.sort_by(|a, b| a.network.cmp(&b.network));
    states
}

/// Describes a fault of this host's fast path. `tunnels` have the verdicts on the ordinary one.
pub(super) fn fault(faults: &FastPathFaults, view: &View, tunnels: &Tunnels) -> Option<Advice> {
    if let Some(error) = &faults.probe_error {
        let reason = format!(
            "networks with --fast-path=auto take the ordinary path, because the fast one cannot be probed: {error}"
        );
        let remedy = "remove that cause; the agent keeps trying";
        return Some(Advice::new(Cause::FastPath, reason, remedy));
    }
    // A lossy tunnel has its own finding.
    let fails = |node: &&Node| {
        faults.failing.contains(&node.data_path_addr)
            && tunnels
                .verdict(node.id, false)
                .is_some_and(|verdict| verdict.fault.is_none())
    };
    let nodes = view.nodes.values().map(|node| &**node).filter(fails);
    let mut names: Vec<_> = nodes.map(|node| node.name.clone()).collect();
    names.sort();
    let reason = format!(
        "probes to {} fail only on the fast path: networks with --fast-path=auto avoid it, but those with \
         --fast-path=true lose packets",
        first_of(&names, NAMED)
    );
    let remedy = "look for tc filters at the uplink's egress, and for switches that need marks of this host's \
                  firewall, or set --fast-path=false with 'weft network update'";
    (!names.is_empty()).then(|| Advice::new(Cause::FastPath, reason, remedy))
}

/// Warns of a setting without effect.
pub(super) fn warning(view: &View, row: &Network) -> Option<String> {
    let why = row.settings.fast_path.then(|| obstacle(view, row))??;
    Some(format!("--fast-path has no effect here: {why}"))
}

fn obstacle(view: &View, row: &Network) -> Option<String> {
    if view.encrypts(row) {
        return Some("the network is encrypted".to_owned());
    }
    fast::probe().err()
}
