//! Shows the records of volumes to operators.

mod abandon;
mod accept;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weft_engine::labels::STACK;
use weft_model::cause::{Advice, Cause};
use weft_model::workload::{
    AnonymousRole, Found, OLD_COPY, Slot, VolumeKey, VolumeState, VolumeUse, Workload, Workloads,
};
use weft_model::{Node, NodeId};

use super::Input;
use super::claims::{self, Affinity, VolumeClaim};
use super::hosts::Hosts;
use super::records::{Services, services};
use super::upkeep::Replacement;
use crate::version::{Version, Versions};
use crate::volumes::{self, accept_command, describe};

pub use self::abandon::Abandonment;
pub use self::accept::{AcceptError, Acceptance};

static NONE_DOWN: BTreeMap<NodeId, Duration> = BTreeMap::new();

/// The stored records, with the services and nodes that they name.
pub struct Inventory<'a> {
    input: Input<'a>,
    hosts: Hosts<'a>,
    services: Services<'a>,
}

/// A volume or a directory on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its name or path on that node.
    pub name: String,
    /// The path of an anonymous volume in its containers.
    pub anonymous_at: Option<String>,
    /// The node that has last used it.
    pub node: NodeId,
    /// Its name, also after its removal.
    pub node_name: String,
    /// Whether other nodes can reach it.
    pub is_shared: bool,
    /// Whether its node has answered the last question about it.
    pub is_examined: bool,
    /// The existing services that own it.
    pub services: BTreeSet<String>,
    /// The worst condition among these services.
    pub condition: VolumeState,
    /// Names of the nodes that have an older copy.
    pub old_copies: BTreeSet<String>,
    /// The volumes that moves and imports have set aside, by the names of their nodes.
    pub set_aside: BTreeMap<String, Vec<String>>,
}

impl Entry {
    fn old_copy(name: &str, node: &Node) -> Self {
        Self {
            name: name.to_owned(),
            anonymous_at: None,
            node: node.id,
            node_name: node.name.clone(),
            is_shared: false,
            is_examined: true,
            services: BTreeSet::new(),
            condition: VolumeState::Outdated,
            old_copies: BTreeSet::new(),
            set_aside: [(node.name.clone(), vec![name.to_owned()])].into(),
        }
    }
}

/// A warning about a service.
pub struct ServiceWarning {
    /// Name of the service.
    pub service: String,
    /// Its reason and its remedy.
    pub advice: Advice,
}

/// The service that owns a record.
struct Owner<'a> {
    workload: &'a Workload,
    version: &'a Version,
    claim: VolumeClaim,
}

impl Owner<'_> {
    /// Repeats a warning that `docker stack deploy` prints only when it updates a service.
    fn missing_failover(&self, used: &VolumeUse) -> Option<Advice> {
        let spec = &self.version.spec;
        let is_unwarned = self.workload.previous.is_none() && spec.labels.contains_key(STACK);
        if !is_unwarned || self.claim.affinity(Some(used)) != Affinity::Share {
            return None;
        }
        let warning = volumes::failover_warning(spec, |name| name == self.claim.key.volume)?;
        Some(Advice::new(Cause::Task, warning, ""))
    }
}

impl<'a> Inventory<'a> {
    /// Reads a manager's state.
    pub fn new(
        workloads: &'a Workloads,
        versions: &'a Versions,
        nodes: &'a BTreeMap<NodeId, Arc<Node>>,
    ) -> Self {
        let input = Input {
            workloads,
            versions,
            nodes,
            down: &NONE_DOWN,
            listens: &|_| false,
            now_ms: 0,
            seed: 0,
        };
        Self {
            input,
            hosts: Hosts::new(input, std::iter::empty()),
            services: services(input),
        }
    }

    /// Returns all data, sorted by name and node.
    pub fn entries(&self) -> Vec<Entry> {
        let mut all = BTreeMap::new();
        for (key, used) in self.uses() {
            let name = self.name(key, used);
            let entry = all
                .entry((name.clone(), &used.node_name))
                .or_insert_with(|| Entry {
                    set_aside: self.set_aside(&name),
                    name,
                    anonymous_at: used
                        .data
                        .anonymous
                        .as_ref()
                        .map(|volume| volume.target.clone()),
                    node: used.node,
                    node_name: used.node_name.clone(),
                    is_shared: used.data.identity == Some(Found::Shared),
                    is_examined: true,
                    services: BTreeSet::new(),
                    condition: VolumeState::Present,
                    old_copies: BTreeSet::new(),
                });
            let user = self.services.get(&key.service).filter(|(_, version)| {
                let places = volumes::places(&version.spec, claims::slot_of(version, used), None);
                places.iter().any(|place| place.name == key.volume) || self.is_needed(key, used)
            });
            entry
                .services
                .extend(user.map(|(_, version)| version.spec.name.clone()));
            entry.is_examined &= self
                .hosts
                .by_id
                .get(&used.node)
                .is_some_and(|it| it.finds(key, used).is_some());
            entry.condition = entry.condition.max(self.condition(key, used));
            entry.old_copies.extend(entry.set_aside.keys().cloned());
            let left = used.data.old_copies.iter().chain(&used.left);
            entry.old_copies.extend(
                left.filter(|name| self.hosts.named(name).is_some())
                    .cloned(),
            );
            // Hosts have their own copies of a path that a service only reads.
            if user.is_none() || self.owner(key, used).is_some() {
                entry
                    .old_copies
                    .extend(self.unused_copies(key, used).cloned());
            }
        }
        for (name, node) in self.unlisted_copies(all.values()) {
            all.entry((name.clone(), &node.name))
                .or_insert_with(|| Entry::old_copy(name, node));
        }
        all.into_values().collect()
    }

    /// Returns the old copies of volumes without a record.
    fn unlisted_copies<'e>(
        &self,
        entries: impl Iterator<Item = &'e Entry>,
    ) -> Vec<(&'a String, &'a Node)> {
        let listed = BTreeSet::from_iter(entries.flat_map(|it| it.set_aside.values().flatten()));
        let mut all = Vec::new();
        for host in self.hosts.by_id.values() {
            for name in &host.engine.volumes {
                if name.contains(OLD_COPY) && !listed.contains(name) {
                    all.push((name, host.node));
                }
            }
        }
        all
    }

    /// Returns the problems that no task shows: a missing failover, and lost data on which no task waits yet.
    pub fn warnings(&self) -> Vec<ServiceWarning> {
        let warnings = self.uses().filter_map(|(key, used)| {
            let owner = self.owner(key, used)?;
            let mut advice = self
                .loss(&owner, used)
                .or_else(|| owner.missing_failover(used))?;
            advice.reason = crate::short_line(&advice.reason);
            advice.remedy = crate::short_line(&advice.remedy);
            Some((owner.version.spec.name.clone(), advice))
        });
        let one_each = BTreeMap::from_iter(warnings).into_iter();
        one_each
            .map(|(service, advice)| ServiceWarning { service, advice })
            .collect()
    }

    /// Describes lost data that would keep the next task of a stopped or running slot from starting.
    fn loss(&self, owner: &Owner<'_>, used: &VolumeUse) -> Option<Advice> {
        let key = &owner.claim.key;
        let condition = self.condition(key, used);
        if !owner.claim.is_guarded(Some(used)) || condition < VolumeState::Orphaned {
            return None;
        }
        let what = describe(&key.volume);
        let node = &used.node_name;
        if owner.version.spec.mode.slots() == Some(0) {
            let reason = format!("the cluster no longer has its {what} from node {node}");
            let remedy = format!(
                "restore the data, then run {}",
                accept_command(&key.volume, "NODE")
            );
            return Some(Advice::new(Cause::Task, reason, remedy));
        }
        let slot = claims::slot_of(owner.version, used);
        let mut tasks = self.input.workloads.tasks.values();
        let runs = tasks.any(|task| {
            task.service == owner.workload.id && task.plan.slot == slot && task.is_serving()
        });
        let read_only = if volumes::is_path(&key.volume) {
            "; if it only reads the path, mount that with :ro"
        } else {
            ""
        };
        runs.then(|| {
            let reason =
                format!("its {what} on node {node} is {condition}, so its next task will wait");
            let remedy = format!(
                "if that is intended, run {}{read_only}",
                accept_command(&key.volume, node)
            );
            Advice::new(Cause::Task, reason, remedy)
        })
    }

    /// Returns a warning for each service whose replicas all share a node, although another would fit.
    pub fn crowded(&self) -> Vec<ServiceWarning> {
        let mut warnings = Vec::new();
        for Replacement {
            service, from, to, ..
        } in super::upkeep::crowded(self.input)
        {
            let reason = format!("all its replicas run on node {from}, although {to} has room");
            let advice = Advice::new(
                Cause::Task,
                reason,
                format!("run 'weft service rebalance {service}'"),
            );
            warnings.push(ServiceWarning { service, advice });
        }
        warnings
    }

    /// Returns the names that the volumes of existing services have on a node, whether or not they run there.
    pub fn needed_on(&self, node: &Node) -> BTreeSet<String> {
        // Slots beyond the current number have records.
        let recorded = self.uses().filter(|(key, used)| self.is_needed(key, used));
        let mut all = BTreeSet::from_iter(
            recorded.map(|(key, _)| volumes::name_on(&key.volume, node).into_owned()),
        );
        for (workload, version) in self.services.values() {
            let is_global = version.spec.mode.slots().is_none();
            let slots = numbers(version).map(|it| {
                if is_global {
                    Slot::Node(node.id)
                } else {
                    Slot::Number(it)
                }
            });
            let places = slots.flat_map(|slot| volumes::places(&version.spec, slot, None));
            let id = workload.id.to_string();
            all.extend(
                places.map(|it| volumes::name_on(&it.name, node).replace(volumes::SERVICE_ID, &id)),
            );
        }
        all
    }

    /// Returns the names of the nodes that have local data of this name without a record.
    fn unused_copies(&self, key: &VolumeKey, used: &VolumeUse) -> impl Iterator<Item = &String> {
        let has_copies = key.slot.is_none() && used.data.identity != Some(Found::Shared);
        let hosts = self
            .hosts
            .by_id
            .values()
            .filter(move |host| has_copies && host.has(&key.volume));
        let names = hosts.map(|host| &host.node.name);
        names.filter(|name| {
            self.namesakes(&key.volume)
                .all(|(_, it)| it.node_name != **name)
        })
    }

    fn set_aside(&self, name: &str) -> BTreeMap<String, Vec<String>> {
        let prefix = volumes::old_copy_prefix(name);
        let by_node = self.hosts.by_id.values().filter_map(|host| {
            let copies = host
                .engine
                .volumes
                .range::<String, _>(&prefix..)
                .take_while(|it| it.starts_with(&prefix));
            let copies = Vec::from_iter(copies.cloned());
            (!copies.is_empty()).then(|| (host.node.name.clone(), copies))
        });
        by_node.collect()
    }

    /// Returns the records of data.
    fn uses(&self) -> impl Iterator<Item = (&'a VolumeKey, &'a VolumeUse)> {
        let all = self.input.workloads.volumes.iter();
        all.filter_map(|(key, record)| Some((key, record.current()?)))
            .filter(|(key, used)| {
                let host = self.hosts.by_id.get(&used.node);
                let is_deleted = used.anonymous_role() == Some(AnonymousRole::Superseded)
                    && host.is_some_and(|host| host.lacks(&key.volume));
                volumes::is_storage(key) && used.data.identity != Some(Found::NoData) && !is_deleted
            })
    }

    fn namesakes(&self, name: &str) -> impl Iterator<Item = (&'a VolumeKey, &'a VolumeUse)> {
        super::records::namesakes(&self.input.workloads.volumes, name)
    }

    fn name(&self, key: &VolumeKey, used: &VolumeUse) -> String {
        self.hosts.name_on(&key.volume, used.node)
    }

    /// Whether an existing service has a claim on some data, or has written it to an anonymous volume.
    fn is_needed(&self, key: &VolumeKey, used: &VolumeUse) -> bool {
        let is_anonymous =
            used.data.anonymous.is_some() && self.services.contains_key(&key.service);
        is_anonymous || self.owner(key, used).is_some()
    }

    fn owner(&self, key: &VolumeKey, used: &VolumeUse) -> Option<Owner<'a>> {
        let (workload, version) = *self.services.get(&key.service)?;
        let claim = claims::of_record(&self.hosts, version, key, used)?;
        Some(Owner {
            workload,
            version,
            claim,
        })
    }

    fn condition(&self, key: &VolumeKey, used: &VolumeUse) -> VolumeState {
        let shares = |found| found == Some(Found::Shared);
        if shares(used.data.identity) {
            let mut hosts = self.hosts.by_id.values().filter(|host| host.is_up);
            let is_portable = self
                .owner(key, used)
                .is_some_and(|owner| owner.claim.is_portable);
            if is_portable
                || hosts.any(|host| shares(host.sighting(&key.volume).map(|it| it.found)))
            {
                return VolumeState::Present;
            }
        }
        let Some(host) = self.hosts.by_id.get(&used.node) else {
            return VolumeState::Orphaned;
        };
        let mut others = self.namesakes(&key.volume);
        match host.difference(key, used) {
            Some(Found::Missing) => VolumeState::Missing,
            Some(_) => VolumeState::Replaced,
            None if !host.is_up || host.finds(key, used) == Some(Found::Unreadable) => {
                VolumeState::Unreachable
            }
            None if others.any(|(_, it)| it.data.old_copies.contains(&used.node_name)) => {
                VolumeState::Outdated
            }
            None if used.is_doubtful && self.unused_copies(key, used).next().is_some() => {
                VolumeState::Uncertain
            }
            None if host.lacks(&key.volume) => VolumeState::New,
            None => VolumeState::Present,
        }
    }
}

/// Returns the slots that a service has after a new deployment, and at least one.
fn numbers(version: &Version) -> impl Iterator<Item = u64> {
    let mode = &version.spec.mode;
    (u64::from(!mode.is_job())..).take(mode.slots().unwrap_or(0).max(1) as usize)
}
