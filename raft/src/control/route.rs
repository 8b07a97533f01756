use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};
use weft_base::backoff::Backoff;
use weft_model::NodeId;
use weft_transport::CallError;

use super::ProposeError;
use super::running::ActiveMembership;
use crate::wire::{Failure, Leader, Request, Response};

/// First and longest pause between attempts while there is no leader; doubled after each. A leadership
/// transfer takes milliseconds, an election some hundred.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(25));
/// First and longest wait for an answer from the presumed leader; doubled after each timeout. Includes the
/// disk writes of a quorum.
const FIRST_WAIT: Duration = Duration::from_millis(800);
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(3);
/// A leader that did not answer is skipped for this long, even if other managers still name it: the rest of
/// the time for an election.
const AVOID: Duration = Duration::from_millis(400);
/// An overloaded leader is skipped for this long.
const AVOID_BUSY: Duration = Duration::from_millis(300);
/// Added to the manager's own time limit while waiting for its answer.
const GRACE: Duration = Duration::from_millis(20);

/// Progress of a search for the leader.
struct LeaderSearch {
    deadline: Instant,
    /// Timeout for the next answer.
    wait: Duration,
    /// Index of the next manager to ask while the leader is unknown.
    turn: usize,
    /// The manager that did not answer, and the time until which it is skipped.
    silent: Option<(NodeId, Instant)>,
}

impl LeaderSearch {
    /// Returns the managers in turn. Skipped ones keep their places: in a list without them, two lost managers could
    /// take every turn.
    fn next_manager(
        &mut self,
        managers: &[(NodeId, SocketAddr)],
        skipped: &[Option<NodeId>],
    ) -> Option<Leader> {
        for _ in managers {
            let &(node, addr) = managers.get(self.turn % managers.len())?;
            self.turn = self.turn.wrapping_add(1);
            if !skipped.contains(&Some(node)) {
                return Some(Leader { node, addr });
            }
        }
        None
    }
}

/// Reason why an attempt failed while the search continues.
enum AttemptFailure {
    /// The manager named another leader.
    Elsewhere,
    /// The manager did not answer.
    Silent,
    /// There was no manager to ask, or no capacity for the request.
    Nobody,
}

impl ActiveMembership {
    /// Sends a request to the leader and returns its answer. Retries until `deadline`, also across leader
    /// changes, so the request must be idempotent.
    pub(super) async fn ask_leader(
        &self,
        request: &Request,
        deadline: Instant,
    ) -> Result<Response, ProposeError> {
        let began = Instant::now();
        let turn = usize::from(self.node.0.bytes()[0]);
        let mut search = LeaderSearch {
            deadline,
            wait: self.timing.scaled(FIRST_WAIT),
            turn,
            silent: None,
        };
        let mut answered = true;
        let mut pause = PAUSE.first;
        while Instant::now() < deadline {
            let miss = match self.attempt(request, &mut search).await {
                Ok(response) => return Ok(response),
                Err(miss) => miss,
            };
            match miss {
                AttemptFailure::Elsewhere => answered = true,
                AttemptFailure::Nobody => {}
                AttemptFailure::Silent => answered = false,
            }
            sleep_until(deadline.min(Instant::now() + pause)).await;
            pause = PAUSE.after(pause);
        }
        if self.group().is_none() {
            self.probe_all().await;
        }
        let quorum = self.quorum();
        if answered || quorum.reachable < quorum.needed {
            Err(ProposeError::NoLeader(quorum))
        } else {
            Err(ProposeError::TimedOut(began.elapsed()))
        }
    }

    async fn attempt(
        &self,
        request: &Request,
        search: &mut LeaderSearch,
    ) -> Result<Response, AttemptFailure> {
        let deadline = search.deadline;
        if self.is_left_behind() {
            return Ok(Response::Failed(Failure::LeftBehind));
        }
        let mut request = request.clone();
        // This node may have moved to the leader's history since the last attempt.
        if let Request::ProposeIn(origin, _) = &mut request
            && !origin.is_claim
        {
            *origin = self.origin();
        }
        if self.is_leader() {
            return match timeout_at(deadline, self.lead(request)).await {
                Ok(Response::Failed(Failure::LeftBehind)) => Err(AttemptFailure::Nobody),
                Ok(Response::Failed(Failure::NotLeader(..))) => Err(AttemptFailure::Elsewhere),
                Ok(response) => Ok(response),
                Err(_) => Err(AttemptFailure::Silent),
            };
        }
        let bypassed = self.bypassed(&request);
        let Some(target) = self.target(search, bypassed) else {
            return Err(AttemptFailure::Nobody);
        };
        let room = timeout_at(deadline, self.forwards.acquire()).await;
        let Ok(Ok(_room)) = room else {
            return Err(AttemptFailure::Nobody);
        };
        let wait = search
            .wait
            .min(deadline.saturating_duration_since(Instant::now()) + GRACE);
        let relayed = bypassed.and_then(|_| self.relayed(&request));
        let request = relayed.as_ref().unwrap_or(&request);
        let is_to_leader = relayed.is_none() || self.leader_hint() == Some(target);
        let answer = tokio::select! {
            answer = self.ask(target.addr, target.node, request, wait) => answer,
            // The leader changed: stop waiting for this one.
            () = self.led_by_other_than(target.node), if is_to_leader => return Err(AttemptFailure::Nobody),
        };
        let response = self.weigh(target, answer, search)?;
        if relayed.is_none() && !matches!(response, Response::Failed(_)) {
            self.set_leader_hint(Some(target));
        }
        Ok(response)
    }

    fn weigh(
        &self,
        target: Leader,
        answer: Result<Response, CallError>,
        search: &mut LeaderSearch,
    ) -> Result<Response, AttemptFailure> {
        match answer {
            Ok(Response::Failed(Failure::NotLeader(leader, _))) => {
                let other = leader.filter(|leader| leader.node != target.node);
                self.set_leader_hint(other);
                Err(AttemptFailure::Elsewhere)
            }
            // The answering manager has another history.
            Ok(Response::Failed(Failure::LeftBehind)) => {
                search.silent = Some((target.node, Instant::now() + self.timing.scaled(AVOID)));
                Err(AttemptFailure::Silent)
            }
            Ok(response) => Ok(response),
            Err(CallError::Overloaded { .. }) => {
                search.silent = Some((target.node, Instant::now() + AVOID_BUSY));
                Err(AttemptFailure::Nobody)
            }
            Err(error) => {
                tracing::debug!(to = %target.addr, %error, "no response from the leader");
                if matches!(error, CallError::TimedOut { .. }) {
                    search.wait = (search.wait * 2).min(self.timing.scaled(LONGEST_WAIT));
                }
                search.silent = Some((target.node, Instant::now() + self.timing.scaled(AVOID)));
                self.sightings.unreached.note(target.node);
                // A probe may have found the leader in the meantime.
                if self.leader_hint() == Some(target) {
                    self.set_leader_hint(None);
                }
                Err(AttemptFailure::Silent)
            }
        }
    }

    /// Returns the manager to ask: the leader if known, otherwise one manager after another, each of which
    /// names the leader or relays the request. It is never the `bypassed` one.
    fn target(&self, search: &mut LeaderSearch, bypassed: Option<NodeId>) -> Option<Leader> {
        let silent = search.silent.filter(|(_, until)| Instant::now() < *until);
        let skipped = [silent.map(|(node, _)| node), bypassed];
        // A manager that the leader cannot reach may still reach the leader through the other managers.
        let own = self.group().and_then(|_| self.leader());
        let leader = own.or_else(|| self.leader_hint());
        let leader = leader.filter(|leader| !skipped.contains(&Some(leader.node)));
        if let Some(leader) = leader {
            return Some(leader).filter(|leader| leader.node != self.node);
        }
        let mut managers = self.managers();
        managers.retain(|(node, _)| *node != self.node);
        search.next_manager(&managers, &skipped)
    }

    /// Resolves when this node learns of a leader other than `node`.
    pub(super) async fn led_by_other_than(&self, node: NodeId) {
        match self.group() {
            Some(group) => {
                let known = group.leader().map(|(id, _)| id);
                group.leader_other_than(known).await;
            }
            None => self.leader_hint_other_than(node).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn silent_managers_take_one_turn_each() {
        let addr = SocketAddr::from(([192, 0, 2, 1], 2377));
        for count in 1..=7 {
            let managers = Vec::from_iter((0..count).map(|id| (NodeId::new([id; 10]), addr)));
            for turn in 0..256 {
                let mut search = LeaderSearch {
                    deadline: Instant::now(),
                    wait: FIRST_WAIT,
                    turn,
                    silent: None,
                };
                let (mut asked, mut silent) = (BTreeSet::new(), None);
                for _ in &managers {
                    silent = Some(search.next_manager(&managers, &[silent]).unwrap().node);
                    asked.insert(silent);
                }
                assert_eq!(asked.len(), managers.len(), "from turn {turn}");
                assert_eq!(search.next_manager(&managers, &Vec::from_iter(asked)), None);
            }
        }
    }
}
