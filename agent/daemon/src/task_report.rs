//! Describes tasks for the local API, events and metrics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use weft_api::types::{
    Cause, Fault, PinnedImage, Port, Subject, Task, TaskWarning, TasksStatus, Workload,
};
use weft_base::mutex;
use weft_host::facts::now_ms;
use weft_model::LABEL_STACK;
use weft_model::workload::{Desired, Release, TaskStatus};
use weft_model::{Node, NodeId, PublishMode, ServiceId, SourceMode};
use weft_raft::control::ControlPlane;
use weft_tasks::image::format_digest;
use weft_tasks::plan::inventory::{Inventory, ServiceWarning};
use weft_tasks::summary::{self, Summary};
use weft_tasks::version::{Version, Versions};
use weft_tasks::{beside, release};

/// Warnings of one service in the status. Its replicas usually share their problem.
const STATUS_WARNINGS: usize = 3;

/// Workloads with the names of their services.
pub(crate) type TaskReport = BTreeMap<ServiceId, (String, Workload)>;

/// Reads workloads, and decodes each spec only once.
#[derive(Clone, Default)]
pub(crate) struct TaskReader(Arc<Mutex<Versions>>);

impl TaskReader {
    /// Returns `None` unless this node has a manager's state.
    pub(crate) fn read(&self, control: &ControlPlane) -> Option<TaskReport> {
        let mut versions = mutex::lock(&self.0);
        // A former manager forgets the specs.
        let known = std::mem::take(&mut *versions);
        let workloads = control.workloads()?;
        *versions = known.refreshed(&workloads);
        let nodes = control.with_view(|view| view.nodes.clone());
        let all = summary::all(&workloads, &versions).into_iter();
        let all = all.map(|(id, one)| {
            (
                id,
                (one.spec.name.clone(), describe(&one, &versions, &nodes)),
            )
        });
        Some(all.collect())
    }

    /// Returns the current version of each workload. Call it after [`Self::read`].
    pub(crate) fn versions(&self, control: &ControlPlane) -> BTreeMap<ServiceId, Arc<Version>> {
        let (workloads, versions) = (
            control.workloads().unwrap_or_default(),
            mutex::lock(&self.0),
        );
        let all = workloads.services.values();
        all.filter_map(|it| Some((it.id, versions.shared(it)?)))
            .collect()
    }

    /// Reads the records of volumes. Returns `None` unless this node has a manager's state.
    pub(crate) fn inventory<T>(
        &self,
        control: &ControlPlane,
        read: impl FnOnce(Inventory<'_>) -> T,
    ) -> Option<T> {
        let workloads = control.workloads()?;
        let mut versions = mutex::lock(&self.0);
        *versions = versions.refreshed(&workloads);
        let nodes = control.with_view(|view| view.nodes.clone());
        Some(read(Inventory::new(&workloads, &versions, &nodes)))
    }

    /// Sums up all workloads. It is empty on a worker.
    pub(crate) fn summary(&self, control: &ControlPlane) -> TaskSummary {
        let (Some(report), Some(workloads)) = (self.read(control), control.workloads()) else {
            return TaskSummary::default();
        };
        let nodes = control.with_view(|view| view.nodes.clone());
        let of_swarm = beside::problems(&workloads, &mutex::lock(&self.0), &nodes).into_iter();
        let mut warnings: Vec<ServiceWarning> = of_swarm
            .map(|(service, advice)| ServiceWarning { service, advice })
            .collect();
        let of_data = self.inventory(control, |all| {
            all.warnings().into_iter().chain(all.crowded())
        });
        warnings.extend(of_data.into_iter().flatten());
        summarise(report, warnings)
    }
}

/// The tasks of the whole cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskSummary {
    /// `None` without any workload or warning.
    pub(crate) status: Option<TasksStatus>,
    /// The warnings of `status`, with their remedies.
    pub(crate) faults: Vec<Fault>,
}

/// Returns the names of other nodes whose Docker hangs. Only managers know them.
pub(crate) fn hung_engines(control: &ControlPlane) -> Vec<String> {
    let workloads = control.workloads().unwrap_or_default();
    let this = control.member().ok().map(|member| member.node);
    let hung = { workloads.engines.iter() }.filter(|(id, it)| it.is_hung && Some(**id) != this);
    control.with_view(|view| {
        let nodes = hung.filter_map(|(id, _)| view.nodes.get(id));
        let nodes = nodes.filter(|node| !view.is_down(node.id));
        nodes.map(|node| node.name.clone()).collect()
    })
}

fn describe(
    summary: &Summary<'_>,
    versions: &Versions,
    nodes: &BTreeMap<NodeId, Arc<Node>>,
) -> Workload {
    let (service, mode) = (&summary.spec.name, &summary.spec.mode);
    let name = |id: NodeId| nodes.get(&id).map_or(id.to_string(), |it| it.name.clone());
    let tasks = summary.tasks.iter().map(|task| Task {
        id: task.id.to_string(),
        name: format!("{service}.{}", task.plan.slot),
        service: service.clone(),
        node: task.plan.node.map(name),
        desired: String::from(match task.plan.desired {
            Desired::Ready => "ready",
            Desired::Running => "running",
            Desired::Shutdown => "shutdown",
            Desired::Remove => "remove",
        }),
        state: task.status.state.to_string(),
        current_state: summary::decided_state(task, nodes)
            .map_or_else(|| task.status.state.to_string(), str::to_owned),
        host_ports: host_ports(&task.status),
        reason: task.remark(),
        image: versions
            .of_task(task)
            .map(|it| it.spec.container().image.clone())
            .unwrap_or_default(),
        created_ms: task.plan.since_ms,
    });
    let (update, finished) = (summary.workload.update.as_ref(), summary.finished());
    Workload {
        mode: mode.name().to_owned(),
        stack: summary.spec.labels.get(LABEL_STACK).cloned(),
        image: summary.spec.container().image.clone(),
        pin: summary
            .release
            .is_pinned()
            .then(|| pinned_image(summary.release)),
        running: summary.running(nodes),
        // A finished job must not look like missing replicas.
        desired: if mode.is_job() {
            summary.tasks.iter().filter(|task| task.is_wanted()).count() as u64
        } else {
            // The slots of a global service count only while their task is wanted.
            let counted = if mode.slots().is_some() { finished } else { 0 };
            summary.desired().saturating_sub(counted)
        },
        completed: if mode.is_job() {
            Some(summary.completed())
        } else {
            (finished > 0).then_some(finished)
        },
        update: update.map(|update| summary::update_state(update).to_owned()),
        tasks: tasks.collect(),
        warnings: summary.problems(now_ms().unsigned_abs()),
    }
}

fn host_ports(status: &TaskStatus) -> Vec<Port> {
    let ports = status.ports.iter();
    let ports = ports.map(|&(protocol, target, published)| Port {
        published,
        target,
        protocol,
        mode: PublishMode::Host,
        ip: None,
        source: SourceMode::default(),
        allow_from: Vec::new(),
        force: false,
    });
    ports.collect()
}

fn pinned_image(release: &Release) -> PinnedImage {
    let pins = release.images();
    let has_origin = !release.host.is_empty();
    PinnedImage {
        digests: pins
            .map(|pin| (pin.architecture.clone(), format_digest(&pin.config)))
            .collect(),
        host: has_origin.then(|| release.host.clone()),
        built_ms: has_origin.then_some(release.named_ms),
        summary: release::describe(release),
    }
}

/// `further` are the warnings that no task shows.
fn summarise(report: TaskReport, further: Vec<ServiceWarning>) -> TaskSummary {
    if report.is_empty() && further.is_empty() {
        return TaskSummary::default();
    }
    let mut status = TasksStatus::default();
    let mut faults = Vec::new();
    for ServiceWarning { service, advice } in further {
        let message = advice.to_string();
        faults.push(Subject::Service(service.clone()).with(advice));
        status.warnings.push(TaskWarning { service, message });
    }
    for (service, workload) in report.into_values().collect::<BTreeMap<_, _>>() {
        status.running += workload.running;
        status.desired += workload.desired;
        let mut warnings = workload.warnings;
        if warnings.len() > STATUS_WARNINGS + 1 {
            let rest = warnings.split_off(STATUS_WARNINGS).len();
            warnings.push(format!("there are warnings about {rest} further tasks"));
        }
        for message in warnings {
            let remedy = format!(
                "see 'docker service ps --no-trunc {service}', then correct the service or its nodes"
            );
            faults.push(Subject::Service(service.clone()).fault(Cause::Task, &message, remedy));
            let service = service.clone();
            status.warnings.push(TaskWarning { service, message });
        }
    }
    TaskSummary {
        status: Some(status),
        faults,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_sums_services_and_limits_warnings() {
        assert_eq!(summarise(TaskReport::new(), Vec::new()).status, None);
        let report = [("web", 100), ("db", 1)].map(|(name, pending)| {
            let workload = Workload {
                running: 1,
                desired: u64::from(pending) + 1,
                warnings: vec!["pending".to_owned(); usize::from(pending)],
                ..Workload::default()
            };
            (ServiceId::new([pending; _]), (name.to_owned(), workload))
        });
        let summary = summarise(report.into(), Vec::new());
        let status = summary.status.unwrap();
        assert_eq!(summary.faults.len(), status.warnings.len());
        assert_eq!((status.running, status.desired), (2, 103));
        assert_eq!(status.warnings.len(), 5);
        assert!(status.warnings[4].message.contains("97 further"));
    }
}
