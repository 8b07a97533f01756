//! Drains the connections of a backend before its removal, in two phases through the Raft log.
//!
//! The only stored state is the final `Draining` state of the endpoint's row. If the agent ends or loses the
//! managers during a detach, the backend receives no new flows, and the next detach completes the removal.

use std::time::Duration;

use tracing::{debug, info};
use weft_api::types::ApiError;
use weft_model::command::{Command, EndpointChange};
use weft_model::{BackendState, Endpoint, EndpointMode, Hold, Revision};
use weft_node::service_plane::server_flows::{BackendContainer, Clients};
use weft_swarm::IsLost;

use super::confirmation::confirm;
use super::daemon::{Daemon, PROPOSE_TIMEOUT};

/// Interval between checks for remaining flows.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Consecutive checks without flows before a backend counts as idle: a first packet may still be in transit.
const IDLE_CHECKS: u32 = 3;

/// Drains an endpoint of a service. First all nodes stop sending new flows, then existing flows may finish
/// within the service's drain timeout.
///
/// Returns at once if the endpoint is in no service, or if it is removed in the meantime, for example by a
/// second detach with `--force`.
///
/// # Errors
/// If the cluster state cannot be updated. Nothing has changed then.
pub(super) async fn drain(daemon: &Daemon, row: &Endpoint) -> Result<(), ApiError> {
    // A command or a runtime waits for the result, so nodes that are down do not delay it.
    drain_endpoint(daemon, row, &|_| true).await
}

async fn drain_endpoint(
    daemon: &Daemon,
    row: &Endpoint,
    is_lost: IsLost<'_>,
) -> Result<(), ApiError> {
    let Some(grace) = grace(daemon, row) else {
        return Ok(());
    };
    let draining = Command::SetBackends(vec![(row.id, BackendState::Draining)]);
    let told = daemon.control.propose(draining, PROPOSE_TIMEOUT).await?;
    tokio::select! {
        () = wait_for_drain(daemon, row, told.revision, grace, is_lost) => {}
        () = no_member(daemon, row) => {}
    }
    Ok(())
}

/// Drains the endpoint of a task, and then moves its UDP flows to other backends. They would otherwise stay until the
/// task has ended, and a program usually closes its socket first.
///
/// # Errors
/// If the cluster state cannot be updated.
pub(super) async fn drain_task(
    daemon: &Daemon,
    row: &Endpoint,
    is_lost: IsLost<'_>,
) -> Result<(), ApiError> {
    drain_endpoint(daemon, row, is_lost).await?;
    let exists = daemon
        .control
        .with_view(|view| view.endpoints.contains_key(&row.id));
    if !exists
        || clients(daemon, row)
            .await
            .is_ok_and(|clients| !clients.have_datagrams())
    {
        return Ok(());
    }
    let change = EndpointChange {
        hold: Some(Some(Hold::Stopping)),
        ..EndpointChange::default()
    };
    let stopping = Command::UpdateEndpoint {
        id: row.id,
        change: Box::new(change),
    };
    let told = daemon.control.propose(stopping, PROPOSE_TIMEOUT).await?;
    confirm(daemon, row, told.revision, is_lost).await;
    Ok(())
}

/// Returns the drain timeout of an endpoint's service; `None` without a service, or if the endpoint is reserved
/// and has never served.
fn grace(daemon: &Daemon, row: &Endpoint) -> Option<Duration> {
    let service = row.service.filter(|_| !row.attachment.is_reserved())?;
    daemon.control.with_view(|view| {
        let service = view.services.get(&service)?;
        Some(Duration::from_millis(
            service.settings.drain_timeout_ms.into(),
        ))
    })
}

async fn wait_for_drain(
    daemon: &Daemon,
    row: &Endpoint,
    revision: Revision,
    grace: Duration,
    is_lost: IsLost<'_>,
) {
    info!(endpoint = %row.id, ?grace, "draining");
    confirm(daemon, row, revision, is_lost).await;
    tokio::select! {
        () = tokio::time::sleep(grace) => debug!(endpoint = %row.id, "drain timeout expired"),
        () = idle(daemon, row) => debug!(endpoint = %row.id, "no connections left"),
    }
}

/// Waits until the backend has no flows left, and gets no new ones. Never returns if that cannot be determined.
async fn idle(daemon: &Daemon, row: &Endpoint) {
    let mode = daemon
        .control
        .with_view(|view| Some(view.services.get(&row.service?)?.mode));
    if mode == Some(EndpointMode::DnsRr) {
        // Clients may still have its address in their caches.
        tokio::time::sleep(Duration::from_secs(weft_lb::dns::TTL_S.into())).await;
    }
    let mut known = Clients::default();
    let mut idle = 0;
    while idle < IDLE_CHECKS {
        match clients(daemon, row).await.map(|now| known.have_left(now)) {
            Ok(true) => idle += 1,
            Ok(false) => idle = 0,
            Err(why) => {
                info!(endpoint = %row.id, why, "cannot count its connections");
                return std::future::pending().await;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn clients(daemon: &Daemon, row: &Endpoint) -> Result<Clients, String> {
    // Its container may lack the table that starts connection tracking.
    if let Some(why) = daemon.kernel.borrow().failure(row) {
        return Err(why.clone());
    }
    let container = daemon
        .control
        .with_index(|_, index| BackendContainer::of(index, row));
    let read = tokio::task::spawn_blocking(move || container.clients()).await;
    read.map_err(|error| error.to_string())?
}

/// Waits until the endpoint is removed or leaves its service.
async fn no_member(daemon: &Daemon, row: &Endpoint) {
    let mut changes = daemon.control.subscribe();
    let is_member = || {
        daemon.control.with_view(|view| {
            let row = view.endpoints.get(&row.id);
            row.is_some_and(|row| row.service.is_some())
        })
    };
    // The first item is the current state.
    while changes.next().await.is_some() {
        if !is_member() {
            return;
        }
    }
}
