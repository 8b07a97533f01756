//! Steps of the upgrade of old data that must read the specs of services.

use weft_model::LABEL_DIGEST;
use weft_model::workload::WorkloadCommand;
use weft_policy::{Policy, labels};

use crate::shared::Shared;

/// Returns the commands that old workloads still need; none on a worker.
pub(crate) fn due(shared: &Shared) -> Vec<WorkloadCommand> {
    let mut commands = descriptions(shared);
    commands.extend(releases(shared));
    commands
}

/// Returns the commands that record the names of pinned images.
fn releases(shared: &Shared) -> Vec<WorkloadCommand> {
    let all = shared.backend.workloads().unwrap_or_default();
    if all
        .definitions
        .values()
        .all(|definition| definition.pin.is_none())
    {
        return Vec::new();
    }
    weft_tasks::release::conversions(&all, &shared.versions(&all))
}

/// Returns the commands that let selectors find old workloads.
fn descriptions(shared: &Shared) -> Vec<WorkloadCommand> {
    let undescribed: Vec<_> = shared.plugin().with_view(|view| {
        let services = view.services.values();
        let services =
            services.filter(|row| row.has_workload() && !row.labels.contains_key(LABEL_DIGEST));
        services.map(|row| (row.id, row.revision)).collect()
    });
    if undescribed.is_empty() {
        return Vec::new();
    }
    let Some(workloads) = shared.backend.workloads() else {
        return Vec::new();
    };
    let versions = shared.versions(&workloads);
    let describe = |(id, revision)| {
        let given = &versions.current(workloads.services.get(&id)?)?.spec.labels;
        let mut all = labels::descriptions(given);
        all.extend(Policy::checked_labels(given).unwrap_or_default());
        Some(WorkloadCommand::Describe(id, revision, all))
    };
    undescribed.into_iter().filter_map(describe).collect()
}
