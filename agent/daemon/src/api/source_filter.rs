//! Counts frames with forged source addresses from this node's endpoints. The kernel drops them.

use std::collections::BTreeMap;

use weft_model::{NodeId, View};
use weft_overlay::gateway::layout;
use weft_overlay::plan::names;
use weft_overlay::sources::{self, ForgedFrames};
use weft_translate::services::container_of;
use weft_translate::services::published::leg_key;

use super::daemon::Daemon;
use crate::metrics::{MetricKind, MetricsPage};

/// Frames that the source filters have dropped.
#[derive(Default)]
pub(super) struct Forged {
    /// By network id.
    networks: BTreeMap<String, ForgedFrames>,
    gateway: ForgedFrames,
}

/// Reads the number of dropped frames from the kernel.
pub(super) async fn forged(daemon: &Daemon) -> Forged {
    let (netns_dir, hub) = (daemon.netns_dir.clone(), daemon.hub.clone());
    let read = tokio::task::spawn_blocking(move || Forged {
        networks: sources::forged(&netns_dir),
        gateway: sources::forged_in(&hub).unwrap_or_default(),
    });
    read.await.unwrap_or_default()
}

/// Returns the number of dropped frames of all endpoints.
pub(super) fn total(forged: &Forged) -> u64 {
    let filters = forged.networks.values().chain([&forged.gateway]);
    filters
        .map(|filter| filter.others + filter.ports.values().sum::<u64>())
        .sum()
}

/// Adds the counters of this node's endpoints to the metrics page. Frames of a gateway interface count for the first
/// endpoint of its container.
pub(super) fn page(
    page: &mut MetricsPage,
    forged: &Forged,
    (view, local): (&View, Option<NodeId>),
) {
    let help = "Frames dropped because an endpoint used a source address that it does not own.";
    let mut family = page.family("weft_forged_frames_total", MetricKind::Counter, help);
    let mut legs = forged.gateway.ports.clone();
    for row in { view.endpoints.values() }.filter(|row| Some(row.node) == local) {
        let (id, network) = (row.id.to_string(), row.network.to_string());
        let ports = forged.networks.get(&network).map(|counted| &counted.ports);
        let count = ports.and_then(|ports| ports.get(&names::port(&id)));
        let leg = legs.remove(&layout::port(&leg_key(container_of(row).1)));
        let count = count
            .copied()
            .into_iter()
            .chain(leg)
            .reduce(u64::saturating_add);
        if let (Some(count), Some(network)) = (count, view.networks.get(&row.network)) {
            let labels = [
                ("endpoint", row.name.as_str()),
                ("network", network.name.as_str()),
                ("id", id.as_str()),
            ];
            family.sample(&labels, count);
        }
    }
}
