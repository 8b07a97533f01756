//! Attaches namespaces to networks and detaches them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;
use weft_api::lookup;
use weft_api::plugin::ContainerNames;
use weft_api::types::{ApiError, AttachRequest, Endpoint, ErrorCode, Warning};
use weft_base::backoff::Backoff;
use weft_model::command::{Command, EndpointSpec, RefusalKind};
use weft_model::{BackendState, EndpointId, EndpointKind, NetworkId, NodeId, Revision};
use weft_node::events::EventSink;
use weft_node::kernel_state::KernelState;
use weft_raft::control::ProposeError;

use super::daemon::{Daemon, PROPOSE_TIMEOUT};
use super::endpoint_spec::spec;
use super::services::{self, PriorState};
use super::{drain, host_ports, idle_services, runtime_containers};

/// Timeout for this node's kernel to apply a change.
pub(super) const PROGRAM_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for the cluster to mark a new backend ready. The request succeeds regardless.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the kernels of the network's other nodes. A slower node does not hold back an endpoint that
/// already works towards all others.
const PEERS_TIMEOUT: Duration = Duration::from_millis(250);
/// First and longest pause between progress requests to the leader.
const PEERS_POLL: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(4));

/// Attaches a namespace. Responds when this node's kernel has the endpoint, and usually those of the
/// network's other nodes too. A failure leaves no endpoint behind.
pub(super) async fn attach(
    daemon: Daemon,
    mut request: AttachRequest,
) -> Result<Endpoint, ApiError> {
    let this = daemon.this()?;
    if let Some(publish) = &request.publish {
        let name = publish.name.as_ref().or(request.name.as_ref());
        idle_services::make_room(&daemon, name, &publish.ports, None).await?;
    }
    let are_reserved = request
        .container
        .as_ref()
        .is_some_and(|it| it.reserves_ports);
    let names = match request.container.clone() {
        Some(container) => {
            Some(runtime_containers::prepare(&daemon, &mut request, container).await?)
        }
        None => None,
    };
    let spec = spec(&daemon, this, request)?;
    let before = match &spec.new_service {
        Some(service) => Some(PriorState::new(&daemon, &service.ports).await),
        None => None,
    };
    remove_predecessor(
        &daemon,
        (spec.network, &spec.name),
        &spec.attachment.boot_id,
    )
    .await?;
    host_ports::prepare(&daemon, &spec, are_reserved).await?;
    let row = match &names {
        Some(names) => daemon.create_named(spec, names).await?,
        None => create(&daemon, spec).await?,
    };
    match complete(&daemon, row.clone(), names).await {
        Ok(row) => {
            let row = taking_traffic(&daemon, row).await;
            wait_for_peers(&daemon, &row).await;
            Ok(Endpoint {
                warnings: warnings(&daemon, &row, before).await.unwrap_or_default(),
                ..daemon.describe(&row, None)
            })
        }
        Err(error) => {
            daemon
                .events
                .expect_removal(row.id, format!("it could not be attached: {error}"));
            let undo = Command::RemoveEndpoint { id: row.id };
            if let Err(undo) = daemon.control.propose(undo, PROPOSE_TIMEOUT).await {
                warn!(endpoint = %row.id, error = %undo, "cannot undo a failed attach");
            }
            Err(error)
        }
    }
}

/// Gives a new endpoint the remaining names of its container, and waits for the kernel.
async fn complete(
    daemon: &Daemon,
    mut row: Arc<weft_model::Endpoint>,
    names: Option<ContainerNames>,
) -> Result<Arc<weft_model::Endpoint>, ApiError> {
    if let Some(names) = names {
        let refused = daemon.name(row.id, &names).await?;
        row = runtime_containers::set_missing(daemon, row.id, refused).await?;
    }
    programmed(daemon, &row).await?;
    daemon.observer().expect_container().await;
    daemon.observer().locate_container(row.clone()).await;
    Ok(row)
}

/// Removes an endpoint of this node with the same name whose namespace is gone. A container that restarts
/// immediately arrives before the agent has noticed the end of its predecessor.
pub(crate) async fn remove_predecessor(
    daemon: &Daemon,
    (network, name): (NetworkId, &str),
    boot_id: &str,
) -> Result<(), ApiError> {
    let this = daemon.this()?;
    let holder = daemon.control.with_index(|_, index| {
        let mut rows = index.endpoints_on(this);
        rows.find(|row| row.network == network && row.name.eq_ignore_ascii_case(name))
            .cloned()
    });
    match holder {
        Some(row) if has_ended(&row, boot_id).await => remove(daemon, row.id).await,
        _ => Ok(()),
    }
}

/// Whether the container of a local endpoint has ended.
pub(super) async fn has_ended(row: &weft_model::Endpoint, boot_id: &str) -> bool {
    let place = weft_translate::netns(&row.attachment);
    // The path may be on a file system that does not respond.
    let is_gone = || tokio::task::spawn_blocking(move || place.is_gone());
    !row.attachment.is_reserved()
        && (row.attachment.boot_id != boot_id || is_gone().await.unwrap_or_default())
}

/// Removes a local endpoint, if it still exists, and waits for the kernel.
pub(super) async fn remove_now(daemon: &Daemon, id: EndpointId) -> Result<(), ApiError> {
    remove(daemon, id).await?;
    seen(daemon, daemon.control.with_view(|view| view.revision))
        .await
        .map(drop)
}

async fn remove(daemon: &Daemon, id: EndpointId) -> Result<(), ApiError> {
    match daemon.propose(Command::RemoveEndpoint { id }).await {
        Err(error) if error.code != ErrorCode::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Creates the endpoint. Unless addresses are requested, it gets those of the last endpoint with its name on
/// this node, if they are free.
pub(super) async fn create(
    daemon: &Daemon,
    spec: EndpointSpec,
) -> Result<Arc<weft_model::Endpoint>, ApiError> {
    let former = daemon.former.of(spec.network, &spec.name);
    if let Some(former) = former.filter(|_| spec.ipv4.is_none() && spec.ipv6.is_none()) {
        let mut again = spec.clone();
        (again.ipv4, again.ipv6) = (former.ipv4, former.ipv6);
        let created = daemon.propose_endpoint(Command::CreateEndpoint(Box::new(again)));
        match created.await {
            // The addresses are taken, or the network's subnets have changed.
            Err(error) if matches!(error.code, ErrorCode::Conflict | ErrorCode::Invalid) => {}
            created => return created,
        }
    }
    daemon
        .propose_endpoint(Command::CreateEndpoint(Box::new(spec)))
        .await
}

/// Returns warnings about the ports of the service that was created with an endpoint.
async fn warnings(
    daemon: &Daemon,
    row: &weft_model::Endpoint,
    before: Option<PriorState>,
) -> Option<Vec<Warning>> {
    let before = before?;
    let made = daemon
        .control
        .with_view(|view| view.services.get(&row.service?).cloned())?;
    services::new_warnings(daemon, &made, &before).await.ok()
}

/// Removes an endpoint; responds when this node's kernel has removed it. Drains a member of a service first,
/// unless forced.
pub(super) async fn detach(
    daemon: Daemon,
    wanted: String,
    force: bool,
) -> Result<Endpoint, ApiError> {
    let this = daemon.this()?;
    let row = daemon.endpoint_called(&wanted, lookup::endpoint).await?;
    if row.node != this && !force {
        let node = daemon.control.with_view(|view| {
            view.nodes
                .get(&row.node)
                .map_or_else(|| row.node.to_string(), |n| n.name.clone())
        });
        return Err(ApiError::new(
            ErrorCode::Conflict,
            format!(
                "endpoint `{}` is on node {node}; detach it there, or use --force",
                row.display_name()
            ),
        ));
    }
    let was = daemon.describe(&row, None);
    if !force {
        drain::drain(&daemon, &row).await?;
    }
    let reason = match row.kind {
        _ if row.node != this => "another node has detached it with --force",
        EndpointKind::Docker { .. } => "its Docker container has stopped or was disconnected",
        EndpointKind::Run { .. } => "its command has ended or was detached",
        EndpointKind::Attached | EndpointKind::Host => "it was detached",
    };
    daemon.events.expect_removal(row.id, reason.to_owned());
    let remove = Command::RemoveEndpoint { id: row.id };
    let applied = match daemon.control.propose(remove, PROPOSE_TIMEOUT).await {
        Ok(applied) => applied,
        // Another client removed it in the meantime.
        Err(ProposeError::Refused(refusal)) if refusal.kind == RefusalKind::NotFound => {
            return Ok(was);
        }
        Err(error) => return Err(error.into()),
    };
    if row.node == this {
        // The row is gone either way; `status` shows kernel errors.
        let _ = seen(&daemon, applied.revision).await;
    }
    Ok(was)
}

/// Waits until the kernel reflects the revision that created the endpoint.
pub(crate) async fn programmed(
    daemon: &Daemon,
    row: &Arc<weft_model::Endpoint>,
) -> Result<(), ApiError> {
    let kernel = seen(daemon, row.revision).await?;
    if let Some(why) = kernel.failure(row) {
        return Err(ApiError::failed(format!(
            "endpoint `{}` cannot be attached: {why}",
            row.name
        )));
    }
    if daemon
        .control
        .with_view(|view| view.endpoints.contains_key(&row.id))
    {
        Ok(())
    } else {
        Err(ApiError::failed(format!(
            "endpoint `{}` was removed because its namespace no longer exists",
            row.name
        )))
    }
}

/// Waits briefly until a member of a service is ready, if it has a container and needs no health check: a client
/// that then removes another backend loses no request.
pub(super) async fn taking_traffic(
    daemon: &Daemon,
    row: Arc<weft_model::Endpoint>,
) -> Arc<weft_model::Endpoint> {
    let Some(service) = row.service.filter(|_| !row.attachment.is_reserved()) else {
        return row;
    };
    let mut changes = daemon.control.subscribe();
    let reached = async {
        // The first item is the current state.
        while changes.next().await.is_some() {
            let (now, waits) = daemon.control.with_view(|view| {
                let now = view.endpoints.get(&row.id).cloned();
                let service = view.services.get(&service);
                (
                    now,
                    service.is_some_and(|service| service.settings.health.is_none()),
                )
            });
            let starting = |row: &Arc<weft_model::Endpoint>| {
                row.backend == BackendState::Starting && row.hold.is_none()
            };
            if !waits || !now.as_ref().is_some_and(starting) {
                return now;
            }
        }
        None
    };
    let reached = tokio::time::timeout(READY_TIMEOUT, reached).await;
    reached.ok().flatten().unwrap_or(row)
}

/// Waits briefly until the network's other nodes know the endpoint. Otherwise the first reply to it may need
/// an ARP request that no node answers yet, and that is repeated only after a second (RFC 1122 section
/// 2.3.2.1).
pub(super) async fn wait_for_peers(daemon: &Daemon, row: &weft_model::Endpoint) {
    let mut others: BTreeSet<NodeId> = daemon
        .control
        .with_index(|_, index| index.nodes(row.network).collect());
    others.remove(&row.node);
    if others.is_empty() {
        return;
    }
    let deadline = Instant::now() + PEERS_TIMEOUT;
    let mut pause = PEERS_POLL.first;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        // The response omits nodes that are down, so there is no wait for them.
        let Ok(applied) = daemon.control.applied(left).await else {
            return;
        };
        let behind = |node: &NodeId| applied.get(node).is_some_and(|at| *at < row.revision);
        if left.is_zero() || !others.iter().any(behind) {
            return;
        }
        // Slow nodes are busy, and each question costs them time.
        tokio::time::sleep(pause.max(PEERS_TIMEOUT.saturating_sub(left) / 4).min(left)).await;
        pause = PEERS_POLL.after(pause);
    }
}

async fn seen(daemon: &Daemon, revision: Revision) -> Result<Arc<KernelState>, ApiError> {
    let mut follow = daemon.kernel.clone();
    let reached = tokio::time::timeout(
        PROGRAM_TIMEOUT,
        follow.wait_for(|state| state.seen >= revision),
    );
    match reached.await {
        Ok(Ok(state)) => Ok(state.clone()),
        _ => Err(ApiError::new(
            ErrorCode::TimedOut,
            format!("this node did not apply revision {revision} within {PROGRAM_TIMEOUT:?}"),
        )),
    }
}
