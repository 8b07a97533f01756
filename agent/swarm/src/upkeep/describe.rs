//! Converts the planner's answers to those of the local API.

use weft_api::types::{
    DrainData, DrainFate, DrainReport, DrainTask, Rebalanced, Replacement, Transfer, TransferTask,
};
use weft_model::NodeId;
use weft_tasks::plan::Input;
use weft_tasks::plan::upkeep::{Fate, Rebalance, Recovery, Upkeep, leaving};

/// The latest change comes last.
pub(super) fn transfers(input: Input<'_>) -> Vec<Transfer> {
    let upkeep = Upkeep::new(input);
    let name = |id: NodeId| {
        input
            .nodes
            .get(&id)
            .map_or_else(|| id.to_string(), |it| it.name.clone())
    };
    let mut rows = Vec::from_iter(input.workloads.transfers.values());
    rows.sort_by_key(|row| row.revision);
    let all = rows.into_iter().map(|row| {
        let tasks = upkeep
            .users(row)
            .into_iter()
            .map(|(name, recovery)| TransferTask {
                name,
                settled: recovery == Recovery::Settled,
                problem: match recovery {
                    Recovery::Stuck(reason) => Some(reason),
                    Recovery::Settled | Recovery::Starting => None,
                },
            });
        Transfer {
            id: row.id.to_string(),
            kind: row.kind,
            volumes: row.volumes.keys().cloned().collect(),
            from: row.source.map(name),
            to: row.target.map(name),
            started_ms: row.started_ms,
            phase: row.phase,
            stalled: row
                .nodes()
                .any(|node| row.occupies(node) && input.down.contains_key(&node)),
            cause: row.cause,
            cancelled: row.is_cancelled,
            bytes: row.status.bytes,
            total: row.status.total,
            error: (!row.error.is_empty()).then(|| row.error.clone()),
            tasks: tasks.collect(),
            unused: row.slots.is_empty(),
            contents: None,
            nested_in: None,
        }
    });
    all.collect()
}

pub(super) fn drain(input: Input<'_>, node: NodeId) -> DrainReport {
    let tasks = leaving(input, node).into_iter().map(|it| {
        let (fate, reason) = match it.fate {
            Fate::Moves => (DrainFate::Moves, None),
            Fate::Ends => (DrainFate::Ends, None),
            Fate::Stops(reason) => (DrainFate::Stops, Some(reason)),
        };
        DrainTask {
            name: it.name,
            fate,
            reason,
            present: it.is_present,
            stateless: it.is_stateless,
            warning: it.warning,
        }
    });
    let data = Upkeep::new(input)
        .local_data(node)
        .into_iter()
        .map(|it| DrainData {
            names: it.names,
            tasks: it.users,
            dispensable: it.is_dispensable,
            reason: it.targets.as_ref().err().map(ToString::to_string),
            targets: it.targets.unwrap_or_default(),
        });
    DrainReport {
        tasks: tasks.collect(),
        data: data.collect(),
    }
}

pub(super) fn rebalance(planned: Rebalance) -> Rebalanced {
    let replacements = planned.replacements.into_iter().map(|it| Replacement {
        service: it.service,
        task: it.task,
        from: it.from,
        to: it.to,
    });
    Rebalanced {
        replacements: replacements.collect(),
        updating: planned.updating,
    }
}
