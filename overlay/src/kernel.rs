//! Reads and changes the kernel's state of overlay networks.

mod announce;
mod leftover;
mod network;
mod probe;
pub(crate) mod read;
mod tunnels;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use netlink_packet_route::link::InfoKind;
use weft_netns::engine::{
    self, LinkView, Outcome, Place, Reconciler, Session, Unavailable, requests,
};
use weft_netns::{Netns, NetnsError};

use self::network::Network;
use crate::names;
use crate::plan::{ObservedNetwork, network_fault};
use crate::sources::FilterTable;
use crate::spec::SandboxSpec;
use crate::{ApplyError, ReconcileReport};

pub(crate) use leftover::remove_former;
pub(crate) use network::{OverlayContext, Scope};
pub(crate) use probe::probe;
pub(crate) use tunnels::{test_device, tunnel_ports, unprivileged_from};

/// Makes one network's state in the kernel match its spec, or removes it, with at most `limit` steps. Returns the
/// report, and whether steps remain. Blocks.
pub(crate) fn reconcile(
    context: &OverlayContext,
    id: &str,
    (spec, scope): (Option<&SandboxSpec>, Scope<'_>),
    limit: usize,
) -> (ReconcileReport, bool) {
    let mut network = Network {
        context,
        id,
        spec,
        scope: Some(scope),
        observed: ObservedNetwork::default(),
        filter: FilterTable::default(),
    };
    let fault = spec.and_then(|spec| network_fault(id, spec));
    let fault = fault.or_else(|| id_fault(id));
    let outcome = run(&context.host, fault, &mut network, limit);
    let is_cut = outcome.is_cut;
    (report(id, outcome, network.observed.unavailable), is_cut)
}

/// Runs a reconciliation in a new session, unless its spec has a fault.
pub(crate) fn run(
    host: &Arc<Netns>,
    fault: Option<String>,
    component: &mut impl Reconciler,
    limit: usize,
) -> Outcome {
    let session = match fault {
        Some(reason) => Err(ApplyError::new("check the settings", reason)),
        None => Session::new(host.clone()).map_err(|e| ApplyError::new("open a netlink socket", e)),
    };
    match session {
        Ok(mut session) => engine::reconcile(&mut session, component, limit),
        Err(error) => Outcome {
            failed: Some(error),
            ..Outcome::default()
        },
    }
}

/// Rejects ids that are unsafe in a path.
pub(crate) fn id_fault(network: &str) -> Option<String> {
    (!names::is_id(network)).then(|| format!("invalid network id `{network}`"))
}

/// Returns the report of one network.
pub(crate) fn report(
    network: &str,
    outcome: Outcome,
    unavailable: BTreeMap<String, Unavailable>,
) -> ReconcileReport {
    let mut report = ReconcileReport {
        ops: outcome.done,
        failed: BTreeMap::from_iter(outcome.failed.map(|error| (network.to_owned(), error))),
        endpoints_gone: BTreeSet::new(),
        endpoints_failed: outcome.endpoints,
    };
    for (id, why) in unavailable {
        match why {
            Unavailable::Gone => drop(report.endpoints_gone.insert(id)),
            Unavailable::Unusable(reason) => drop(report.endpoints_failed.insert(id, reason)),
        }
    }
    report
}

/// Returns the networks that have a file in the directory.
pub(crate) fn present(netns_dir: &Path) -> Result<BTreeSet<String>, NetnsError> {
    let entries = weft_netns::list(netns_dir)?;
    Ok(entries.into_iter().map(|entry| entry.name).collect())
}

/// Removes links that a crash left in the host's namespace. Returns their number.
pub(crate) fn sweep_host(host: &Arc<Netns>) -> Result<usize, ApplyError> {
    let sweep = || {
        let mut session = Session::new(host.clone())?;
        let mut links = session.links(&Place::Host)?;
        links.retain(is_left_over);
        for LinkView { name, .. } in &links {
            tracing::info!(link = name, "removing a link from an interrupted operation");
            let removed = session.rtnl(&Place::Host)?.change(&requests::delete(name));
            removed.map_err(|error| format!("{name}: {error}"))?;
        }
        Ok(links.len())
    };
    let doing = "remove leftover links from the host's namespace";
    sweep().map_err(|reason: String| ApplyError::new(doing, reason))
}

/// Recognises a VXLAN device that was not moved into its sandbox, and a sandbox's end of a veth pair. If the host
/// itself is an endpoint, the container's end belongs in the host's namespace; the endpoint chooses its name, which
/// never equals a port's.
fn is_left_over(view: &LinkView) -> bool {
    let owner = view.link.alias();
    let owner = owner.and_then(|alias| alias.strip_prefix(names::ALIAS_PREFIX));
    match (&view.driver, owner) {
        (Some(InfoKind::Vxlan), _) => names::is_host_vxlan(&view.name),
        (Some(InfoKind::Veth), Some(owner)) => view.name == names::port(owner),
        _ => false,
    }
}
