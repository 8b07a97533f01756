//! Applies overdue drains and removes retired rows, while this node leads.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tracing::debug;
use weft_api::types::ApiError;
use weft_base::mutex::lock;
use weft_model::limits::BACKENDS_PER_COMMAND;
use weft_tasks::leftovers::{self, Input};

use crate::shared::{Shared, now_ms};

/// Shortest time between two searches.
const PAUSE: Duration = Duration::from_millis(200);

/// Never returns.
pub(crate) async fn remove(shared: Arc<Shared>) {
    let mut changed = shared.changed.subscribe();
    loop {
        changed.mark_unchanged();
        let is_waiting = round(&shared).await.unwrap_or_else(|error| {
            debug!(%error, "cannot end what tasks have left yet");
            true
        });
        sleep(PAUSE).await;
        if !is_waiting {
            let _ = changed.changed().await;
        }
    }
}

/// Returns whether more may become due.
async fn round(shared: &Shared) -> Result<bool, ApiError> {
    let backend = &shared.backend;
    let (Some(workloads), true) = (backend.workloads(), backend.is_leader()) else {
        return Ok(false);
    };
    let (versions, down) = (shared.versions(&workloads), lock(&shared.down).clone());
    let found = shared.plugin().with_index(|view, index| {
        leftovers::find(Input {
            view,
            index,
            workloads: &workloads,
            versions: &versions,
            down: &down,
            now_ms: now_ms(),
        })
    });
    for batch in found.drains.chunks(BACKENDS_PER_COMMAND) {
        backend.withdraw(batch).await?;
    }
    // A row may have ended by itself meanwhile. The next round sees what remains.
    let services = found.services.iter().map(ToString::to_string);
    join_all(services.map(|id| backend.service_remove(id))).await;
    let endpoints = found.endpoints.iter().map(ToString::to_string);
    join_all(endpoints.map(|id| backend.detach(id, true))).await;
    let networks = found.networks.iter().map(ToString::to_string);
    join_all(networks.map(|id| backend.network_remove(id))).await;
    Ok(found.is_waiting)
}
