//! Counts the flows to backends of `least-conn` services. As with IPVS, each namespace that balances such
//! services counts its own flows.
//!
//! A task counts on blocking threads and reports changes. The regular reconciliation applies the resulting
//! weights.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep};
use tracing::debug;
use weft_lb::flows::{FlowCounts, Flows};
use weft_lb::least_conn;
use weft_lb::spec::{Address, Backend, Scheduler, ServiceKey, VirtualService};
use weft_netns::NamespaceIdentity;
use weft_overlay::NetnsRef;

use super::dead_backends::FlowNamespace;

/// Shortest and longest pause between counts.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));
/// Pause as a multiple of the last count's duration, within the limits above. A slow count indicates a busy
/// processor or many flows.
const PAUSE_FACTOR: u32 = 9;

/// A namespace that balances services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BalancingNamespace {
    /// The host's own namespace.
    Host,
    /// The namespace of a container.
    Container(NamespaceIdentity),
}

/// Flows of each backend over all ports of an address. A node's published ports thus ignore the flows that other nodes
/// pass on to it. It sees those only for its own backends, which would seem busier than the others.
pub(super) type BackendLoad = BTreeMap<Address, BTreeMap<Backend, u64>>;

/// Loads by the namespace in which they were counted.
pub(super) type ByPlace = BTreeMap<BalancingNamespace, BackendLoad>;

/// Services to count, by namespace.
pub(super) type CountedServices =
    BTreeMap<BalancingNamespace, (BTreeSet<NetnsRef>, BTreeSet<ServiceKey>)>;

/// Handle to the counting task.
#[derive(Debug)]
pub(super) struct Loads {
    counted: watch::Sender<Arc<CountedServices>>,
    found: watch::Receiver<Arc<ByPlace>>,
    /// Loads that the last reconciliation used.
    known: Arc<ByPlace>,
    changed: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Loads {
    /// Starts with nothing to count. Must be called inside a tokio runtime.
    pub(super) fn start() -> Self {
        let (counted, follow) = watch::channel(Arc::default());
        let (tell, found) = watch::channel(Arc::default());
        let changed = Arc::new(Notify::new());
        Self {
            counted,
            found,
            known: Arc::default(),
            task: weft_base::task::spawn_endless(
                "backend loads",
                count_flows(follow, tell, changed.clone()),
            ),
            changed,
        }
    }

    /// Sets the services to count.
    pub(super) fn set(&self, counted: CountedServices) {
        self.counted.send_if_modified(|now| {
            let changed = **now != counted;
            if changed {
                *now = Arc::new(counted);
            }
            changed
        });
    }

    /// Returns a notification for changed loads.
    pub(super) fn changed(&self) -> Arc<Notify> {
        self.changed.clone()
    }

    /// Takes over the latest loads and returns the namespaces in which they have changed.
    pub(super) fn take(&mut self) -> BTreeSet<BalancingNamespace> {
        let before = std::mem::replace(&mut self.known, self.found.borrow_and_update().clone());
        let places = before.keys().chain(self.known.keys());
        places
            .filter(|namespace| before.get(namespace) != self.known.get(namespace))
            .copied()
            .collect()
    }

    /// Returns the loads as of the last [`take`](Self::take).
    pub(super) fn known(&self) -> Arc<ByPlace> {
        self.known.clone()
    }
}

impl Drop for Loads {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Sets the weights of a `least-conn` service according to the loads.
pub(super) fn set_weights(
    key: &ServiceKey,
    service: &mut VirtualService,
    load: Option<&BackendLoad>,
) {
    let load = load.and_then(|load| load.get(&key.address));
    if let (Scheduler::LeastConnections, Some(load)) = (service.scheduler, load) {
        service.backends = least_conn::weights(load, &service.backends);
    }
}

async fn count_flows(
    mut follow: watch::Receiver<Arc<CountedServices>>,
    tell: watch::Sender<Arc<ByPlace>>,
    changed: Arc<Notify>,
) {
    loop {
        let counted = follow.borrow_and_update().clone();
        if counted.is_empty() && tell.borrow().is_empty() {
            if follow.changed().await.is_err() {
                return;
            }
            continue;
        }
        let started = Instant::now();
        let Ok(found) = spawn_blocking(move || count(&counted)).await else {
            return;
        };
        let differs = tell.send_if_modified(|known| {
            let differs = **known != found;
            if differs {
                *known = Arc::new(found);
            }
            differs
        });
        if differs {
            changed.notify_one();
        }
        sleep((started.elapsed() * PAUSE_FACTOR).clamp(PAUSE.0, PAUSE.1)).await;
    }
}

/// Counts flows. Omits namespaces that have ended or have no flows. Blocks.
fn count(counted: &CountedServices) -> ByPlace {
    let mut found = ByPlace::new();
    for (namespace, (netns, services)) in counted {
        match count_at(*namespace, netns, services) {
            Ok(load) if load.is_empty() => {}
            Ok(load) => {
                found.insert(*namespace, load);
            }
            Err(why) => debug!(?namespace, why, "cannot count flows to backends"),
        }
    }
    found
}

fn count_at(
    namespace: BalancingNamespace,
    netns: &BTreeSet<NetnsRef>,
    services: &BTreeSet<ServiceKey>,
) -> Result<BackendLoad, String> {
    let site = match namespace {
        BalancingNamespace::Host => FlowNamespace::Host,
        BalancingNamespace::Container(_) => FlowNamespace::Container(netns.clone()),
    };
    let netns = site.open().map_err(|unopened| unopened.to_string())?;
    let mut flows = Flows::open(&netns).map_err(|error| error.to_string())?;
    let counts = flows.count(services).map_err(|error| error.to_string())?;
    Ok(sum_ports(counts))
}

fn sum_ports(counts: FlowCounts) -> BackendLoad {
    let mut load = BackendLoad::new();
    for (key, backends) in counts {
        let sums = load.entry(key.address).or_default();
        for (backend, flows) in backends {
            *sums.entry(backend).or_default() += flows;
        }
    }
    load
}

#[cfg(test)]
mod tests {
    use weft_lb::spec::{Family, ServicePorts};

    use super::*;

    const ENTRY: ServiceKey = ServiceKey {
        address: Address::Local(Family::V4),
        ports: ServicePorts::All,
    };

    fn service(scheduler: Scheduler) -> VirtualService {
        let backend = |last| (backend(last), 2);
        VirtualService {
            scheduler,
            affinity: None,
            idle: None,
            backends: [backend(1), backend(2)].into(),
        }
    }

    fn backend(last: u8) -> Backend {
        Backend {
            address: [10, 0, 1, last].into(),
            port: None,
        }
    }

    #[test]
    fn only_least_conn_services_are_weighted() {
        let load = sum_ports([(ENTRY, [(backend(1), 50)].into())].into());
        for scheduler in [Scheduler::Random, Scheduler::LeastConnections] {
            let mut weighed = service(scheduler);
            set_weights(&ENTRY, &mut weighed, None);
            assert_eq!(weighed, service(scheduler));
            set_weights(&ENTRY, &mut weighed, Some(&load));
            let weights: Vec<u16> = weighed.backends.into_values().collect();
            match scheduler {
                Scheduler::LeastConnections => assert_eq!(weights, [1, 16]),
                _ => assert_eq!(weights, [2, 2]),
            }
        }
    }

    #[test]
    fn flows_from_other_nodes_do_not_count_at_the_entry() {
        let mesh = ServiceKey {
            address: Address::Vip([10, 0, 0, 2].into()),
            ..ENTRY
        };
        let counts = [
            (ENTRY, [(backend(1), 50), (backend(2), 50)].into()),
            (mesh, [(backend(1), 100)].into()),
        ];
        let mut weighed = service(Scheduler::LeastConnections);
        set_weights(&ENTRY, &mut weighed, Some(&sum_ports(counts.into())));
        assert_eq!(weighed.backends[&backend(1)], weighed.backends[&backend(2)]);
    }
}
