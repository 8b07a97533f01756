//! Watch server: authorises nodes that follow the state, then sends them snapshots, changes and the
//! managers' status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use weft_model::state::cost;
use weft_model::{Change, NodeId, NodeStatus, Revision, View, WatchItem, codec};
use weft_transport::identity::PeerIdentity;
use weft_transport::{FrameReceiver, FrameSender, FrameStream};

use super::authorise;
use super::counters::count;
use super::running::{ActiveMembership, hastens_return};
use super::sessions::SessionScope;
use crate::log::RaftId;
use crate::watch::Subscription;
use crate::wire::{Blob, Failure, Leader, ManagerFrame, NodeFrame, Opening};

/// Bytes of an encoded view per frame. Small frames keep a session alive on a slow link: a node that
/// receives no complete frame for too long switches to another manager.
const PIECE: usize = 128 << 10;
/// Watch items merged into one frame when the worker is behind.
const MERGE: usize = 256;
/// Bytes of changed rows merged into one frame: far below the frame limit, which the rows of a single
/// command can almost reach.
const MERGE_BYTES: usize = 4 << 20;
/// Time to send a change to one node, including the processing there. After each frame, a session waits
/// for this time multiplied by the number of sessions, then sends all changes that have arrived. The
/// first of many changes is therefore sent immediately, and together they cost little more than one.
const TELLING: Duration = Duration::from_micros(200);
/// Like [`TELLING`], for changes that no node needs yet: most changes while many nodes join.
const TELLING_LATER: Duration = Duration::from_millis(1);
/// Views sent concurrently. Other nodes that need one wait, which bounds memory use.
pub(super) const VIEWS_AT_ONCE: usize = 8;
/// Timeout for sending one view.
const VIEW_TIMEOUT: Duration = Duration::from_secs(60);
/// Send timeout per frame. A node that reads nothing for this long loses its session; it reconnects and
/// continues with the changes since, or with a new view if there are too many.
const PATIENCE: Duration = Duration::from_secs(3);

impl ActiveMembership {
    /// Serves a node's watch session.
    pub(super) async fn serve_watch(
        &self,
        caller: PeerIdentity,
        opening: Opening,
        stream: FrameStream,
    ) {
        let (mut sender, receiver) = stream.split();
        let node = match self.may_follow(&caller) {
            Ok(node) => node,
            Err(failure) => {
                // If the send fails, the caller has gone and needs no reason.
                let _ = send(&mut sender, &ManagerFrame::Refused(failure)).await;
                sender.finish();
                return;
            }
        };
        let (kind, subscription) = match opening {
            Opening::Agent(..) | Opening::CircuitTo(_) | Opening::CircuitFrom(_) => return,
            Opening::Watch { from } => (SessionScope::Whole, self.hub.subscribe(from)),
            Opening::WatchPart { from } => (
                SessionScope::Part,
                self.hub.subscribe_part(node, from.map(|from| *from)),
            ),
        };
        let place = self.sessions.enter(node, kind);
        tracing::debug!(%node, ?kind, from = ?subscription.position(), "watch session started");
        tokio::select! {
            () = self.feed(node, kind, sender, subscription) => {}
            () = self.listen(node, receiver) => {}
            () = place.taken() => {}
        }
        tracing::debug!(%node, ?kind, "watch session ended");
    }

    fn may_follow(&self, caller: &PeerIdentity) -> Result<NodeId, Failure> {
        let allowed = self
            .hub
            .with_view(|view| authorise::check_member(caller, view));
        match (caller, allowed) {
            (PeerIdentity::Member { .. }, Ok(())) if !self.leads_followers() => {
                let why = "this node is not a manager with a complete copy of the cluster's state";
                Err(Failure::Other(why.to_owned()))
            }
            (PeerIdentity::Member { node, .. }, Ok(())) => Ok(*node),
            _ => {
                count(&self.counters.unauthorised);
                let reason = "not a member of the cluster".to_owned();
                Err(match self.has_removed(caller) {
                    true => Failure::Removed,
                    false => Failure::Unauthorised(reason),
                })
            }
        }
    }

    /// Returns whether nodes can follow the state here. A node that follows a manager itself does not
    /// qualify: it may have only part of the state, does not forward reports, and two such nodes could
    /// follow each other.
    fn leads_followers(&self) -> bool {
        self.group().is_some() && !self.hub.is_part()
    }

    async fn feed(
        &self,
        node: NodeId,
        kind: SessionScope,
        mut sender: FrameSender,
        mut items: Subscription,
    ) {
        // Checks for changes of this manager's status. Followers detect that it is alive by its acknowledgements
        // of their reports.
        let mut news = tokio::time::interval(self.report_interval());
        let mut told = SentStatus::to(kind);
        let mut held = FrameBatch::default();
        let replica = self.group().map(|group| group.replica().clone());
        let (mut soon, mut later) = (Instant::now(), Instant::now());
        loop {
            let item = async {
                sleep_until(soon).await;
                items.next().await
            };
            let frames = tokio::select! {
                item = item => match item {
                    Some(item) => {
                        held.add(item, &mut items);
                        Vec::new()
                    }
                    None => return,
                },
                () = sleep_until(later), if !held.is_empty() => Vec::new(),
                _ = news.tick() => {
                    news.reset_after(self.paced(self.report_interval()));
                    self.news(&mut told)
                }
                () = self.led_by_other_id(told.leader) => self.news(&mut told),
            };
            // Check before sending: after a demotion, the hub's next item is the partial view for this
            // node only, and after a divergence it is of another history.
            let has_diverged = replica
                .as_ref()
                .is_some_and(|replica| replica.has_diverged());
            if has_diverged || !self.leads_followers() || !send_all(&mut sender, &frames).await {
                return;
            }
            if held.is_urgent() || !held.is_empty() && later <= Instant::now() {
                let batch = std::mem::take(&mut held);
                let position = self.position_frame(&items);
                if !send_all(&mut sender, position.as_slice()).await
                    || !self.send_batch(&mut sender, batch, &mut told).await
                {
                    return;
                }
                let all = self.sessions.count() as u32;
                soon = Instant::now() + TELLING * all;
                later = Instant::now() + TELLING_LATER * all;
            }
            // A removed node receives no further changes.
            if !self.hub.with_view(|view| view.nodes.contains_key(&node)) {
                return;
            }
        }
    }

    /// Returns the position of a subscription; `None` until old data is upgraded, because old agents would drop the watch.
    fn position_frame(&self, items: &Subscription) -> Option<ManagerFrame> {
        let group = self.group().filter(|_| self.is_upgraded())?;
        let position = group.replica().position(items.position()?);
        position.map(ManagerFrame::Position)
    }

    async fn send_batch(
        &self,
        sender: &mut FrameSender,
        batch: FrameBatch,
        told: &mut SentStatus,
    ) -> bool {
        let (view, frames) = batch.parts();
        if let Some(view) = view
            && !self.send_view(sender, view, told).await
        {
            return false;
        }
        send_all(sender, &frames).await
    }

    /// Sends a complete view once one of the [`VIEWS_AT_ONCE`] permits is free.
    async fn send_view(
        &self,
        sender: &mut FrameSender,
        view: Arc<View>,
        told: &mut SentStatus,
    ) -> bool {
        let _room = loop {
            match tokio::time::timeout(self.report_interval(), self.views.acquire()).await {
                Ok(room) => break room,
                Err(_) if send_all(sender, &self.news(told)).await => {}
                Err(_) => return false,
            }
        };
        // Encoding a large view takes a while and must not block other tasks.
        let encoded = weft_base::task::blocking(move || codec::encode(&*view)).await;
        let bytes = match encoded {
            Ok(Ok(bytes)) => bytes,
            Ok(Err(error)) => {
                tracing::error!(%error, "cannot encode the view");
                return false;
            }
            Err(_) => return false,
        };
        let sent = tokio::time::timeout(VIEW_TIMEOUT, send_pieces(sender, &bytes)).await;
        sent.unwrap_or(false)
    }

    /// Returns the changes of this manager's status since the last call. A missing leader is repeated
    /// every time, because followers wait a little before they switch to another manager.
    fn news(&self, told: &mut SentStatus) -> Vec<ManagerFrame> {
        let leader = self.group().and_then(|group| group.leader());
        told.leader = leader.map(|(id, _)| id);
        let quorum = self.is_in_service();
        let leader = self.leader();
        let mut frames = Vec::new();
        if !quorum || told.well_under != Some(leader) {
            told.well_under = quorum.then_some(leader);
            frames.push(ManagerFrame::Alive { leader, quorum });
        }
        if let Some(before) = &mut told.managers {
            let answering = self.answering_managers();
            if *before != answering {
                frames.push(ManagerFrame::Managers(answering.clone()));
                *before = answering;
            }
        }
        frames
    }

    /// Resolves when the leader of this manager's Raft group is no longer `told`.
    pub(super) async fn led_by_other_id(&self, told: Option<RaftId>) {
        match self.group() {
            Some(group) => group.leader_other_than(told).await,
            None => std::future::pending().await,
        }
    }

    async fn listen(&self, node: NodeId, mut receiver: FrameReceiver) {
        while let Ok(Some(frame)) = receiver.recv().await {
            match codec::decode(&frame) {
                Ok(NodeFrame::Report(report)) => {
                    let is_urgent = self.hub.with_view(|view| hastens_return(view, node));
                    self.reports.hear(node, report, is_urgent);
                }
                Err(error) => {
                    count(&self.counters.undecodable);
                    tracing::debug!(%node, %error, "cannot decode a message of a watch session");
                    return;
                }
            }
        }
    }
}

/// Sends one frame. A node that does not read loses its session; frames are not queued for it.
async fn send(sender: &mut FrameSender, frame: &ManagerFrame) -> bool {
    let bytes = match codec::encode(frame) {
        Ok(bytes) => bytes,
        Err(error) => {
            tracing::error!(%error, "cannot encode a message");
            return false;
        }
    };
    let sent = tokio::time::timeout(PATIENCE, sender.send(bytes)).await;
    matches!(sent, Ok(Ok(())))
}

async fn send_all(sender: &mut FrameSender, frames: &[ManagerFrame]) -> bool {
    for frame in frames {
        if !send(sender, frame).await {
            return false;
        }
    }
    true
}

/// Sends an encoded view in frames of [`PIECE`] bytes.
async fn send_pieces(sender: &mut FrameSender, view: &[u8]) -> bool {
    let mut pieces = view.chunks(PIECE).peekable();
    while let Some(piece) = pieces.next() {
        let frame = ManagerFrame::Snapshot {
            more: pieces.peek().is_some(),
            data: Blob(piece.to_vec()),
        };
        if !send(sender, &frame).await {
            return false;
        }
    }
    true
}

/// Managers' status last sent to a node.
struct SentStatus {
    leader: Option<RaftId>,
    /// The leader, if the last status reported a quorum.
    well_under: Option<Option<Leader>>,
    /// Managers that respond; `None` if the node may not know the message.
    managers: Option<BTreeSet<NodeId>>,
}

impl SentStatus {
    fn to(kind: SessionScope) -> Self {
        Self {
            leader: None,
            well_under: None,
            managers: (kind == SessionScope::Part).then(BTreeSet::new),
        }
    }
}

/// Items sent together.
#[derive(Default)]
struct FrameBatch {
    /// Complete view, sent first.
    view: Option<Arc<View>>,
    frames: Vec<ManagerFrame>,
    /// Changes sent after `frames`.
    merged: MergedChanges,
}

impl FrameBatch {
    /// Adds an item and those already queued, up to the merge limits.
    fn add(&mut self, first: WatchItem, items: &mut Subscription) {
        let mut next = first;
        for count in 1.. {
            match next {
                WatchItem::Changes { revision, changes } => {
                    let bytes: usize = changes.iter().map(cost::of_change).sum();
                    if self.merged.bytes + bytes > MERGE_BYTES {
                        self.frames.extend(std::mem::take(&mut self.merged).frame());
                    }
                    self.merged.urgent |= !changes.iter().all(may_wait);
                    self.merged.rows.extend(changes.iter().cloned());
                    self.merged.bytes += bytes;
                    self.merged.reached = Some(revision);
                }
                WatchItem::Snapshot(view) => {
                    // The snapshot includes all earlier changes.
                    *self = Self {
                        view: Some(view),
                        ..Self::default()
                    };
                }
            }
            if count >= MERGE || !self.frames.is_empty() {
                break;
            }
            match items.try_next() {
                Some(item) => next = item,
                None => break,
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.merged.reached.is_none() && !self.is_urgent()
    }

    /// Returns whether the batch must be sent immediately: a node needs some of it now, or it has
    /// reached the merge limits.
    fn is_urgent(&self) -> bool {
        self.merged.urgent || self.view.is_some() || !self.frames.is_empty()
    }

    fn parts(mut self) -> (Option<Arc<View>>, Vec<ManagerFrame>) {
        self.frames.extend(self.merged.frame());
        (self.view, self.frames)
    }
}

/// Returns whether a change can be delayed. A node that becomes ready does not affect other nodes until
/// another change refers to it, and both are then sent together.
fn may_wait(change: &Change) -> bool {
    matches!(change, Change::Node(row) if row.status == NodeStatus::Ready)
}

/// Changes merged into one frame.
#[derive(Default)]
struct MergedChanges {
    rows: Vec<Change>,
    bytes: usize,
    reached: Option<Revision>,
    urgent: bool,
}

impl MergedChanges {
    /// Builds the frame; keeps only the last row of each node.
    fn frame(self) -> Option<ManagerFrame> {
        let revision = self.reached?;
        let mut seen = BTreeSet::new();
        let mut rows = self.rows;
        rows.reverse();
        rows.retain(|change| match change {
            Change::Node(row) => seen.insert(row.id),
            _ => true,
        });
        rows.reverse();
        let changes = rows.into();
        Some(ManagerFrame::Changes { revision, changes })
    }
}

#[cfg(test)]
mod tests {
    use weft_model::command::{Command, EndpointSpec, NetworkSpec};
    use weft_model::state::State;
    use weft_model::state::testing::{
        endpoint_spec, init_cluster, network_spec, node_id, proposal, subnet,
    };
    use weft_model::{EndpointKind, Node, limits};

    use super::*;
    use crate::watch::{WatchHub, WatchLimits};

    /// Returns a state with `count` endpoints, each with a command of the maximum length.
    fn published(count: u32) -> (WatchHub, View) {
        let mut state = State::new();
        let hub = WatchHub::new(View::default(), WatchLimits::default());
        let init = Command::Init(Box::new(init_cluster()));
        let network = Command::CreateNetwork(Box::new(NetworkSpec {
            subnets: vec![subnet("172.16.0.0/16")],
            ..network_spec(1, "web")
        }));
        let endpoint = |number| EndpointSpec {
            kind: EndpointKind::Run {
                command: vec!["x".repeat(limits::COMMAND_BYTES)],
                detached: true,
            },
            ..endpoint_spec(number, 1, &format!("c{number}"))
        };
        let commands = [init, network]
            .into_iter()
            .chain((0..count).map(|number| Command::CreateEndpoint(Box::new(endpoint(number)))));
        for (index, command) in (1..).zip(commands) {
            let (outcome, changes) = state.apply(index, &proposal(index, command));
            outcome.unwrap();
            hub.publish(index, changes.into());
        }
        (hub, state.view().clone())
    }

    #[test]
    fn large_view_is_split_into_frames() {
        let (hub, view) = published(400);
        let mut items = hub.subscribe(0);
        let mut follower = View::default();
        let mut frames = 0;
        while let Some(item) = items.try_next() {
            let mut batch = FrameBatch::default();
            batch.add(item, &mut items);
            assert!(batch.is_urgent());
            let (view, sent) = batch.parts();
            assert!(view.is_none());
            for frame in sent {
                let bytes = codec::encode(&frame).unwrap().len();
                assert!(bytes < MERGE_BYTES, "{bytes}");
                let ManagerFrame::Changes { revision, changes } = frame else {
                    panic!("{frame:?}")
                };
                follower.apply(revision, &changes);
                frames += 1;
            }
        }
        assert_eq!(follower, view);
        assert_eq!(frames, 3);
    }

    #[test]
    fn unneeded_changes_are_batched() {
        let (_, view) = published(0);
        let any = view.nodes.values().next().unwrap();
        let node = |number, status, underlay_mtu| {
            let row = Node {
                id: node_id(number),
                status,
                underlay_mtu,
                ..Node::clone(any)
            };
            Change::Node(Arc::new(row))
        };
        let hub = WatchHub::new(View::default(), WatchLimits::default());
        let mut items = hub.subscribe(0);
        let ready = NodeStatus::Ready;
        for (revision, row) in (1..).zip([
            node(1, ready, 1400),
            node(2, ready, 1500),
            node(1, ready, 1600),
        ]) {
            hub.publish(revision, [row].into());
        }
        let mut held = FrameBatch::default();
        held.add(items.try_next().unwrap(), &mut items);
        assert!(!held.is_empty() && !held.is_urgent());
        hub.publish(4, [node(3, NodeStatus::Down, 1500)].into());
        held.add(items.try_next().unwrap(), &mut items);
        assert!(held.is_urgent());
        let (_, frames) = held.parts();
        let [
            ManagerFrame::Changes {
                revision: 4,
                changes,
            },
        ] = &frames[..]
        else {
            panic!("{frames:?}")
        };
        let told = [
            node(2, ready, 1500),
            node(1, ready, 1600),
            node(3, NodeStatus::Down, 1500),
        ];
        assert_eq!(changes[..], told);
    }
}
