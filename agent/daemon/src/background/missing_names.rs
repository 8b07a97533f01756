//! Gives containers of CNI and netavark the names that were taken when they started, as soon as these are free.

use tokio_util::sync::CancellationToken;
use tracing::debug;
use weft_api::types::ApiError;
use weft_model::{Endpoint, EndpointIndex, MISSING_NAMES, REPLICA_SET, WatchItem};

use super::follow_up::{RETRY, after_changes};
use crate::api::daemon::Daemon;
use crate::api::runtime_containers::set_missing;

/// Adds missing names after changes that may have freed them, until `stop`.
pub(crate) async fn keep(daemon: Daemon, stop: CancellationToken) {
    let follow = after_changes(&daemon, RETRY, may_free_names, || async {
        let added = add_missing(&daemon).await;
        if let Err(error) = &added {
            debug!(%error, "cannot add missing names yet");
        }
        added.is_ok()
    });
    stop.run_until_cancelled(follow).await;
}

fn may_free_names(item: &WatchItem) -> bool {
    match item {
        WatchItem::Snapshot(_) => true,
        WatchItem::Changes { changes, .. } => !changes.is_empty(),
    }
}

async fn add_missing(daemon: &Daemon) -> Result<(), ApiError> {
    let Ok(this) = daemon.this() else {
        return Ok(());
    };
    let rows: Vec<_> = daemon.control.with_index(|_, index| {
        let rows = index.endpoints_on(this);
        let rows =
            rows.filter_map(|row| Some((row.labels.get(MISSING_NAMES)?.clone(), row.clone())));
        // Each refusal costs an entry in the log, and every worker may have a container with the same name.
        rows.filter(|(names, row)| !names.split(' ').all(|name| is_held(index, row, name)))
            .collect()
    });
    for (names, row) in rows {
        let names = names.split(' ').map(str::to_owned).collect();
        set_missing(daemon, row.id, daemon.add_aliases(&row, names).await?).await?;
    }
    Ok(())
}

/// Whether a container of another node, which is no replica, has a name in the endpoint's network.
fn is_held(index: &EndpointIndex, row: &Endpoint, name: &str) -> bool {
    let set = row.labels.get(REPLICA_SET);
    index.endpoints(row.network).any(|other| {
        other.node != row.node
            && other.names().any(|held| held.eq_ignore_ascii_case(name))
            && !set.is_some_and(|set| other.is_replica_of(set))
    })
}
