//! Waits until the kernels of all nodes have applied a revision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use weft_api::types::{ApiError, ErrorCode};
use weft_api::{WaitFor, lookup};
use weft_model::{NodeId, Revision, View};

use super::daemon::Daemon;

/// Applied revision of each ready node.
pub(super) type AppliedMap = BTreeMap<NodeId, Revision>;

/// Interval between requests to the leader.
pub(super) const ASK_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of a request.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until the kernels of this node and of all ready nodes have applied a change.
pub(super) async fn wait(
    daemon: &Daemon,
    what: WaitFor,
    timeout: Duration,
) -> Result<Revision, ApiError> {
    let this = daemon.this()?;
    let target = match what {
        WaitFor::Revision(_) => daemon
            .control
            .with_view(|view| WaitCondition::of(view, what))?,
        _ => { daemon.everything().await? }.with_view(|view| WaitCondition::of(view, what))?,
    };
    let wanted = target.revision;
    // A failed endpoint does not hold up the applied revision; only its own node knows of the failure.
    let failure = || {
        let mut own = target.endpoints.iter().filter(|row| row.node == this);
        own.find_map(|row| {
            let why = daemon.describe(row, None).error?;
            Some(format!(
                "endpoint `{}` cannot be attached: {why}",
                row.display_name()
            ))
        })
    };
    let deadline = Instant::now() + timeout;
    loop {
        let asked = applied(daemon, ASK_TIMEOUT.min(timeout)).await;
        let behind = match &asked {
            Ok(applied) => outdated_nodes(applied, wanted),
            Err(_) => Vec::new(),
        };
        let failure = failure();
        if asked.is_ok() && behind.is_empty() && failure.is_none() {
            return Ok(wanted);
        }
        if Instant::now() >= deadline {
            return match (asked, failure) {
                (Err(error), _) => Err(error),
                (Ok(_), Some(why)) if behind.is_empty() => {
                    Err(ApiError::new(ErrorCode::TimedOut, why))
                }
                (Ok(_), _) => Err(timeout_error(daemon, wanted, timeout, &behind)),
            };
        }
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}

/// Asks the leader for the revisions that the kernels of the ready nodes have applied.
pub(super) async fn applied(daemon: &Daemon, timeout: Duration) -> Result<AppliedMap, ApiError> {
    let mut applied = daemon.control.applied(timeout).await?;
    // After a restart, this node is not ready for the leader yet.
    applied.insert(daemon.this()?, daemon.kernel.borrow().applied);
    Ok(applied)
}

/// State to wait for.
struct WaitCondition {
    revision: Revision,
    /// Endpoints that must be ready as well.
    endpoints: Vec<Arc<weft_model::Endpoint>>,
}

impl WaitCondition {
    fn of(view: &View, what: WaitFor) -> Result<Self, ApiError> {
        let (own, endpoints) = match what {
            WaitFor::Revision(revision) => (revision, Vec::new()),
            WaitFor::Endpoint(name) => (0, vec![lookup::container(view, &name)?.clone()]),
            WaitFor::Service(name) => {
                let service = lookup::service(view, &name)?;
                let members = lookup::members(view, service.id).cloned();
                (service.revision, members.collect())
            }
        };
        let revisions = endpoints.iter().map(|row| row.revision);
        Ok(Self {
            revision: revisions.fold(own, Revision::max),
            endpoints,
        })
    }
}

/// Returns the nodes that have not applied the revision yet.
fn outdated_nodes(applied: &AppliedMap, wanted: Revision) -> Vec<(NodeId, Revision)> {
    applied
        .iter()
        .filter(|(_, revision)| **revision < wanted)
        .map(|(node, revision)| (*node, *revision))
        .collect()
}

fn timeout_error(
    daemon: &Daemon,
    wanted: Revision,
    timeout: Duration,
    behind: &[(NodeId, Revision)],
) -> ApiError {
    let nodes = daemon.control.with_view(|view| {
        let name = |id: &NodeId| {
            view.nodes
                .get(id)
                .map_or_else(|| id.to_string(), |n| n.name.clone())
        };
        let each: Vec<String> = behind
            .iter()
            .map(|(id, at)| format!("{} is at {at}", name(id)))
            .collect();
        each.join(", ")
    });
    ApiError::new(
        ErrorCode::TimedOut,
        format!(
            "some nodes have not applied revision {wanted} after {timeout:?}: {nodes}; \
             'weft status' there shows the reason"
        ),
    )
}
