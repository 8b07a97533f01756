//! Measures the planning of one failed task among 10,000 running ones on 500 nodes, without and with full history.

#![expect(clippy::unwrap_used, reason = "a benchmark")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use serde_json::json;
use weft_model::state::testing::service_spec;
use weft_model::workload::*;
use weft_model::{Node, NodeId, TaskId, samples};
use weft_tasks::plan::{Decisions, Input, plan};
use weft_tasks::version::Versions;

type Nodes = BTreeMap<NodeId, Arc<Node>>;

fn decide(workloads: &Workloads, versions: &Versions, nodes: &Nodes) -> Decisions {
    // The leader repeats these two steps for each plan.
    let (versions, nodes) = (&versions.refreshed(workloads), &nodes.clone());
    plan(Input {
        workloads,
        versions,
        nodes,
        down: &BTreeMap::new(),
        listens: &|_| false,
        now_ms: 1,
        seed: fastrand::u64(..),
    })
}

fn random_id() -> [u8; 10] {
    std::array::from_fn(|_| fastrand::u8(..))
}

/// Returns 250 services with 40 replicas each, and no tasks.
fn cluster() -> (Workloads, Nodes) {
    let (mut all, mut nodes) = (Workloads::default(), Nodes::new());
    for number in 0..500 {
        let (id, labels) = (
            NodeId::new(random_id()),
            [("zone".to_owned(), format!("z{}", number % 5))].into(),
        );
        nodes.insert(
            id,
            Arc::new(Node {
                id,
                labels,
                ..samples::node(1, 1500)
            }),
        );
        all.engines.insert(
            id,
            Arc::new(EngineInfo {
                is_up: true,
                memory: 64 << 30,
                ..EngineInfo::default()
            }),
        );
    }
    let spec = json!({
        "Mode": {"Replicated": {"Replicas": 40}},
        "TaskTemplate": {
            "Resources": {"Reservations": {"MemoryBytes": 1 << 28}},
            "Placement": {
                "Constraints": ["node.labels.zone!=closed"],
                "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}],
            },
        },
    });
    for number in 0..250 {
        let service = service_spec(number, &[], "web");
        let (id, spec) = (service.id, Hidden(spec.to_string().into_bytes().into()));
        all.definitions.insert(
            (id, 1),
            Arc::new(Definition {
                spec,
                registry_auth: Hidden::default(),
                service,
                files: [].into(),
                pin: None,
                is_safe_by_default: true,
                release: None,
            }),
        );
        all.services.insert(
            id,
            Arc::new(Workload {
                id,
                stamp: Stamp::default(),
                current: 1,
                previous: None,
                update: None,
                has_new_files: false,
                pending_files: [].into(),
            }),
        );
    }
    (all, nodes)
}

fn main() {
    fastrand::seed(1);
    let (mut all, nodes) = cluster();
    let versions = Versions::of(&all);
    while let Some(WorkloadCommand::Plan { plans, .. }) =
        decide(&all, &versions, &nodes).commands.pop()
    {
        for WorkloadPlan {
            id: service, tasks, ..
        } in plans
        {
            for (id, plan) in tasks {
                let status = TaskStatus {
                    state: TaskState::Running,
                    ..TaskStatus::default()
                };
                all.tasks.insert(
                    id,
                    Arc::new(Task {
                        id,
                        service,
                        stamp: Stamp::default(),
                        plan: TaskPlan { serial: 4, ..plan },
                        status,
                    }),
                );
            }
        }
    }
    let running: Vec<_> = all.tasks.values().cloned().collect();
    Arc::make_mut(all.tasks.values_mut().next().unwrap())
        .status
        .state = TaskState::Failed;
    for history in [0, 4] {
        for (serial, task) in
            (0..history).flat_map(|serial| running.iter().map(move |task| (serial, task)))
        {
            let mut former = Task {
                id: TaskId::new(random_id()),
                ..Task::clone(task)
            };
            (former.plan.serial, former.plan.desired, former.status.state) =
                (serial, Desired::Shutdown, TaskState::Shutdown);
            all.tasks.insert(former.id, Arc::new(former));
        }
        let mut times = [(); 101].map(|()| {
            let began = Instant::now();
            assert_eq!(decide(&all, &versions, &nodes).commands.len(), 1);
            began.elapsed()
        });
        times.sort();
        println!(
            "{} tasks: median {:.1?}, slowest {:.1?}",
            all.tasks.len(),
            times[50],
            times[100]
        );
    }
}
