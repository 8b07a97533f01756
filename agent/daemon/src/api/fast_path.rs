//! Reports where the fast path is active.

use weft_api::types::FastPathStatus;
use weft_model::{FastPathMode, Network, View};
use weft_overlay::fast::{self, FastPath};

/// Returns this node's state of the networks that may have a fast path.
pub(super) fn status(path: &FastPath, view: &View) -> Vec<FastPathStatus> {
    let states = view.networks.values().filter_map(|row| {
        // A single node has no tunnels for published ports.
        let gateway = || path.state(fast::GATEWAY).filter(|_| row.ingress);
        let state = path.state(&row.id.to_string()).or_else(gateway);
        let (active, reason) = match (row.settings.fast_mode(), state) {
            (FastPathMode::Off, _) => return None,
            (_, Some(state)) => (state.is_active, state.reason),
            (FastPathMode::Auto, None) if !row.settings.encrypted => return None,
            (_, None) => {
                let unused = || "it has no endpoint on this host".to_owned();
                (false, Some(obstacle(row).unwrap_or_else(unused)))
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

/// Warns of a setting without effect.
pub(super) fn warning(row: &Network) -> Option<String> {
    let why = row.settings.fast_path.then(|| obstacle(row))??;
    Some(format!("--fast-path has no effect here: {why}"))
}

fn obstacle(row: &Network) -> Option<String> {
    if row.settings.encrypted {
        return Some("the network is encrypted".to_owned());
    }
    fast::probe().err()
}
