//! Starts tasks so that those on Docker's bridge meet their policies with their first packet.
//!
//! Docker calls no plugin for that network, and describes a container only after its start.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;
use weft_api::plugin::DockerContainer;
use weft_base::backoff::Backoff;
use weft_docker::starting_task;
use weft_engine::TIMEOUT;
use weft_engine::objects::Container;

use super::runner::{Fault, Step, transient};
use crate::shared::Shared;

const BRIDGE: &str = "bridge";

/// Pauses between requests for a starting container's addresses. They grow only if the start hangs.
const POLL: Backoff = Backoff::new(Duration::from_millis(15), Duration::from_secs(1));
const POLLS_PER_PAUSE: u32 = 100;

/// Starts the container of a task.
pub(super) async fn start(shared: &Shared, container: &Container) -> Step {
    let (plugin, id) = (shared.plugin(), &container.id);
    let start = async { shared.engine.start(id).await.map_err(Fault::from) };
    if !container.network_settings.networks.contains_key(BRIDGE) {
        return start.await;
    }
    let Some(described) = starting_task(&shared.config.run_dir, container) else {
        return start.await;
    };
    plugin.update_container(id, |_| Some(described.clone()));
    let started = match plugin.admit_container(id).await {
        Ok(needs_addresses) => tokio::select! {
            started = start => started,
            never = announce(shared, id, &described.name), if needs_addresses => never,
        },
        Err(error) => Err(transient(error)),
    };
    // After any other failure, Docker may still start it.
    if matches!(started, Err(Fault::Final(_))) {
        plugin.update_container(id, |_| None);
    }
    started
}

/// Reports the addresses of a starting container, which its network lists early. Never returns.
async fn announce(shared: &Shared, id: &str, name: &str) -> Step {
    for attempt in 0.. {
        sleep(POLL.nth(attempt / POLLS_PER_PAUSE)).await;
        let network = shared
            .engine
            .network(BRIDGE, TIMEOUT)
            .await
            .unwrap_or_default();
        let own = network.containers.values().filter(|it| it.name == name);
        let texts = own.flat_map(|it| [&it.ipv4, &it.ipv6]);
        let addresses =
            BTreeSet::from_iter(texts.filter_map(|text| text.split_once('/')?.0.parse().ok()));
        if !addresses.is_empty() {
            shared.plugin().update_container(id, |known| {
                Some(DockerContainer {
                    addresses,
                    ..known?.clone()
                })
            });
            break;
        }
    }
    std::future::pending().await
}
