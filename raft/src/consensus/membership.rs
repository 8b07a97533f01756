//! Changes the Raft membership, step by step, until it matches the managers in the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::network::RPCOption;
use openraft::{ChangeMembers, Instant as _, RaftNetworkFactory as _, RaftNetworkV2 as _};
use tokio::time::Instant;
use weft_base::mutex;
use weft_model::{Node, Role};

use super::group::{Metrics, RaftGroup};
use crate::log::{LogId, RaftId, RaftMember, VoteRequest};

/// Maximum lag, in entries, at which a new manager becomes a voter.
const CAUGHT_UP: u64 = 64;
/// Time within which a demoted manager ends its Raft group.
const END_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which the leader asks whether a new manager has started.
const START_POLL: Duration = Duration::from_millis(10);
/// Timeout for a membership change, which takes up to two writes to the quorum's disks.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a new manager checks whether it is a voter.
const VOTING_POLL: Duration = Duration::from_millis(10);

impl RaftGroup {
    /// Waits until this manager is a voter: until then, it does not add fault tolerance.
    pub(crate) async fn voting(&self) {
        loop {
            let metrics = self.metrics();
            let config = &metrics.committed_membership_config;
            let settled = config.get_joint_config().len() == 1;
            if settled && config.voter_ids().any(|voter| voter == self.id()) {
                return;
            }
            tokio::time::sleep(VOTING_POLL).await;
        }
    }

    /// Performs one step that brings the Raft membership closer to the managers in the state. Succeeds
    /// only on the leader. Returns whether another step may be needed.
    pub(crate) async fn reconcile_membership(&self) -> Result<bool, String> {
        let wanted = self.replica().with(|state| {
            let nodes = state.view().nodes.values();
            let managers = nodes.filter(|node| node.role == Role::Manager);
            let peer = |node: &Arc<Node>| RaftMember {
                node: node.id,
                addr: node.addr,
            };
            managers
                .map(|node| (node.raft_id, peer(node)))
                .collect::<BTreeMap<_, _>>()
        });
        let metrics = self.metrics();
        let Some(step) = next_step(&wanted, &metrics, self.timing().contact()) else {
            return Ok(false);
        };
        if !self.prepare(&step, &metrics).await {
            return Ok(false);
        }
        tracing::info!(?step, "changing the Raft membership");
        let timeout = self.timing().scaled(MEMBERSHIP_TIMEOUT);
        let done = match step {
            MembershipStep::Learn(id, peer) => {
                tokio::time::timeout(timeout, self.raft.add_learner(id, peer, false)).await
            }
            MembershipStep::Change(change) => {
                // A former voter stays a learner for one step, so that it receives this entry.
                let change = self.raft.change_membership(change, true);
                tokio::time::timeout(timeout, change).await
            }
        };
        match done {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("no quorum responded in time".to_owned()),
        }
    }

    /// Waits briefly for the precondition of a step, and returns whether to take it.
    async fn prepare(&self, step: &MembershipStep, metrics: &Metrics) -> bool {
        let config = &metrics.membership_config;
        match step {
            MembershipStep::Learn(id, peer) => self.has_started(*id, peer).await,
            // Heartbeats do not prove that the others can commit: a manager whose disk hangs still answers them.
            MembershipStep::Change(ChangeMembers::RemoveVoters(gone)) => {
                let others = config.voter_ids().filter(|id| !gone.contains(id)).collect();
                self.majority_stores(&others, self.replica().applied())
                    .await
            }
            // This membership entry also carries the commit index of the demotion. An unreachable manager asks
            // the leader later.
            MembershipStep::Change(ChangeMembers::RemoveNodes(gone)) => {
                let contact = self.timing().contact();
                if gone.iter().all(|id| is_reachable(*id, metrics, contact)) {
                    self.majority_stores(gone, *config.log_id()).await;
                }
                true
            }
            MembershipStep::Change(_) => true,
        }
    }

    /// Waits briefly until most of these managers have stored an entry, and returns whether they have.
    async fn majority_stores(&self, managers: &BTreeSet<RaftId>, entry: Option<LogId>) -> bool {
        let is_stored = |metrics: &Metrics| {
            let matched = |id| *metrics.replication.as_ref()?.get(&id)?;
            is_majority(managers.iter().copied(), |id| matched(id) >= entry)
        };
        let wait = self.raft.wait(Some(self.timing().contact()));
        wait.metrics(is_stored, "a stored entry").await.is_ok()
    }

    /// Waits briefly until a new manager has started. If it was demoted and promoted again, its former group
    /// answers until then, whose log the leader would take for the new one's, and count its vote.
    async fn has_started(&self, id: RaftId, peer: &RaftMember) -> bool {
        let since = {
            let mut awaited = mutex::lock(&self.awaited);
            match *awaited {
                Some((awaited, since)) if awaited == id => since,
                _ => awaited.insert((id, Instant::now())).1,
            }
        };
        let mut client = self.network.clone().new_client(id, peer).await;
        // A manager that is too far away for this timeout could not take part in elections either.
        let timeout = self.timing().acknowledgement();
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            let question = VoteRequest::new(self.metrics().vote, None);
            let answer = client.pre_vote(question, RPCOption::new(timeout));
            match answer.await {
                Ok(answer) if answer.last_log_id.is_none() => return true,
                // A former leader may have sent entries to the new group before it lost its leadership.
                Ok(_) if since.elapsed() > self.timing().scaled(END_TIMEOUT) => return true,
                _ => tokio::time::sleep(START_POLL).await,
            }
        }
        false
    }
}

/// Next change of the Raft membership.
#[derive(Debug)]
enum MembershipStep {
    Learn(RaftId, RaftMember),
    Change(ChangeMembers<RaftId, RaftMember>),
}

fn next_step(
    wanted: &BTreeMap<RaftId, RaftMember>,
    metrics: &Metrics,
    contact: Duration,
) -> Option<MembershipStep> {
    // An empty state has not been loaded yet; it does not mean a cluster without managers.
    if wanted.is_empty() || !metrics.state.is_leader() {
        return None;
    }
    let config = &metrics.membership_config;
    let voters: BTreeSet<RaftId> = config.voter_ids().collect();
    if config.get_joint_config().len() > 1 {
        // An earlier change was interrupted; requesting its target membership completes it.
        let target = config.get_joint_config().last()?.clone();
        return Some(MembershipStep::Change(ChangeMembers::ReplaceAllVoters(
            target,
        )));
    }
    // A node that was demoted and promoted again has a new id, and first loses the former one.
    let remains = |peer: &RaftMember| {
        let mut nodes = config.nodes();
        nodes.any(|(id, other)| other.node == peer.node && !wanted.contains_key(id))
    };
    let new = wanted
        .iter()
        .find(|(id, peer)| config.get_node(id).is_none() && !remains(peer));
    if let Some((id, peer)) = new {
        return Some(MembershipStep::Learn(*id, *peer));
    }
    let last = metrics.last_log_index.unwrap_or(0);
    let replication = metrics.replication.as_ref()?;
    let caught_up = |id: &RaftId| {
        let matched = replication.get(id).and_then(|id| id.map(|id| id.index));
        matched.is_some_and(|matched| matched + CAUGHT_UP >= last)
    };
    let ready = wanted
        .keys()
        .find(|id| !voters.contains(id) && caught_up(id));
    if let Some(id) = ready {
        return Some(MembershipStep::Change(ChangeMembers::AddVoterIds(
            BTreeSet::from([*id]),
        )));
    }
    let gone = voters
        .iter()
        .find(|id| !wanted.contains_key(id) && goes_on_without(**id, &voters, metrics, contact));
    if let Some(id) = gone {
        return Some(MembershipStep::Change(ChangeMembers::RemoveVoters(
            BTreeSet::from([*id]),
        )));
    }
    let forgotten = config
        .nodes()
        .map(|(id, _)| *id)
        .find(|id| !wanted.contains_key(id) && !voters.contains(id));
    forgotten.map(|id| MembershipStep::Change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))))
}

/// Returns whether enough other voters are reachable to commit entries without the vote of `gone`,
/// starting with the end of this membership change. If not, `gone` stays a voter until more are back.
fn goes_on_without(
    gone: RaftId,
    voters: &BTreeSet<RaftId>,
    metrics: &Metrics,
    contact: Duration,
) -> bool {
    let others = voters.iter().copied().filter(|id| *id != gone);
    is_majority(others, |id| is_reachable(id, metrics, contact))
}

/// A manager counts as reachable for the time `contact` after its last acknowledgement.
fn is_reachable(id: RaftId, metrics: &Metrics, contact: Duration) -> bool {
    let heard = metrics.heartbeat.as_ref().and_then(|all| *all.get(&id)?);
    id == metrics.id || heard.is_some_and(|at| at.elapsed() < contact)
}

/// Whether a condition holds for more than half of the voters.
fn is_majority(voters: impl Iterator<Item = RaftId>, holds: impl Fn(RaftId) -> bool) -> bool {
    let (with, without): (Vec<_>, Vec<_>) = voters.partition(|id| holds(*id));
    with.len() > without.len()
}
