//! Metrics of the cluster's tasks, which only managers know.

use std::collections::BTreeMap;

use crate::metrics::MetricKind::Gauge;
use crate::metrics::MetricsPage;
use crate::task_report::TaskReport;

pub(super) fn page(page: &mut MetricsPage, report: &TaskReport) {
    let help = "Tasks of a service that serve, and that shall run.";
    let mut family = page.family("weft_service_replicas", Gauge, help);
    for (name, workload) in report.values() {
        for (count, value) in [("running", workload.running), ("desired", workload.desired)] {
            family.sample(&[("service", name), ("count", count)], value);
        }
    }
    let help = "Current and former tasks of a service.";
    let mut family = page.family("weft_service_tasks", Gauge, help);
    for (name, workload) in report.values() {
        let mut counts = BTreeMap::from([("pending", 0), ("running", 0), ("failed", 0)]);
        for task in &workload.tasks {
            *counts.entry(&task.state).or_default() += 1;
        }
        for (state, count) in counts {
            family.sample(&[("service", name), ("state", state)], count);
        }
    }
    let help = "Warnings about the tasks and the update of a service.";
    let mut family = page.family("weft_service_task_warnings", Gauge, help);
    for (name, workload) in report.values() {
        family.sample(&[("service", name)], workload.warnings.len() as u64);
    }
}
