//! The cluster's state for one request, and the lookup of objects in it.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::timeout;
use weft_api::lookup::MIN_PREFIX;
use weft_model::workload::{File, FileKind, Stamp, Task, Workload, Workloads};
use weft_model::{Network, Node, Role, View};
use weft_tasks::version::Versions;

use super::call::{Answer, Failure};
use crate::shared::Shared;

/// Time for changes made through other managers to arrive. Without a quorum, reads use this manager's state.
const CATCH_UP: Duration = Duration::from_millis(500);
/// Time for a manager that has just started or joined to load its state.
const LOADING: Duration = Duration::from_secs(5);

pub(super) struct Cluster {
    pub(super) view: Arc<View>,
    pub(super) workloads: Arc<Workloads>,
    pub(super) versions: Arc<Versions>,
}

/// Returns this node's view, with the latest changes if a leader answers.
pub(super) async fn current_view(shared: &Shared) -> Arc<View> {
    if shared.backend.has_leader() {
        let _ = timeout(CATCH_UP, shared.backend.catch_up()).await;
    }
    shared.view().await
}

/// Returns this node's row.
pub(super) fn this_node(shared: &Shared) -> Option<Arc<Node>> {
    let id = shared.backend.local_node()?;
    shared
        .plugin()
        .with_view(|view| view.nodes.get(&id).cloned())
}

impl Cluster {
    /// Fails with status 503 except on managers. Clients recognise Swarm's first sentence.
    pub(super) async fn current(shared: &Shared) -> Answer<Self> {
        let unavailable = |why: &str| {
            Failure::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("This node is not a swarm manager. {why}"),
            )
        };
        if shared.backend.local_node().is_none() {
            return Err(unavailable(
                "It is locked or in no cluster; see 'weft status'",
            ));
        }
        if this_node(shared).is_some_and(|node| node.role == Role::Worker) {
            return Err(unavailable(&format!(
                "It is a worker; {}",
                shared.plugin().with_view(View::ask_a_manager)
            )));
        }
        let loaded = async {
            loop {
                let view = current_view(shared).await;
                if view.cluster.is_some()
                    && let Some(workloads) = shared.backend.workloads()
                {
                    return Self {
                        view: shared.view().await,
                        versions: shared.versions(&workloads),
                        workloads,
                    };
                }
                tokio::time::sleep(CATCH_UP / 10).await;
            }
        };
        timeout(LOADING, loaded)
            .await
            .map_err(|_| unavailable("It has no copy of the cluster's state; see 'weft status'"))
    }

    pub(super) fn node(&self, wanted: &str) -> Answer<&Node> {
        find(
            "node",
            wanted,
            self.view
                .nodes
                .values()
                .map(|row| (&**row, row.id, &row.name)),
        )
    }

    pub(super) fn service(&self, wanted: &str) -> Answer<&Workload> {
        let rows = self.workloads.services.values();
        find(
            "service",
            wanted,
            rows.filter_map(|row| {
                Some((
                    &**row,
                    row.id,
                    &self.workloads.current(row.id)?.service.name,
                ))
            }),
        )
    }

    pub(super) fn task(&self, wanted: &str) -> Answer<&Task> {
        let all = &self.workloads;
        match wanted.parse().ok().and_then(|id| all.tasks.get(&id)) {
            Some(task) => Ok(task),
            None => find(
                "task",
                wanted,
                all.tasks
                    .values()
                    .map(|row| (&**row, row.id, all.name_of(row))),
            ),
        }
    }

    pub(super) fn file(&self, kind: FileKind, wanted: &str) -> Answer<&File> {
        let rows = self
            .workloads
            .files
            .values()
            .filter(|row| row.spec.kind == kind);
        find(
            kind,
            wanted,
            rows.map(|row| (&**row, row.id, &row.spec.name)),
        )
    }
}

/// Finds an object by its ID, its name, or a unique start of its ID.
fn find<T>(
    kind: impl Display,
    wanted: &str,
    rows: impl Iterator<Item = (T, impl Display, impl AsRef<str>)>,
) -> Answer<T> {
    let (mut named, mut begun) = (None, Vec::new());
    for (row, id, name) in rows {
        let id = id.to_string();
        if id == wanted {
            return Ok(row);
        } else if name.as_ref().eq_ignore_ascii_case(wanted) {
            named = Some(row);
        } else if id.starts_with(wanted) && wanted.len() >= MIN_PREFIX {
            begun.push(row);
        }
    }
    if named.is_none() && begun.len() > 1 {
        return Err(format!(
            "{kind} {wanted} is ambiguous ({} matches); use more of its ID",
            begun.len()
        )
        .into());
    }
    named
        .or(begun.pop())
        .ok_or_else(|| Failure::not_found(kind, wanted))
}

/// Returns the version and dates of a node or network. Those in old data have none, and get the cluster's.
pub(super) fn stamp(view: &View, version: u64, created_ms: u64, updated_ms: u64) -> Stamp {
    let of_cluster = view.cluster.as_ref().map_or(0, |it| it.created_ms);
    let created_ms = if created_ms == 0 {
        of_cluster
    } else {
        created_ms
    };
    Stamp {
        version,
        created_ms,
        updated_ms: updated_ms.max(created_ms),
    }
}

/// Formats an address with the prefix length of its subnet.
pub(super) fn with_prefix(network: &Network, address: IpAddr) -> Option<String> {
    Some(format!(
        "{address}/{}",
        network.subnet_of(address)?.cidr.prefix_len()
    ))
}
