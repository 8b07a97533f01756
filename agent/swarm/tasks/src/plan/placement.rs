//! Chooses the nodes of new tasks.

mod forecast;
mod obstacle;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use weft_model::workload::{Cause, Desired, Found, Slot, TaskState};
use weft_model::{Availability, NodeId, NodeStatus};

use self::obstacle::Obstacle;
use super::claims::{Affinity, VolumeClaim};
use super::hosts::{Host, Usage};
use super::slot::SlotTasks;
use super::workload::WorkloadPlanner;
use crate::options::Reschedule;
use crate::volumes;

/// Failures of a workload on a node after which other nodes are preferred, and for how long each counts.
const FAILURES: usize = 3;
const FAILURE_MS: u64 = 300_000;

/// One workload's tasks on a node.
#[derive(Clone, Copy, Default)]
struct Presence {
    slots: usize,
    failures: usize,
}

type Spread = BTreeMap<NodeId, Presence>;

/// A task that needs a node.
struct Request {
    slot: Slot,
    /// The node that it prefers.
    home: Option<NodeId>,
    /// Why it may have no other node, or why it must wait for any.
    hold: Option<Result<String, String>>,
    /// Whether it is held only by the data of other replicas.
    is_joined: bool,
    /// The nodes on which the services that share its new volumes can run.
    companions: BTreeSet<NodeId>,
    volumes: Vec<String>,
    /// The shared storage that its node must reach.
    shared: Vec<VolumeClaim>,
    /// What the earlier tasks of its slot free when they stop.
    freed: BTreeMap<NodeId, Usage>,
    starts_first: bool,
    is_restart: bool,
}

impl<'a> WorkloadPlanner<'_, 'a> {
    pub(super) fn place(&mut self, slots: &mut [SlotTasks<'_>]) {
        let unplaced = |slot: &SlotTasks<'_>| {
            slot.head()
                .filter(|head| slot.tasks[*head].plan.node.is_none())
        };
        if !slots.iter().any(|slot| unplaced(slot).is_some()) {
            return;
        }
        let mut spread = self.spread(slots);
        // Tasks without a past fail alike.
        let mut common_failure: Option<String> = None;
        for slot in slots {
            let Some(head) = unplaced(slot) else {
                continue;
            };
            // A task that is in the batch already takes no further room.
            let fits_batch = self.round.has_room() || matches!(slot.tasks[head], Cow::Owned(_));
            if !fits_batch || self.awaits_retry(slot, head) || self.awaits_stack(slot.key) {
                continue;
            }
            let mut request = self.request(slot, head);
            let is_plain = request.home.is_none()
                && request.hold.is_none()
                && request.shared.is_empty()
                && request.freed.is_empty()
                && matches!(slot.key, Slot::Number(_));
            // The task that is being replaced does not count against its successor.
            let vacated = slot.predecessor().and_then(|old| slot.tasks[old].plan.node);
            let count = |spread: &mut Spread, node: Option<NodeId>, step| {
                if let Some(presence) = node.map(|node| spread.entry(node).or_default()) {
                    presence.slots = presence.slots.saturating_add_signed(step);
                }
            };
            count(&mut spread, vacated, -1);
            let mut chosen = match &common_failure {
                Some(reason) if is_plain => Err(reason.clone()),
                _ => self.choose(&request, &spread),
            };
            // Without room for both tasks, the old one stops first.
            if chosen.is_err() && std::mem::take(&mut request.starts_first) {
                chosen = self.choose(&request, &spread);
            }
            count(&mut spread, vacated, 1);
            match chosen {
                Ok(node) => {
                    if vacated != Some(node) {
                        count(&mut spread, Some(node), 1);
                    }
                    self.assign(slot, head, &request, node);
                }
                Err(reason) => {
                    self.explain(slot, head, &reason);
                    common_failure = common_failure.or(is_plain.then_some(reason));
                }
            }
        }
    }

    /// Keeps the successor of a rejected task unplaced during its delay. A node would prepare it, and reject it at once.
    fn awaits_retry(&mut self, slot: &mut SlotTasks<'_>, head: usize) -> bool {
        let (plan, last) = (&slot.tasks[head].plan, slot.tasks.get(head + 1));
        let Some(rejected) = last.filter(|last| last.status.state == TaskState::Rejected) else {
            return false;
        };
        if self.round.has_passed(plan.since_ms, plan.delay_ms) {
            return false;
        }
        let reason = format!(
            "waits for its restart delay after: {}",
            rejected.status.error
        );
        self.explain(slot, head, &reason);
        true
    }

    fn spread(&self, slots: &[SlotTasks<'_>]) -> Spread {
        let mut spread = Spread::new();
        for slot in slots {
            let mut counted = None;
            for task in &slot.tasks {
                let Some(node) = task.plan.node else { continue };
                let presence = spread.entry(node).or_default();
                // A head and its predecessor on one node are one slot.
                if task.is_wanted() && counted != Some(node) {
                    presence.slots += 1;
                    counted = Some(node);
                }
                let is_telling = !self.is_outdated(task) || self.evidence.broken.contains(&node);
                if is_telling && self.now_ms().abs_diff(task.plan.since_ms) < FAILURE_MS {
                    // The cause of a failed start, such as a missing mount or a full disk, is likely to last.
                    presence.failures += if task.has_failed_to_start() {
                        FAILURES
                    } else {
                        usize::from(task.status.state == TaskState::Failed)
                    };
                }
            }
        }
        spread
    }

    fn request(&self, slot: &SlotTasks<'_>, head: usize) -> Request {
        let mut freed: BTreeMap<NodeId, Usage> = BTreeMap::new();
        for task in slot
            .tasks
            .iter()
            .filter(|task| !task.status.state.has_ended() && task.plan.desired != Desired::Remove)
        {
            if let Some((node, version)) =
                task.plan.node.zip(self.round.input.versions.of_task(task))
            {
                freed.entry(node).or_default().add(version);
            }
        }
        let plan = &slot.tasks[head].plan;
        let former = plan.home.or_else(|| self.labelled_home(slot.key));
        let mut shared = self.claims(slot.key, Affinity::Share);
        let is_held = self.is_held(slot.key);
        let never_moves = self.version.options.reschedule == Reschedule::Never;
        let located = self.locate(slot.key);
        let is_joined = matches!(&located, Ok(Some(home)) if home.is_joined);
        let (home, hold) = match located {
            // The operator accepts whatever that node has.
            Ok(Some(home)) if home.is_new && !is_held && !shared.is_empty() => {
                shared.clear();
                (Some(home.node), Some(Ok(home.why)))
            }
            Ok(Some(home)) => (Some(home.node), is_held.then_some(Ok(home.why))),
            Err(reason) if is_held => (None, Some(Err(reason))),
            _ if never_moves => (former, former.map(|_| Ok(self.hold_reason([])))),
            _ => (self.node_of_writer(slot.key).or(former), None),
        };
        let mut volumes = volumes::names(&self.version.spec, slot.key);
        volumes.retain(|name| {
            let mut uses = self.round.records.namesakes(name);
            !uses.any(|(_, used)| used.data.identity == Some(Found::Shared))
        });
        // Without a copy anywhere, nothing ties the task to its former node.
        if is_held && hold.is_none() {
            volumes.clear();
        }
        Request {
            slot: slot.key,
            home,
            hold,
            is_joined,
            companions: self.nodes_of_companions(slot.key),
            volumes,
            shared,
            freed,
            starts_first: plan.starts_first,
            // If all hosts shut down together, their evicted tasks wait for the boot too.
            is_restart: matches!(plan.cause, Cause::Restart | Cause::Eviction),
        }
    }

    fn labelled_home(&self, slot: Slot) -> Option<NodeId> {
        let Slot::Number(number) = slot else {
            return None;
        };
        Some(self.round.hosts.named(self.version.home(number)?)?.node.id)
    }

    fn assign(&mut self, slot: &mut SlotTasks<'_>, head: usize, request: &Request, node: NodeId) {
        let inherited = self.round.records.inherited(self.version, slot.key);
        // Unlike with a named volume, the spec has not asked for two writers.
        let starts_first =
            request.starts_first && !self.round.records.writes_anonymous(self.version, slot.key);
        let plan = self.edit(slot, head);
        (plan.node, plan.starts_first) = (Some(node), starts_first);
        plan.reason.clear();
        plan.home = plan.home.or(request.home);
        plan.data.anonymous = inherited;
        self.round.hosts.occupy(node, self.version);
        self.reserve(slot, head);
    }

    /// Returns the only node that a task may have, and the reason.
    fn required_node(&self, request: &Request) -> Option<(NodeId, String)> {
        if let Slot::Node(node) = request.slot {
            return Some((node, "global service".to_owned()));
        }
        let home = request.home?;
        let host = self.round.hosts.by_id.get(&home);
        if let Some(Ok(why)) = &request.hold {
            return Some((home, why.clone()));
        }
        let Host {
            node,
            engine,
            is_up,
            is_lost,
            ..
        } = host?;
        // A restart of Docker may take long, and is no reason to leave data behind.
        let is_gone = *is_lost && node.status == NodeStatus::Down;
        let must_move = is_gone
            || node.availability == Availability::Drain
            || self.version.violated(node, engine).is_some();
        if must_move {
            return None;
        }
        // Otherwise the first node to return from a power failure would get all tasks.
        if request.is_restart && !is_lost && !is_up {
            return Some((home, "it may be restarting".to_owned()));
        }
        // Its volumes are network storage, although the spec does not show that.
        if engine.is_shutting_down && self.is_stateless(request.slot) {
            return None;
        }
        let volume = request.volumes.first()?;
        Some((home, format!("it has the local volume {volume}")))
    }

    /// Returns the best node, or why there is none.
    fn choose(&self, request: &Request, spread: &Spread) -> Result<NodeId, String> {
        let hosts = &self.round.hosts.by_id;
        let presence = |host: &Host<'_>| spread.get(&host.node.id).copied().unwrap_or_default();
        if let Some(Err(reason)) = &request.hold {
            return Err(self.with_remedy(request.slot, reason));
        }
        let is_forbidden = |node: &NodeId| {
            let obstacle = hosts
                .get(node)
                .and_then(|host| self.obstacle(host, request, presence(host)));
            request.is_joined && obstacle.is_some_and(Obstacle::is_set_by_spec)
        };
        if let Some((node, why)) = self.required_node(request)
            && !is_forbidden(&node)
        {
            let reason = match hosts.get(&node) {
                Some(host) => match self.obstacle(host, request, presence(host)) {
                    Some(obstacle) => {
                        obstacle.explain(&host.node.name, &why)
                            + &self.move_hint(request.slot, host).unwrap_or_default()
                    }
                    None => return Ok(node),
                },
                None => format!("waits for node {node} ({why}), which was removed"),
            };
            return Err(if request.hold.is_some() {
                self.with_remedy(request.slot, &reason)
            } else {
                reason
            });
        }
        let (mut fitting, mut obstacles) = (Vec::new(), BTreeMap::<_, Vec<&str>>::new());
        for host in hosts.values() {
            match self.obstacle(host, request, presence(host)) {
                Some(obstacle) => obstacles.entry(obstacle).or_default().push(&host.node.name),
                None => fitting.push(host),
            }
        }
        // A node whose tunnels all fail is the last resort. In a cluster of two, both report that.
        keep_least(&mut fitting, |host| host.node.is_isolated);
        // Nodes on which the workload keeps failing remain only if all are such.
        keep_least(&mut fitting, |host| presence(host).failures >= FAILURES);
        keep_least(&mut fitting, |host| {
            !request.companions.contains(&host.node.id)
        });
        self.apply_preferences(&mut fitting, spread);
        let rank = |host: &&Host<'_>| {
            (
                presence(host).slots,
                Reverse(host.volumes_of(&request.volumes)),
                request.home != Some(host.node.id),
                host.usage.tasks,
            )
        };
        fitting
            .into_iter()
            .min_by_key(rank)
            .map(|host| host.node.id)
            .ok_or_else(|| {
                let reasons = obstacles.iter().map(|(obstacle, nodes)| match nodes[..] {
                    [name] => format!("{obstacle} on node {name}"),
                    _ => format!("{obstacle} on {} nodes", nodes.len()),
                });
                format!(
                    "no suitable node ({})",
                    reasons.collect::<Vec<_>>().join("; ")
                )
            })
    }

    /// Keeps the nodes in the emptiest groups, level by level.
    fn apply_preferences(&self, fitting: &mut Vec<&Host<'a>>, spread: &Spread) {
        for depth in 1..=self.version.preferences.len() {
            let levels = &self.version.preferences[..depth];
            let group = |host: &Host<'a>| {
                levels
                    .iter()
                    .map(|label| label.of(host.node, host.engine))
                    .collect::<Vec<_>>()
            };
            let mut counts: BTreeMap<_, usize> = BTreeMap::new();
            for (node, presence) in spread {
                if let Some(host) = self.round.hosts.by_id.get(node) {
                    *counts.entry(group(host)).or_default() += presence.slots;
                }
            }
            keep_least(fitting, |host| {
                counts.get(&group(host)).copied().unwrap_or(0)
            });
        }
    }
}

/// Keeps the items with the smallest key.
fn keep_least<T, K: Ord>(items: &mut Vec<&T>, key: impl Fn(&T) -> K) {
    let least = items.iter().map(|item| key(item)).min();
    items.retain(|item| Some(key(item)) == least);
}
