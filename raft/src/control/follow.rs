//! Watch client: picks a manager, keeps a watch session and applies its updates.

mod updates;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;
use weft_base::backoff::Backoff;
use weft_model::{NodeId, Revision, View, codec};
use weft_transport::{FrameSender, PeerActivity};

use self::updates::{ENDED, WatchSession};
use super::contact::LeaderContact;
use super::lineage::PositionSlot;
use super::running::{ActiveMembership, lock};
use crate::watch::{WatchHub, WatchLimits};
use crate::wire::{NodeFrame, Opening, Position, Request, Response};

/// Consecutive reports without an acknowledgement after which a node switches to another manager.
const UNANSWERED: u32 = 3;
/// Timeout for opening a session: doubled after each failed attempt up to the maximum, then reset. When
/// a manager fails, up to a thousand nodes connect to the remaining managers at once. A node with a short
/// timeout repeats the handshake and adds to that load. An unreachable manager may be back a moment later.
const OPEN_TIMEOUT: Duration = Duration::from_millis(700);
const LONGEST_OPEN_TIMEOUT: Duration = Duration::from_millis(2800);
/// Timeout for a view of another history.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Sessions shorter than this count as failed attempts and are retried after a pause.
const SHORT: Duration = Duration::from_millis(1400);
/// Pause between attempts to find a manager: doubled after each failure, up to the maximum.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// Interval at which a node checks whether a manager that it prefers is back: the minimum, plus a share
/// of the spread derived from the node ID, so that nodes do not all move at once.
const HOME_PERIOD: Duration = Duration::from_secs(5);
const HOME_SPREAD: Duration = Duration::from_secs(10);

/// Destination of the updates from a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchTarget<'a> {
    hub: &'a WatchHub,
    position: &'a PositionSlot,
    /// Whether this is the node's own view. That session carries the node's reports.
    own: bool,
    /// Whether a worker receives only the part of the state that concerns it.
    part: bool,
}

/// Records the loss of the leader when a session ends.
struct ContactGuard<'a>(&'a LeaderContact);

impl Drop for ContactGuard<'_> {
    fn drop(&mut self) {
        self.0.set_led(false, None);
    }
}

/// First message of a session, and whether it requests only part of the state.
struct SessionStart {
    opening: Opening,
    part: bool,
}

impl ActiveMembership {
    /// Follows the state through other managers: permanently on a worker, and on a manager until its
    /// own log has caught up.
    pub(super) async fn follow_until_caught_up(&self) {
        let own = WatchTarget {
            hub: &self.hub,
            position: &self.lineage.position,
            own: true,
            part: true,
        };
        let Some(group) = self.group() else {
            return self.keep_following(own).await;
        };
        let caught_up = async {
            while group.replica().with(|state| state.view().revision) < self.hub.revision() {
                tokio::time::sleep(PAUSE.first).await;
            }
        };
        tokio::select! {
            biased;
            () = caught_up => {}
            () = self.keep_following(own) => {}
        }
        // The hub ignores the replica's entries while it has only a part of the state.
        let applied = || group.replica().with(|state| state.view().revision);
        while self.hub.is_part() || self.hub.revision() < applied() {
            let whole = group.replica().with(|state| state.view().clone());
            if !self.hub.reset(whole) {
                break;
            }
        }
    }

    /// Follows the complete state into `hub`, in addition to the node's own session.
    pub(super) async fn follow_all(&self, hub: &WatchHub) {
        let target = WatchTarget {
            hub,
            position: &PositionSlot::default(),
            own: false,
            part: false,
        };
        self.keep_following(target).await;
    }

    /// Receives this node's part of a manager's state, of at least `revision`, without applying it.
    pub(super) async fn fetch_view(
        &self,
        manager: (NodeId, SocketAddr),
        revision: Revision,
    ) -> Result<(View, Option<Position>), String> {
        let hub = WatchHub::new(View::default(), WatchLimits::default());
        let position = PositionSlot::default();
        let target = WatchTarget {
            hub: &hub,
            position: &position,
            own: false,
            part: true,
        };
        let timeout = self.timing.scaled(LONGEST_OPEN_TIMEOUT);
        tokio::select! {
            biased;
            () = hub.wait_revision(revision.max(1)) => {}
            ended = self.follow(target, manager, timeout) => {
                return Err(ended.unwrap_or_else(|reason| reason));
            }
            () = tokio::time::sleep(FETCH_TIMEOUT) => return Err("the manager sent no view".to_owned()),
        }
        let position = *lock(&position);
        Ok((hub.with_view(View::clone), position))
    }

    /// Follows the state, switching managers whenever a session ends.
    async fn keep_following(&self, target: WatchTarget<'_>) {
        let mut turn: usize = 0;
        let (mut pause, mut timeout) = (PAUSE.first, OPEN_TIMEOUT);
        loop {
            let managers = self.managers_by_choice();
            let place = self.next_choice(&managers, turn, pause == PAUSE.longest);
            let Some((node, addr)) = managers.get(place).copied() else {
                tokio::time::sleep(PAUSE.first).await;
                continue;
            };
            let began = Instant::now();
            let better = managers.get(..place).unwrap_or_default();
            let limit = self.timing.scaled(timeout);
            let ended = match self.align(target, (node, addr), limit).await {
                Err(reason) => Err(reason),
                Ok(()) => tokio::select! {
                    ended = self.follow(target, (node, addr), limit) => ended,
                    () = self.one_is_back(better) => {
                        tracing::debug!("a preferred manager is reachable again");
                        turn = 0;
                        continue;
                    }
                },
            };
            turn = place.wrapping_add(1);
            timeout = match &ended {
                Err(_) if timeout < LONGEST_OPEN_TIMEOUT => timeout * 2,
                _ => OPEN_TIMEOUT,
            };
            match ended {
                Ok(reason) if began.elapsed() > SHORT => {
                    tracing::info!(manager = %node, %addr, %reason, "watch session ended");
                    pause = PAUSE.first;
                    tokio::time::sleep(self.own_turn()).await;
                }
                Ok(reason) | Err(reason) => {
                    tracing::debug!(manager = %node, %addr, %reason, "cannot open a watch session");
                    tokio::time::sleep(pause + self.own_turn()).await;
                    pause = PAUSE.after(pause);
                }
            }
        }
    }

    /// Returns the index of the manager to try at `turn`. In a long outage, it skips to one that answers probes.
    fn next_choice(
        &self,
        managers: &[(NodeId, SocketAddr)],
        turn: usize,
        is_outage: bool,
    ) -> usize {
        let place = |turn: usize| turn.checked_rem(managers.len()).unwrap_or_default();
        let answers = |place: &usize| {
            let health = managers
                .get(*place)
                .and_then(|(node, _)| self.peers.of(*node));
            is_outage && health.is_some_and(|health| health.reachable)
        };
        let mut places = (turn..turn + managers.len()).map(place);
        places.find(answers).unwrap_or(place(turn))
    }

    /// Ensures that a manager's changes continue the target's view.
    async fn align(
        &self,
        target: WatchTarget<'_>,
        manager: (NodeId, SocketAddr),
        timeout: Duration,
    ) -> Result<(), String> {
        if self.hub.revision() == 0 {
            return Ok(());
        }
        let position = *lock(target.position);
        match self.other_history_at(manager, position, timeout).await? {
            None => Ok(()),
            Some(state) if target.own => self.change_history(manager, state).await,
            Some(state) if self.is_other_history(&state) => {
                Err("the manager has another history".to_owned())
            }
            Some(_) => {
                *lock(target.position) = None;
                target.hub.change_history(View::default(), None);
                Ok(())
            }
        }
    }

    /// Returns the other managers in this node's order of preference, which spreads nodes evenly over
    /// whichever managers are available.
    fn managers_by_choice(&self) -> Vec<(NodeId, SocketAddr)> {
        let mut managers = self.managers();
        managers.retain(|(node, _)| *node != self.node);
        managers.sort_by_cached_key(|(node, _)| rank(self.node, *node));
        managers
    }

    /// Resolves when one of these managers is available again.
    async fn one_is_back(&self, managers: &[(NodeId, SocketAddr)]) {
        if managers.is_empty() {
            return std::future::pending().await;
        }
        let share = f64::from(self.node.0.bytes()[1]) / 256.0;
        loop {
            tokio::time::sleep(HOME_PERIOD + HOME_SPREAD.mul_f64(share)).await;
            for (node, addr) in managers {
                let answer = self.ask(*addr, *node, &Request::Probe, self.timing.contact());
                let Ok(Response::Probe(state)) = answer.await else {
                    continue;
                };
                let is_current =
                    state.revision >= self.hub.revision() && !self.is_other_history(&state);
                if state.leader.is_some() && is_current {
                    return;
                }
            }
        }
    }

    /// Runs one session. Returns why it ended, or an error if the manager sent nothing.
    async fn follow(
        &self,
        target: WatchTarget<'_>,
        (node, addr): (NodeId, SocketAddr),
        timeout: Duration,
    ) -> Result<String, String> {
        let course = self.course(target);
        let part = course.part;
        let opening = codec::encode(&course.opening).map_err(|error| error.to_string())?;
        let opened = self
            .transport
            .open(addr, Some(node), opening, timeout)
            .await;
        let (sender, receiver) = opened.map_err(|error| error.to_string())?.split();
        let pulse = receiver.pulse();
        let mut session = WatchSession {
            running: self,
            target,
            manager: node,
            part,
            heard: false,
            position: None,
        };
        // A guard, because a promotion cancels this future.
        let _forgetting = target
            .own
            .then(|| (self.peers.forget_later(node), ContactGuard(&self.contact)));
        let ended = tokio::select! {
            ended = session.take_in(receiver) => ended,
            ended = self.report(target, sender, pulse) => ended,
        };
        match session.heard {
            true => Ok(ended),
            false => Err(ended),
        }
    }

    fn course(&self, target: WatchTarget<'_>) -> SessionStart {
        let hub = target.hub;
        let part = target.part && self.group().is_none();
        let opening = if part {
            let from = hub.part().map(Box::new);
            Opening::WatchPart { from }
        } else {
            let known = |view: &View| view.cluster.is_some().then_some(view.revision);
            let from = hub.with_view(known).filter(|_| !hub.is_part());
            Opening::Watch { from }
        };
        SessionStart { opening, part }
    }

    /// Sends reports and checks that the manager acknowledges them. A session without reports relies on
    /// the QUIC idle timeout instead.
    async fn report(
        &self,
        target: WatchTarget<'_>,
        mut sender: FrameSender,
        pulse: PeerActivity,
    ) -> String {
        if !target.own {
            // Dropping the sender would end the session.
            sender.closed().await;
            return ENDED.to_owned();
        }
        let mut own = self.reports.own_changes();
        let (mut acks, mut unanswered) = (0, 0);
        let (mut due, mut counted) = (Instant::now(), Instant::now());
        loop {
            if due <= Instant::now() {
                due = Instant::now() + self.paced(self.report_interval());
                let before = std::mem::replace(&mut acks, pulse.acks());
                unanswered = if before == acks { unanswered + 1 } else { 0 };
                if unanswered >= UNANSWERED {
                    return "the manager stopped responding".to_owned();
                }
                // Large clusters wait longer, because new sessions add to an overload.
                if !self.is_down(self.node) {
                    counted = Instant::now();
                } else if counted.elapsed() > self.timing.settling() * 2 + self.all_turns() * 4 {
                    return "the manager does not deliver this node's reports".to_owned();
                }
            }
            let sent = match codec::encode(&NodeFrame::Report(self.reports.next())) {
                Ok(bytes) => sender.send(bytes).await.is_ok(),
                Err(error) => return error.to_string(),
            };
            if !sent {
                return "the manager closed its end of the stream".to_owned();
            }
            tokio::select! {
                changed = own.changed() => if changed.is_err() {
                    return "this node is shutting down".to_owned();
                },
                () = tokio::time::sleep_until(due) => {}
            }
        }
    }
}

/// Ranks a manager or a relay for a node by rendezvous hashing; the lowest rank is preferred.
pub(super) fn rank(node: NodeId, other: NodeId) -> u64 {
    let mut hasher = DefaultHasher::new();
    (node.0.bytes(), other.0.bytes()).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Counts how many of 3,000 nodes prefer each of these managers.
    fn followers(managers: &[u8]) -> BTreeMap<u8, usize> {
        let mut count = BTreeMap::new();
        for number in 0..3000_u16 {
            let mut id = [7; 10];
            id[..2].copy_from_slice(&number.to_be_bytes());
            let node = NodeId::new(id);
            let first = managers
                .iter()
                .min_by_key(|manager| rank(node, NodeId::new([**manager; 10])));
            *count.entry(*first.unwrap()).or_default() += 1;
        }
        count
    }

    #[test]
    fn nodes_are_distributed_over_managers() {
        for managers in [&[1, 2, 3][..], &[1, 2], &[2, 3], &[1, 2, 3, 4, 5]] {
            let even = 3000 / managers.len();
            for (manager, count) in followers(managers) {
                assert!(
                    count.abs_diff(even) < even / 5,
                    "{manager}: {count} of {even}"
                );
            }
        }
    }
}
