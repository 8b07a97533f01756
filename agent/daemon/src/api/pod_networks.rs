//! Reports why Kubernetes does not reach the pods of this node, or other pods from this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use weft_api::types::{Advice, Cause, Fault, Subject};
use weft_base::mutex::lock;
use weft_model::{EndpointIndex, Network, NetworkId, NodeId, POD_NAMESPACE, View};

use super::daemon::Daemon;

/// The interface that a pod has on its primary network.
const PRIMARY_INTERFACE: &str = "eth0";

/// The reasons why this host is not in some networks. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct JoinFailures(pub(crate) Arc<Mutex<BTreeMap<NetworkId, String>>>);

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
    use weft_model::{Change, Driver, Listener, Node, Protocol};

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
