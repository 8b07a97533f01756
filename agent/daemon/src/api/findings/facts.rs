//! Collects the input of the detectors.

use weft_api::types::Fault;
use weft_diagnosis::detect::{AgentFacts, ClusterWarnings, Contact, Facts, Membership, Tests};
use weft_host::facts::now_ms;
use weft_raft::control::PeerStatus;

use crate::api::daemon::Daemon;
use crate::api::status;
use crate::task_report;

impl Daemon {
    /// Calls `detect` with the current facts.
    pub(crate) fn with_facts<R>(&self, tests: &Tests, detect: impl FnOnce(&Facts<'_>) -> R) -> R {
        let control = self.control.status();
        let contacts = control.peers.iter().map(|peer| (peer.node, contact(peer)));
        self.control.with_view(|view| {
            let this = control.member.and_then(|own| view.nodes.get(&own.node));
            detect(&Facts {
                view,
                this: this.map(AsRef::as_ref),
                managers: status::managers(control.managers),
                has_leader: control.leader.is_some(),
                contacts: contacts.collect(),
                tests,
                now_s: now_ms().unsigned_abs() / 1000,
            })
        })
    }

    pub(crate) async fn agent_facts(&self) -> AgentFacts {
        let faults = self.faults().await;
        let control = self.control.status();
        let membership = match (control.removed_from, control.member) {
            _ if control.locked => Membership::Locked,
            (Some(cluster), _) => Membership::Removed(cluster.to_string()),
            (None, Some(_)) => Membership::Member,
            (None, None) => Membership::None,
        };
        AgentFacts {
            membership,
            features: self.features.to_vec(),
            certificate_left_s: status::certificate(&control)
                .map(|certificate| certificate.expires_in_s),
            dns: status::dns_status(&self.names.borrow()),
            faults,
        }
    }

    pub(crate) fn cluster_warnings(&self, tasks: Vec<Fault>) -> ClusterWarnings {
        ClusterWarnings {
            tasks,
            hung_engines: task_report::hung_engines(&self.control),
            floating_ips: self.list_floating_ips().unwrap_or_default(),
        }
    }
}

fn contact(peer: &PeerStatus) -> Contact {
    if peer.abstains {
        Contact::Abstains
    } else if peer.has_other_authority {
        Contact::Estranged
    } else if peer.reachable {
        Contact::Responds
    } else {
        Contact::Silent
    }
}
