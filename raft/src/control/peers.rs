use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;
use weft_base::mutex;
use weft_model::{NodeId, NodeStatus, Role};

use super::running::ActiveMembership;
use crate::wire::{Failure, Quorum, Response};

/// Interval of probes: of a manager, and of a worker while no watch session reports the managers' status.
const PERIOD: Duration = Duration::from_secs(2);
/// Interval of a manager's probes while another does not respond, or there is no leader.
const OUTAGE_PERIOD: Duration = Duration::from_millis(250);
/// Idle time after which a worker closes a connection to a manager.
const UNUSED: Duration = Duration::from_secs(10);

/// Reachability of the managers, probed by this node or reported by the manager that it follows.
#[derive(Debug, Default)]
pub(super) struct Peers {
    health: Mutex<BTreeMap<NodeId, ManagerHealth>>,
    /// The manager that this node follows, and the managers that it can reach.
    told: watch::Sender<Option<(NodeId, BTreeSet<NodeId>)>>,
    /// Logged status of the other managers.
    outages: Mutex<BTreeMap<NodeId, ReachabilityChange>>,
}

/// Time of a manager's last change between reachable and unreachable, and the status logged last.
#[derive(Clone, Copy, Debug)]
struct ReachabilityChange {
    since: Instant,
    answers: bool,
    logged: bool,
}

impl ReachabilityChange {
    /// Records a probe result. Returns the manager's new status if it should be logged, which requires
    /// that it has lasted for `patience`.
    fn probed(&mut self, answers: bool, now: Instant, patience: Duration) -> Option<bool> {
        if self.answers != answers {
            (self.answers, self.since) = (answers, now);
        }
        let news = answers != self.logged && now.duration_since(self.since) >= patience;
        news.then(|| {
            self.logged = answers;
            answers
        })
    }
}

/// Guard that discards a manager's reported status when dropped.
pub(super) struct StatusGuard<'a> {
    peers: &'a Peers,
    manager: NodeId,
}

impl Drop for StatusGuard<'_> {
    fn drop(&mut self) {
        let ours = |told: &Option<(NodeId, _)>| {
            let by = told.as_ref().map(|(manager, _)| *manager);
            by == Some(self.manager)
        };
        let told = &self.peers.told;
        told.send_if_modified(|told| ours(told) && told.take().is_some());
    }
}

/// Result of a manager's last probe.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ManagerHealth {
    /// Whether it has responded that it cannot vote.
    pub(super) abstains: bool,
    /// Whether it abstains because its agent lacks the cluster's protocol.
    pub(super) is_outdated: bool,
    pub(super) reachable: bool,
    pub(super) rtt: Option<Duration>,
}

impl Peers {
    pub(super) fn of(&self, node: NodeId) -> Option<ManagerHealth> {
        match &*self.told.borrow() {
            Some((_, answering)) => Some(ManagerHealth {
                reachable: answering.contains(&node),
                ..ManagerHealth::default()
            }),
            None => self.lock().get(&node).copied(),
        }
    }

    /// Records which managers can be reached by the one that this node follows.
    pub(super) fn told(&self, manager: NodeId, answering: BTreeSet<NodeId>) {
        let told = Some((manager, answering));
        self.told
            .send_if_modified(|before| std::mem::replace(before, told.clone()) != told);
    }

    /// Returns a guard for a session with a manager: dropping it discards the status that the manager
    /// reported.
    pub(super) fn forget_later(&self, manager: NodeId) -> StatusGuard<'_> {
        StatusGuard {
            peers: self,
            manager,
        }
    }

    /// Returns whether the manager that this node follows reports the status of the others.
    pub(super) fn is_told(&self) -> bool {
        self.told.borrow().is_some()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, ManagerHealth>> {
        mutex::lock(&self.health)
    }
}

impl ActiveMembership {
    /// Returns the number of voting managers, and how many of them responded recently, including this
    /// node if it is able to vote. A worker does not know the voters and counts all managers.
    pub(super) fn quorum(&self) -> Quorum {
        let voters = self.group().map(|group| group.voters());
        let voters = voters.unwrap_or_default();
        let managers = if voters.is_empty() {
            self.managers().into_iter().map(|(node, _)| node).collect()
        } else {
            voters
        };
        let total = managers.len();
        let reachable = managers.iter().filter(|node| self.answers(**node));
        Quorum {
            total,
            reachable: reachable.count(),
            needed: total / 2 + 1,
        }
    }

    /// Returns the managers that responded recently, including this node if it is a working manager.
    pub(super) fn answering_managers(&self) -> BTreeSet<NodeId> {
        let managers = self.managers().into_iter().map(|(node, _)| node);
        managers.filter(|node| self.answers(*node)).collect()
    }

    fn answers(&self, node: NodeId) -> bool {
        if node == self.node {
            return self.outage().is_none();
        }
        let health = self.peers.of(node);
        health.is_some_and(|health| health.reachable)
    }

    /// Probes all other managers concurrently.
    pub(super) async fn probe_all(&self) {
        let managers = self.managers();
        let others: Vec<_> = managers
            .into_iter()
            .filter(|(node, _)| *node != self.node)
            .collect();
        let probes = others.iter().map(|(node, addr)| async {
            let health = self.probe(*node, *addr).await.unwrap_or_default();
            self.peers.lock().insert(*node, health);
        });
        join_all(probes).await;
        let is_manager = |node: &NodeId| others.iter().any(|(other, _)| other == node);
        self.peers.lock().retain(|node, _| is_manager(node));
        if self.role() == Role::Manager {
            self.log_outages();
        }
    }

    /// Logs when another manager becomes unreachable, and when it is back.
    fn log_outages(&self) {
        let (now, patience) = (Instant::now(), self.timing.detection);
        let health = self.peers.lock().clone();
        let mut news = Vec::new();
        {
            let outages = self.peers.outages.lock();
            let mut outages = outages.unwrap_or_else(PoisonError::into_inner);
            outages.retain(|node, _| health.contains_key(node));
            for (node, health) in &health {
                let outage = outages.entry(*node).or_insert(ReachabilityChange {
                    since: now,
                    answers: true,
                    logged: true,
                });
                let told = outage.probed(health.reachable, now, patience);
                news.extend(told.map(|answers| (*node, answers)));
            }
        }
        for (node, answers) in news {
            let name = self.name_of(node).unwrap_or_default();
            let Quorum {
                total,
                reachable,
                needed,
            } = self.quorum();
            if answers {
                tracing::info!(
                    name, %node, total, reachable, needed,
                    "a manager is reachable again"
                );
            } else {
                tracing::warn!(name, %node, total, reachable, needed, "a manager does not respond");
            }
        }
    }

    async fn probe(&self, node: NodeId, addr: SocketAddr) -> Option<ManagerHealth> {
        let asked = Instant::now();
        let answer = self.probe_and_verify(node, addr).await;
        self.sightings.note_authority(node, &answer);
        let answer = answer.ok()?;
        let rtt = asked.elapsed();
        if self.notice_split(node, &answer).await {
            return None;
        }
        match answer {
            Response::Probe(state) if self.is_other_history(&state) => {}
            Response::Probe(state) if let Some(group) = self.group() => {
                group.note_committed(state.revision);
                if state.leader.is_some_and(|leader| leader.node == node) {
                    self.contact
                        .note_revisions(self.hub.revision(), state.revision);
                }
                self.notice_release(&group, state).await;
            }
            Response::Probe(state) if state.leader.is_some() => self.set_leader_hint(state.leader),
            Response::Probe(_) => {}
            Response::Failed(Failure::Unauthorised(_)) => self.sightings.unknown_to.note(node),
            Response::Failed(failure @ (Failure::Other(_) | Failure::Undecodable(_))) => {
                return Some(ManagerHealth {
                    abstains: true,
                    is_outdated: matches!(failure, Failure::Undecodable(_)),
                    ..ManagerHealth::default()
                });
            }
            _ => return None,
        }
        Some(ManagerHealth {
            abstains: false,
            is_outdated: false,
            reachable: true,
            rtt: Some(rtt),
        })
    }

    /// Probes the managers while this node is a member. A worker only does so while no manager reports
    /// their status; otherwise, a thousand workers would each keep a connection to every manager.
    pub(super) async fn keep_probing(&self) {
        let mut told = self.peers.told.subscribe();
        loop {
            let follows = told
                .borrow_and_update()
                .as_ref()
                .map(|(manager, _)| *manager);
            if let Some(manager) = follows.filter(|_| self.role() == Role::Worker) {
                self.transport.retire_unused(UNUSED, manager);
                let _ = tokio::time::timeout(UNUSED, told.changed()).await;
                continue;
            }
            // Many workers may have lost their manager at the same time; following another one takes
            // priority over probes.
            if self.role() == Role::Worker {
                let turns = self.all_turns() * 2;
                if !turns.is_zero() && tokio::time::timeout(turns, told.changed()).await.is_ok() {
                    continue;
                }
            }
            let known = self.manager_states();
            self.probe_all().await;
            let is_outage = self.answering_managers().len() < known.len() || !self.is_led();
            let period = match self.role() {
                Role::Manager if is_outage => OUTAGE_PERIOD,
                Role::Manager | Role::Worker => PERIOD,
            };
            tokio::select! {
                _ = tokio::time::timeout(period, told.changed()) => {}
                () = self.managers_differ_from(&known) => {}
                () = self.leader_changes() => {}
            }
        }
    }

    async fn leader_changes(&self) {
        let known = self.group().and_then(|group| group.leader());
        self.led_by_other_id(known.map(|(id, _)| id)).await;
    }

    fn manager_states(&self) -> Vec<(NodeId, SocketAddr, Option<NodeStatus>)> {
        let status = |node| {
            self.hub
                .with_view(|view| view.nodes.get(&node).map(|row| row.status))
        };
        let managers = self.managers().into_iter();
        managers
            .map(|(node, addr)| (node, addr, status(node)))
            .collect()
    }

    async fn managers_differ_from(&self, known: &[(NodeId, SocketAddr, Option<NodeStatus>)]) {
        let mut nodes = self.hub.subscribe(self.hub.revision());
        while self.manager_states() == known {
            nodes.next_node_change().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_manager_is_logged_once() {
        let start = Instant::now();
        let mut outage = ReachabilityChange {
            since: start,
            answers: true,
            logged: true,
        };
        let mut logged = Vec::new();
        // Probes every 250 ms: one that fails alone, an outage of an hour, and the time after it.
        for probe in 0..20_000_u64 {
            let answers = !(probe == 10 || (100..14_500).contains(&probe));
            let now = start + Duration::from_millis(250 * probe);
            let news = outage.probed(answers, now, Duration::from_secs(1));
            logged.extend(news.map(|answers| (probe, answers)));
        }
        assert_eq!(logged, [(104, false), (14_504, true)]);
    }

    #[test]
    fn manager_report_expires_with_session() {
        let peers = Peers::default();
        let [one, other] = [1, 2].map(|number| NodeId::new([number; 10]));
        let session = peers.forget_later(one);
        peers.told(one, BTreeSet::from([one]));
        drop(peers.forget_later(other));
        assert!(peers.is_told());
        drop(session);
        assert!(!peers.is_told());
    }
}
