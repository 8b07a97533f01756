mod congestion;
mod verdicts;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use weft_model::command::{Command, Proposal};
use weft_model::{NodeId, NodeStatus, Revision};

use self::congestion::Congestion;
use super::running::{ActiveMembership, hastens_return, lock};
use super::{now_ms, random};
use crate::wire::{ProgressReport, Request, Response};

/// Minimum interval at which a manager forwards revision changes. A single change is forwarded at once, because a
/// new container waits for it.
const COALESCE: Duration = Duration::from_millis(5);
/// Reports that a down node must deliver before it counts as ready again, so that a flapping link does
/// not make the node's status flap.
const READY_AFTER: u32 = 3;
/// Timeout for writing node statuses to the log. A failed write is retried at the next check.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Node reports: this node's own, those received in watch sessions, and on the leader those of all
/// nodes. Kept in memory only.
#[derive(Debug)]
pub(super) struct Reports {
    start: u64,
    sequence: AtomicU64,
    own: watch::Sender<Revision>,
    heard: Mutex<BTreeMap<NodeId, (ProgressReport, Instant)>>,
    table: Mutex<BTreeMap<NodeId, NodeReport>>,
    congestion: Mutex<Congestion>,
    /// Notified when a report must be forwarded at once.
    wake: Notify,
    /// Notified when a node that is down has delivered enough reports.
    returned: Notify,
}

/// Leader's information about one node.
#[derive(Clone, Copy, Debug)]
struct NodeReport {
    report: Option<ProgressReport>,
    at: Instant,
    /// Manager that forwarded the report; may be the node itself.
    via: NodeId,
    /// Reports since the node was last found silent.
    in_a_row: u32,
}

impl NodeReport {
    fn nothing_of(node: NodeId, at: Instant) -> Self {
        Self {
            report: None,
            at,
            via: node,
            in_a_row: 0,
        }
    }
}

/// Period of leadership.
#[derive(Clone, Copy, Debug)]
struct LeadershipTerm {
    since: Instant,
    /// Previous leader, if known.
    former: Option<NodeId>,
}

impl Reports {
    pub(super) fn new() -> Self {
        // Without randomness, two starts may get the same value, which delays a report at worst.
        let start = random().map_or_else(|_| now_ms(), u64::from_be_bytes);
        Self {
            start,
            sequence: AtomicU64::new(0),
            own: watch::Sender::new(0),
            heard: Mutex::default(),
            table: Mutex::default(),
            congestion: Mutex::default(),
            wake: Notify::new(),
            returned: Notify::new(),
        }
    }

    /// Sets the revision that this node's kernel reflects.
    pub(super) fn set_own(&self, applied: Revision) {
        let changed = self
            .own
            .send_if_modified(|own| std::mem::replace(own, applied) != applied);
        if changed {
            self.wake.notify_one();
        }
    }

    /// Returns the revision that this node's kernel reflects.
    pub(super) fn own(&self) -> Revision {
        *self.own.borrow()
    }

    /// Subscribes to changes of [`Self::own`].
    pub(super) fn own_changes(&self) -> watch::Receiver<Revision> {
        self.own.subscribe()
    }

    /// Returns the next report to send.
    pub(super) fn next(&self) -> ProgressReport {
        ProgressReport {
            applied: self.own(),
            start: self.start,
            sequence: self.sequence.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Records a report received in a node's session with this manager.
    pub(super) fn hear(&self, node: NodeId, report: ProgressReport, is_urgent: bool) {
        let before = lock(&self.heard).insert(node, (report, Instant::now()));
        if is_urgent || before.is_none_or(|(before, _)| before.applied != report.applied) {
            self.wake.notify_one();
        }
    }

    /// Whether the leader has received a report of a node.
    pub(super) fn has_report_of(&self, node: NodeId) -> bool {
        lock(&self.table)
            .get(&node)
            .is_some_and(|known| known.report.is_some())
    }

    /// Returns the reports received recently.
    fn fresh(&self, age: Duration) -> Vec<(NodeId, ProgressReport)> {
        let mut heard = lock(&self.heard);
        heard.retain(|_, (_, at)| at.elapsed() <= age);
        heard
            .iter()
            .map(|(node, (report, _))| (*node, *report))
            .collect()
    }
}

impl ActiveMembership {
    /// Forwards the reports received by this manager to the leader, immediately when a revision has
    /// changed.
    pub(super) async fn keep_relaying(&self) {
        let mut earliest = Instant::now();
        loop {
            let managers = self.managers().into_iter();
            self.transport.set_managers(managers.map(|(_, addr)| addr));
            let period = self.report_interval();
            tokio::select! {
                () = self.reports.wake.notified() => {
                    if Instant::now() < earliest {
                        tokio::time::sleep_until(earliest).await;
                    }
                    earliest = Instant::now() + COALESCE;
                }
                () = tokio::time::sleep(period) => {}
            }
            let mut heard = self.reports.fresh(period * 2);
            if self.lineage.is_verified() {
                heard.push((self.node, self.reports.next()));
            }
            if self.is_leader() {
                self.absorb_reports(self.node, heard);
                self.contact.note_delivery();
                continue;
            }
            let Some(leader) = self.leader() else {
                continue;
            };
            let request = Request::Reports(heard);
            tokio::select! {
                answer = self.ask(leader.addr, leader.node, &request, self.timing.election_min) => match answer {
                    Ok(Response::Done) => self.contact.note_delivery(),
                    other => tracing::debug!(?other, "cannot send node reports to the leader"),
                },
                () = self.led_by_other_than(leader.node) => self.reports.wake.notify_one(),
            }
        }
    }

    /// Records, as the leader, the reports received by the manager `via`. Reports of nodes that are not
    /// members are ignored.
    pub(super) fn absorb_reports(&self, via: NodeId, heard: Vec<(NodeId, ProgressReport)>) {
        let now = Instant::now();
        let mut table = lock(&self.reports.table);
        let mut congestion = lock(&self.reports.congestion);
        self.hub.with_view(|view| {
            for (node, report) in heard {
                if !view.nodes.contains_key(&node) {
                    continue;
                }
                let known = table
                    .entry(node)
                    .or_insert_with(|| NodeReport::nothing_of(node, now));
                let news = known.report.is_none_or(|before| {
                    before.start != report.start || before.sequence < report.sequence
                });
                if news {
                    if !view.is_down(node) {
                        congestion.hear(now.duration_since(known.at), now, self.timing.detection);
                    }
                    known.report = Some(report);
                    (known.at, known.via) = (now, via);
                    known.in_a_row = known.in_a_row.saturating_add(1);
                    if known.in_a_row == READY_AFTER && hastens_return(view, node) {
                        self.reports.returned.notify_one();
                    }
                }
            }
        });
    }

    /// Returns the ready nodes and the revisions that they reported to the leader.
    pub(super) fn ready_nodes(&self) -> BTreeMap<NodeId, Revision> {
        let table = lock(&self.reports.table);
        self.hub.with_view(|view| {
            let ready = view
                .nodes
                .values()
                .filter(|node| node.status == NodeStatus::Ready);
            let applied = |node: &NodeId| table.get(node).and_then(|known| known.report);
            ready
                .map(|node| (node.id, applied(&node.id).map_or(0, |r| r.applied)))
                .collect()
        })
    }

    /// Marks nodes down when their reports are missing, and ready when they resume. Only the leader
    /// does this.
    pub(super) async fn keep_judging(&self) {
        let mut leading = None;
        let mut former = None;
        let mut last = Instant::now();
        loop {
            let _ = tokio::time::timeout(self.report_interval(), self.reports.returned.notified())
                .await;
            let now = Instant::now();
            // If this process was suspended, missing reports say nothing about the other nodes.
            let paused = now.duration_since(last) > self.timing.detection / 2;
            last = now;
            if !self.is_leader() {
                if self.is_led() && self.leader().is_some() {
                    self.gate.open();
                }
                leading = None;
                former = self.leader().map(|leader| leader.node).or(former);
                continue;
            }
            // Starts the wait for the nodes, so that it rarely delays a command.
            self.may_allocate();
            if paused {
                (leading, former) = (None, None);
            }
            let begin = || self.begin_to_lead(now, former.take());
            let leading = *leading.get_or_insert_with(begin);
            let verdicts = self.verdicts(leading, now);
            if !verdicts.is_empty() {
                self.write_verdicts(verdicts).await;
            }
        }
    }

    /// Starts a period of leadership. The former leader either was silent already when it lost the
    /// election, or handed over and reports from now on.
    fn begin_to_lead(&self, since: Instant, former: Option<NodeId>) -> LeadershipTerm {
        if let Some(former) = former {
            let silent_since = since.checked_sub(self.timing.election_min);
            let at = silent_since.unwrap_or(since);
            let mut table = lock(&self.reports.table);
            let known = table
                .entry(former)
                .or_insert_with(|| NodeReport::nothing_of(former, at));
            known.at = known.at.max(at);
        }
        LeadershipTerm { since, former }
    }

    fn verdicts(&self, leading: LeadershipTerm, now: Instant) -> Vec<(NodeId, NodeStatus)> {
        let mut table = lock(&self.reports.table);
        let congestion = lock(&self.reports.congestion);
        let times = (now, self.timing.detection);
        self.hub
            .with_view(|view| verdicts::judge(view, &mut table, &congestion, leading, times))
    }

    async fn write_verdicts(&self, verdicts: Vec<(NodeId, NodeStatus)>) {
        let Ok(request) = random() else { return };
        let command = Command::SetNodeStatus(verdicts.clone());
        let proposal = Arc::new(Proposal {
            by: None,
            request,
            time_ms: now_ms(),
            command,
        });
        let written = self.lead(Request::Propose(proposal));
        match tokio::time::timeout(self.timing.scaled(WRITE_TIMEOUT), written).await {
            Ok(Response::Outcome(Ok(_))) => self.log_verdicts(&verdicts),
            Ok(other) => tracing::debug!(?other, "cannot record node status"),
            Err(_) => tracing::debug!("timeout while recording node status"),
        }
    }

    /// Logs workers that went down or are ready again. Every manager logs the status of other managers
    /// itself.
    fn log_verdicts(&self, verdicts: &[(NodeId, NodeStatus)]) {
        let managers = self.managers();
        for (node, status) in verdicts {
            if managers.iter().all(|(manager, _)| manager != node) {
                let name = self.name_of(*node).unwrap_or_default();
                tracing::info!(name, %node, %status, "node status changed");
            }
        }
    }
}
