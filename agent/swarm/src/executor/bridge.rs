//! Starts tasks so that those on Docker's bridge meet their policies with their first packet.
//!
//! Docker calls no plugin for that network, and describes a container only after its start.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use tokio::time::sleep;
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
        Ok(true) => while_finding(start, || announce(shared, id, &described.name)).await,
        Ok(false) => start.await,
        Err(error) => Err(transient(error)),
    };
    // After any other failure, Docker may still start it.
    if matches!(started, Err(Fault::Final(_))) {
        plugin.update_container(id, |_| None);
    }
    started
}

/// Repeats `find` during `start` until it returns true, and once more after it: the start may end between two attempts.
async fn while_finding<F: Future<Output = bool>>(
    start: impl Future<Output = Step>,
    find: impl Fn() -> F,
) -> Step {
    let polling = async {
        for attempt in 0.. {
            sleep(POLL.nth(attempt / POLLS_PER_PAUSE)).await;
            if find().await {
                break;
            }
        }
    };
    let mut start = pin!(start);
    tokio::select! {
        () = polling => start.await,
        started = &mut start => {
            started?;
            find().await;
            Ok(())
        }
    }
}

/// Reports the addresses of a starting container, which its network lists early. Returns whether it has any.
async fn announce(shared: &Shared, id: &str, name: &str) -> bool {
    let network = shared
        .engine
        .network(BRIDGE, TIMEOUT)
        .await
        .unwrap_or_default();
    let own = network.containers.values().filter(|it| it.name == name);
    let texts = own.flat_map(|it| [&it.ipv4, &it.ipv6]);
    let addresses = BTreeSet::<IpAddr>::from_iter(
        texts.filter_map(|text| text.split_once('/')?.0.parse().ok()),
    );
    if addresses.is_empty() {
        return false;
    }
    shared.plugin().update_container(id, |known| {
        let mut known = known?.clone();
        known.addresses.extend(addresses);
        Some(known)
    });
    true
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn addresses_are_found_once_however_late_they_appear() {
        for (before, after) in [(0, 0), (20, 1), (20, 500)] {
            let (is_listed, found) = (Cell::new(false), Cell::new(0));
            let start = async {
                sleep(Duration::from_millis(before)).await;
                is_listed.set(true);
                sleep(Duration::from_millis(after)).await;
                Ok(())
            };
            let find = || async {
                found.set(found.get() + u32::from(is_listed.get()));
                is_listed.get()
            };
            assert!(while_finding(start, find).await.is_ok());
            assert_eq!(found.get(), 1, "{before} ms, then {after} ms");
        }
    }
}
