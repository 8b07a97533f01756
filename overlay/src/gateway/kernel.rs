//! Reads and changes the gateway's state in the kernel.

mod observe;
mod sources;
mod view;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use weft_netns::Netns;
use weft_netns::engine::{Place, Reconciler, Session, Step};

pub(super) use self::sources::source_routes;
use super::plan::{self, Assigned, GatewayStep};
use super::spec::GatewaySpec;
use super::{Admission, GatewayReport, forwarding};
use crate::sources::{FilterStep, FilterTable};
use crate::{ApplyError, kernel};

/// Namespace of the gateway's bridge.
#[derive(Clone, Copy)]
pub(super) struct Hub<'a> {
    /// File at which it is mounted.
    pub(super) path: &'a Path,
    /// Whether this kernel can filter bridged frames.
    pub(super) filters_sources: bool,
    pub(super) admission: Option<&'a Admission>,
}

/// Part of the gateway that a reconciliation changes.
pub(super) enum Scope {
    /// Everything.
    All,
    /// Some legs of an existing gateway, which the spec may lack. `taken` has the addresses of the others.
    Legs {
        keys: BTreeSet<String>,
        taken: BTreeSet<Ipv4Addr>,
    },
}

/// Reconciles the gateway with the spec, or removes it, with at most `limit` steps. Returns the report, and
/// whether steps remain. Blocks.
pub(super) fn reconcile(
    host: &Arc<Netns>,
    hub: Hub<'_>,
    (spec, scope): (Option<&GatewaySpec>, Scope),
    limit: usize,
) -> (GatewayReport, bool) {
    let mut gateway = Gateway {
        hub,
        filter: FilterTable::default(),
        spec,
        scope,
        assigned: Assigned::default(),
        no_mesh: None,
    };
    let outcome = kernel::run(host, spec.and_then(GatewaySpec::fault), &mut gateway, limit);
    let mut assigned = gateway.assigned;
    assigned
        .legs
        .retain(|key, _| !outcome.endpoints.contains_key(key));
    assigned.failed.extend(outcome.endpoints);
    let report = GatewayReport {
        ops: outcome.done,
        legs: assigned.legs,
        failed: assigned.failed,
        gone: assigned.gone,
        own_way: assigned.own_way,
        error: outcome.failed.or(gateway.no_mesh),
    };
    (report, outcome.is_cut)
}

/// Reconciliation of the gateway.
struct Gateway<'a> {
    hub: Hub<'a>,
    filter: FilterTable,
    spec: Option<&'a GatewaySpec>,
    scope: Scope,
    /// Legs of the last attempt.
    assigned: Assigned,
    /// Error of the last attempt if the mesh interface was missing.
    no_mesh: Option<ApplyError>,
}

impl Reconciler for Gateway<'_> {
    type Custom = GatewayStep;

    fn plan(&mut self, session: &mut Session) -> Result<Vec<Step<Self::Custom>>, ApplyError> {
        let none = BTreeSet::new();
        let (keys, taken) = match &self.scope {
            Scope::Legs { keys, taken } => (Some(keys), taken),
            Scope::All => (None, &none),
        };
        self.filter = FilterTable::default();
        let observed = observe::observe(session, (self.hub, &mut self.filter), self.spec, keys);
        let observed = observed.map_err(|reason| ApplyError::new("read the gateway", reason))?;
        let Some(spec) = self.spec else {
            return Ok(plan::removal(&observed));
        };
        self.assigned = plan::assign(spec, &observed, taken);
        let steps = plan::plan(spec, &observed, &self.assigned);
        self.no_mesh = spec
            .meshes()
            .find(|mesh| !observed.meshes.contains(&mesh.ifname))
            .map(|mesh| {
                let reason = format!("interface {} does not exist or is down", mesh.ifname);
                ApplyError::new("route replies through other nodes", reason)
            });
        Ok(steps)
    }

    fn perform(&mut self, session: &mut Session, step: &GatewayStep) -> Result<(), String> {
        match step {
            GatewayStep::EnableForwarding(family) => {
                forwarding::enable(&*session.netns(&Place::Host)?, *family)
            }
            GatewayStep::Filter(step) => {
                self.filter.perform(session, step)?;
                let admission = self
                    .hub
                    .admission
                    .filter(|_| !matches!(step, FilterStep::Reject(_)));
                admission.map_or(Ok(()), |admit| admit.0())
            }
        }
    }
}
