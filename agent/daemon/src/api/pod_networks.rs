//! Keeps this host in every network for pods, also while it has no pod: a control plane calls the pods of other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use weft_api::types::{Advice, ApiError, Cause, Fault, Subject};
use weft_base::mutex::lock;
use weft_model::command::{Command, HostSpec};
use weft_model::{
    Attachment, EndpointId, EndpointIndex, EndpointKind, Network, NetworkId, NodeId, POD_NAMESPACE,
    Role, View, WatchItem,
};

use super::daemon::Daemon;
use super::endpoint_spec::{check_ipv6, host_attachment};
use super::follow_up::after_changes;

/// Time in which a burst of changes causes one check.
const PAUSE: Duration = Duration::from_millis(100);
/// The interface that a pod has on its primary network.
const PRIMARY_INTERFACE: &str = "eth0";

/// The reasons why this host is not in some networks. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct JoinFailures(Arc<Mutex<BTreeMap<NetworkId, String>>>);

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

/// Lists the reasons why Kubernetes does not reach pods on this node or from it.
pub(super) fn faults(daemon: &Daemon) -> Vec<Fault> {
    let Ok(this) = daemon.this() else {
        return Vec::new();
    };
    let failures = lock(&daemon.join_failures.0).clone();
    daemon.control.with_index(|view, index| {
        let unjoined = failures.iter().filter_map(|(id, reason)| {
            let network = Subject::Network(view.networks.get(id)?.name.clone());
            Some(network.not_programmed(format!(
                "this host cannot join it, and reaches no pod: {reason}"
            )))
        });
        unjoined
            .chain(without_services(view, index, this))
            .collect()
    })
}

/// Names the other networks that are the primary one of pods, if kube-proxy runs here.
fn without_services(view: &View, index: &EndpointIndex, this: NodeId) -> Vec<Fault> {
    let mut listeners = view
        .nodes
        .get(&this)
        .into_iter()
        .flat_map(|it| &it.listeners);
    if !listeners.any(|listener| listener.program == "kube-proxy") {
        return Vec::new();
    }
    let pods = index
        .endpoints_on(this)
        .filter(|row| row.ifname == PRIMARY_INTERFACE && row.labels.contains_key(POD_NAMESPACE));
    let ids: BTreeSet<NetworkId> = pods.map(|row| row.network).collect();
    let networks = ids.iter().filter_map(|id| view.networks.get(id));
    // The routers of a physical segment may lead to the Services.
    let closed = networks.filter(|row| !row.driver.is_for_pods() && !row.driver.is_shared());
    let fault = |network: &Arc<Network>| Fault {
        subject: Subject::Network(network.name.clone()),
        advice: Advice::new(
            Cause::Other,
            // Other nodes get the reason without its subject.
            format!(
                "Kubernetes' Services do not reach the pods on {}",
                network.name
            ),
            "create a network with --opt kubernetes=true, choose it with 'weft network cni', and replace the pods",
        ),
    };
    closed.map(fault).collect()
}

#[cfg(test)]
mod tests {
    use weft_model::samples::{endpoint, network, view};
    use weft_model::{Change, Driver, Endpoint, Listener, Node, Protocol};

    use super::*;

    const THIS: NodeId = NodeId::new([1; 10]);

    fn put(view: &mut View, change: Change) {
        view.apply(view.revision + 1, &[change]);
    }

    fn for_pods() -> Network {
        Network {
            driver: Driver::PodOverlay(()),
            ..network(1)
        }
    }

    #[test]
    fn host_joins_once_in_each_boot() {
        let host = Endpoint {
            kind: EndpointKind::Host,
            ..endpoint(10, 1, 1)
        };
        let count =
            |view: &View, own| missing(view, &EndpointIndex::of(view), THIS, Some(own)).len();
        let view = &mut view();
        assert_eq!(count(view, &host.attachment), 0);
        put(view, Change::Network(Arc::new(for_pods())));
        assert_eq!(count(view, &host.attachment), 1);
        put(view, Change::Endpoint(Arc::new(host.clone())));
        assert_eq!(count(view, &host.attachment), 0);
        let rebooted = Attachment {
            boot_id: "later".to_owned(),
            ..host.attachment.clone()
        };
        assert_eq!(count(view, &rebooted), 1);
    }

    #[test]
    fn pods_beside_kube_proxy_need_their_network() {
        let count = |view: &View| without_services(view, &EndpointIndex::of(view), THIS).len();
        let view = &mut view();
        let mut pod = endpoint(2, 1, 1);
        pod.ifname = PRIMARY_INTERFACE.to_owned();
        pod.labels
            .insert(POD_NAMESPACE.to_owned(), "default".to_owned());
        put(view, Change::Endpoint(Arc::new(pod)));
        assert_eq!(count(view), 0);
        let mut node = Node::clone(&view.nodes[&THIS]);
        node.listeners.push(Listener {
            port: 10256,
            protocol: Protocol::Tcp,
            ip: None,
            program: "kube-proxy".to_owned(),
        });
        put(view, Change::Node(Arc::new(node)));
        let faults = without_services(view, &EndpointIndex::of(view), THIS);
        assert_eq!(faults.len(), 1);
        assert!(faults[0].advice.reason.ends_with(&network(1).name));
        put(view, Change::Network(Arc::new(for_pods())));
        assert_eq!(count(view), 0);
    }
}
