//! Keeps this host in every network for pods, also while it has no pod: a control plane calls the pods of other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use weft_api::types::ApiError;
use weft_base::mutex::lock;
use weft_model::command::{Command, HostSpec};
use weft_model::{
    Attachment, EndpointId, EndpointIndex, EndpointKind, Network, NetworkId, NodeId, Role, View,
    WatchItem,
};

use super::follow_up::after_changes;
use crate::api::daemon::Daemon;
use crate::api::endpoint_spec::{check_ipv6, host_attachment};

/// Time in which a burst of changes causes one check.
const PAUSE: Duration = Duration::from_millis(100);

/// Joins the networks for pods after each change of the cluster, until `stop`.
pub(crate) async fn keep(daemon: Daemon, stop: CancellationToken) {
    let is_relevant = |_: &WatchItem| daemon.control.with_view(has_pod_network);
    let follow = after_changes(&daemon, PAUSE, is_relevant, || async {
        let failures = join_all(&daemon).await;
        let is_done = failures.is_empty();
        *lock(&daemon.join_failures.0) = failures;
        is_done
    });
    stop.run_until_cancelled(follow).await;
}

fn has_pod_network(view: &View) -> bool {
    view.networks.values().any(|row| row.driver.is_for_pods())
}

/// Returns the reasons for the networks that remain.
async fn join_all(daemon: &Daemon) -> BTreeMap<NetworkId, String> {
    let mut failures = BTreeMap::new();
    let Ok(this) = daemon.this() else {
        return failures;
    };
    let host = host_attachment();
    let missing = daemon
        .control
        .with_index(|view, index| missing(view, index, this, host.as_ref().ok()));
    for network in missing {
        let joined = match &host {
            Ok(host) => join(daemon, &network, this, host).await,
            Err(error) => Err(error.clone()),
        };
        failures.extend(joined.err().map(|error| (network.id, error.to_string())));
    }
    failures
}

async fn join(
    daemon: &Daemon,
    network: &Network,
    node: NodeId,
    host: &Attachment,
) -> Result<(), ApiError> {
    check_ipv6(network, daemon.has_ipv6())?;
    let spec = HostSpec {
        id: EndpointId(daemon.random_id()?),
        network: network.id,
        node,
        attachment: host.clone(),
    };
    daemon.propose(Command::AttachHost(Box::new(spec))).await?;
    Ok(())
}

/// Returns the networks for pods that this node may join, and in which the namespace `host` has no endpoint.
fn missing(
    view: &View,
    index: &EndpointIndex,
    this: NodeId,
    host: Option<&Attachment>,
) -> Vec<Arc<Network>> {
    let joined: BTreeSet<NetworkId> = index
        .endpoints_on(this)
        .filter(|row| row.kind == EndpointKind::Host && Some(&row.attachment) == host)
        .map(|row| row.network)
        .collect();
    let is_manager = view
        .nodes
        .get(&this)
        .is_some_and(|row| row.role == Role::Manager);
    let wanted = view.networks.values().filter(|row| {
        row.driver.is_for_pods() && !row.is_retired() && (is_manager || row.settings.attachable)
    });
    wanted
        .filter(|row| !joined.contains(&row.id))
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use weft_model::samples::{endpoint, network, view};
    use weft_model::{Change, Driver, Endpoint};

    use super::*;

    #[test]
    fn host_joins_once_in_each_boot() {
        let host = Endpoint {
            kind: EndpointKind::Host,
            ..endpoint(10, 1, 1)
        };
        let count =
            |view: &View, own| missing(view, &EndpointIndex::of(view), host.node, Some(own)).len();
        let view = &mut view();
        assert_eq!(count(view, &host.attachment), 0);
        let for_pods = Network {
            driver: Driver::PodOverlay(()),
            ..network(1)
        };
        view.apply(view.revision + 1, &[Change::Network(Arc::new(for_pods))]);
        assert_eq!(count(view, &host.attachment), 1);
        view.apply(
            view.revision + 1,
            &[Change::Endpoint(Arc::new(host.clone()))],
        );
        assert_eq!(count(view, &host.attachment), 0);
        let rebooted = Attachment {
            boot_id: "later".to_owned(),
            ..host.attachment.clone()
        };
        assert_eq!(count(view, &rebooted), 1);
    }
}
