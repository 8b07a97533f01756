//! Follows the cluster: announces changes, and measures for how long nodes are down.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{Instant, sleep_until};
use weft_base::mutex::lock;
use weft_model::{Change, Node, NodeStatus, WatchItem};
use weft_tasks::plan::LOST_AFTER;

use crate::shared::Shared;

/// Resolution of the measurement.
const STEP: Duration = Duration::from_millis(500);

/// Never returns while the agent runs.
pub(crate) async fn follow(shared: Arc<Shared>) {
    let mut items = shared.backend.watch();
    let (mut seen, mut measured, mut is_counting) = (None, Instant::now(), false);
    loop {
        let is_relevant = tokio::select! {
            item = items.next() => match item {
                Some(item) => concerns_tasks(&item),
                None => return,
            },
            () = sleep_until(measured + STEP), if is_counting => {
                if !shared.backend.has_leader() {
                    measured = Instant::now();
                    continue;
                }
                true
            }
        };
        let workloads = shared.backend.workloads();
        let now = Some((
            workloads.as_ref().map(|all| all.revision),
            shared.backend.is_leader(),
        ));
        let is_changed = seen != now;
        seen = now;
        if !is_changed && !is_relevant {
            continue;
        }
        // No node can report its return without a leader, or while this process is suspended.
        let passed =
            (is_counting && shared.backend.has_leader()).then(|| measured.elapsed().min(2 * STEP));
        measured = Instant::now();
        // Docker counts only on nodes that have had it, and only managers know its state.
        let is_down = |node: &&Arc<Node>| match &workloads {
            Some(all) if all.engines.contains_key(&node.id) => !all.is_up(node),
            _ => node.status == NodeStatus::Down,
        };
        let nodes: Vec<_> = shared.plugin().with_view(|view| {
            view.nodes
                .values()
                .filter(is_down)
                .map(|node| node.id)
                .collect()
        });
        let mut down = lock(&shared.down);
        let time = |id| {
            down.get(&id)
                .map_or(Duration::ZERO, |time| *time + passed.unwrap_or_default())
        };
        *down = nodes.into_iter().map(|id| (id, time(id))).collect();
        is_counting = down.values().any(|time| *time < LOST_AFTER);
        shared.changed.send_replace(());
    }
}

fn concerns_tasks(item: &WatchItem) -> bool {
    let WatchItem::Changes { changes, .. } = item else {
        return true;
    };
    changes.iter().any(|change| {
        !matches!(
            change,
            Change::Endpoint(_)
                | Change::EndpointGone(_)
                | Change::Service(_)
                | Change::ServiceGone(_)
                | Change::Policy(_)
                | Change::PolicyGone(_)
                | Change::FloatingIp(_)
                | Change::FloatingIpGone(_)
        )
    })
}
