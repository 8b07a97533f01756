//! Judges a node by requests: to its published ports, from its containers to services and to the outside, and for names.
//!
//! [`plan`] lists a node's attempts. A [`round`] probes them and traces the failures, which [`explain`] turns into findings.
//! Rounds run for `weft doctor` on the whole [`cluster`], and when [`watch`] sees [`signs`] of failing traffic. [`routers`]
//! covers the first step beyond the host.

mod cluster;
mod explain;
mod far;
mod plan;
mod round;
mod routers;
mod signs;
mod watch;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use weft_api::types::Finding;
use weft_base::mutex::lock;
use weft_model::EndpointId;
use weft_netns::Family;

pub(crate) use self::cluster::RequestStep;
use self::explain::{Blame, Failure};
use self::round::Focus;
use self::routers::Routers;
use crate::Observer;
use crate::attempt::{Attempt, Fate, Way};

/// This node's latest results.
#[derive(Default)]
pub(crate) struct RequestState {
    /// Held during a round.
    turn: tokio::sync::Mutex<()>,
    results: Mutex<Results>,
    filters_bogons: AtomicBool,
    routers: Mutex<Routers>,
    queues: Mutex<signs::AcceptQueues>,
}

/// The results of a round. It has repeated all earlier failures that have no excuse.
#[derive(Clone, Default)]
struct Results {
    passed: Vec<Attempt>,
    failures: Vec<Failure>,
}

/// How a TCP port of this host has answered probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortResult {
    /// Some have succeeded.
    pub works: bool,
    /// The losses.
    pub lost: PortLoss,
    /// The losses in this host, outside the backends.
    pub lost_here: PortLoss,
    /// A backend has no server.
    pub is_refused: bool,
}

/// Which probes of a port were lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortLoss {
    /// None.
    #[default]
    None,
    /// Some, as with one failing backend.
    Some,
    /// All of one client.
    Client,
}

impl Observer {
    /// Returns the failing requests that this node knows. It sends nothing.
    pub fn request_findings(&self) -> Vec<Finding> {
        let mut findings = self.findings_without_probes();
        let failures = lock(&self.state.requests.results).failures.clone();
        if let Some(this) = self.plugin().local_node() {
            findings.extend(
                self.plugin()
                    .with_view(|view| explain::findings(view, this, &failures)),
            );
        }
        findings
    }

    fn findings_without_probes(&self) -> Vec<Finding> {
        let Some(this) = self.plugin().local_node() else {
            return Vec::new();
        };
        let mut findings = lock(&self.state.requests.routers).findings();
        let queues = lock(&self.state.requests.queues);
        self.plugin().with_index(|view, index| {
            findings.extend(queues.findings(
                view,
                this,
                index.endpoints_on(this).map(AsRef::as_ref),
            ));
            let name = view.nodes.get(&this).map_or("", |row| &row.name);
            findings.into_iter().map(|it| it.of(name)).collect()
        })
    }

    /// Whether this host has lost its default route or its router.
    pub fn lacks_router(&self, family: Family) -> bool {
        lock(&self.state.requests.routers).has_fault(family)
    }

    /// Returns the backends of this host that accept no connections.
    pub fn stalled_backends(&self) -> Vec<EndpointId> {
        lock(&self.state.requests.queues).stalled()
    }

    /// Returns the latest results of the ports of a floating IP, whether or not this host holds it.
    pub fn known_ports(&self, address: IpAddr) -> BTreeMap<u16, PortResult> {
        lock(&self.state.requests.results).ports(address)
    }

    /// Like [`Self::known_ports`], after new probes.
    pub async fn test_ports(&self, address: IpAddr) -> BTreeMap<u16, PortResult> {
        self.check_routers();
        let focus = Focus {
            addresses: vec![address],
            ..Focus::default()
        };
        self.round(&focus).await.results.ports(address)
    }
}

impl Results {
    fn ports(&self, address: IpAddr) -> BTreeMap<u16, PortResult> {
        let mut ports: BTreeMap<u16, PortResult> = BTreeMap::new();
        for attempt in self.passed.iter().filter(|it| stands_for(it, address)) {
            ports.entry(attempt.target.port()).or_default().works = true;
        }
        for failure in self
            .failures
            .iter()
            .filter(|it| stands_for(&it.attempt, address))
        {
            let port = ports.entry(failure.attempt.target.port()).or_default();
            port.works |= !failure.is_total();
            port.is_refused |= failure.losses.fate == Fate::Refused;
            if let Blame::Fault(fault) = &failure.blame {
                let loss = if failure.is_total() {
                    PortLoss::Client
                } else {
                    PortLoss::Some
                };
                port.lost = port.lost.max(loss);
                if fault.is_of_entry {
                    port.lost_here = port.lost_here.max(loss);
                }
            }
        }
        ports
    }
}

/// Whether an attempt takes the way of a floating IP's clients.
fn stands_for(attempt: &Attempt, address: IpAddr) -> bool {
    let Way::Port(entry) = &attempt.way else {
        return false;
    };
    let target = attempt.target.ip();
    target == address
        || (!entry.is_bound && target == entry.own.addr() && entry.own.contains(&address))
}
