//! Spreads the replicas of services, with an update that replaces only some tasks.

use weft_model::ServiceId;
use weft_model::workload::{Task, Update, UpdatePhase, WorkloadCommand, WorkloadPlan};

use super::Upkeep;
use crate::plan::Input;
use crate::plan::workload::WorkloadPlanner;
use crate::summary::by_service;

/// A task that gets a successor on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// Name of its service.
    pub service: String,
    /// `SERVICE.SLOT`.
    pub task: String,
    /// Name of its node.
    pub from: String,
    /// Name of the node that the planner would choose now.
    pub to: String,
}

/// The result of [`Upkeep::rebalance`].
#[derive(Debug, Default)]
pub struct Rebalance {
    /// The tasks to replace.
    pub replacements: Vec<Replacement>,
    /// Names of the services that were left out because of an unfinished update.
    pub updating: Vec<String>,
    /// Begins the updates, if any are needed.
    pub command: Option<WorkloadCommand>,
}

impl Upkeep<'_> {
    /// Plans the fewest replacements that spread each of these services.
    pub fn rebalance(&mut self, services: impl IntoIterator<Item = ServiceId>) -> Rebalance {
        let mut result = Rebalance::default();
        let plans = Vec::from_iter(
            services
                .into_iter()
                .filter_map(|id| self.rebalance_one(id, &mut result)),
        );
        result.command = (!plans.is_empty()).then(|| self.command(plans, Vec::new()));
        result
            .replacements
            .sort_by(|one, other| one.task.cmp(&other.task));
        result
    }

    fn rebalance_one(&mut self, id: ServiceId, result: &mut Rebalance) -> Option<WorkloadPlan> {
        let input = self.round.input;
        let workload = input.workloads.services.get(&id)?;
        let version = input
            .versions
            .current(workload)
            .filter(|it| !it.spec.mode.is_job())?;
        let (service, slots) = (&version.spec.name, self.slots.get(&id)?);
        let mut planner = WorkloadPlanner::new(&mut self.round, workload, version);
        // The new update would resume a paused one.
        let is_outdated = slots
            .iter()
            .filter_map(|slot| slot.current())
            .any(|task| planner.is_outdated(task));
        if is_outdated
            || workload
                .update
                .as_ref()
                .is_some_and(|it| it.phase < UpdatePhase::Paused)
            || slots.iter().any(|it| it.predecessor().is_some())
        {
            result.updating.push(service.clone());
            return None;
        }
        let displaced = planner.displacements(slots);
        result
            .replacements
            .extend(displaced.iter().map(|it| Replacement {
                service: service.clone(),
                task: format!("{service}.{}", it.task.plan.slot),
                from: self.round.hosts.name_of(it.from),
                to: self.round.hosts.name_of(it.to),
            }));
        let update = Update {
            started_ms: input.now_ms,
            displaced: displaced.iter().map(|it| it.task.id).collect(),
            ..Update::default()
        };
        (!displaced.is_empty()).then(|| WorkloadPlan {
            id,
            base: Some(workload.basis()),
            update: Some(update),
            tasks: Vec::new(),
            removals: Vec::new(),
        })
    }
}

/// Returns one possible replacement for each service whose replicas all share a node.
pub(in crate::plan) fn crowded(input: Input<'_>) -> Vec<Replacement> {
    let shares_node = |tasks: &[&Task]| {
        let nodes = Vec::from_iter(
            tasks
                .iter()
                .filter(|task| task.is_wanted())
                .map(|task| task.plan.node),
        );
        nodes.len() > 1 && nodes.iter().all(|node| *node == nodes[0])
    };
    let mut services = by_service(input.workloads);
    services.retain(|_, tasks| shares_node(tasks));
    if services.is_empty() {
        return Vec::new();
    }
    let mut all = Upkeep::new(input)
        .rebalance(services.into_keys())
        .replacements;
    all.dedup_by(|one, other| one.service == other.service);
    all
}
