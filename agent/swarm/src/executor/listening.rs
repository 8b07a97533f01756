//! Keeps requests from a new task until it listens.
//!
//! Many tasks never open the ports that their image exposes. A label on each task's endpoints therefore counts its open
//! ports, and a new task waits until it has as many as those that take requests.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use weft_engine::objects::Container;
use weft_model::cause::first_of;
use weft_model::command::EndpointChange;
use weft_model::workload::{Cause, Task};
use weft_model::{
    BackendState, Endpoint, LABEL_FAILING, LABEL_LISTENS, Labels, Protocol, PublishedPort,
    TargetPort,
};
use weft_netns::listeners::{self, IPPROTO_TCP, IPPROTO_UDP};

use super::endpoints::rows;
use super::runner::{Fault, Progress, Step, transient};
use crate::shared::{Shared, now_ms};

/// Time for a replacement to listen if no other task serves, and its predecessor is not known to have listened. It
/// paces an update.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The same otherwise. A standby may listen only when the serving task has ended.
const SERVED_TIMEOUT: Duration = Duration::from_secs(120);
/// Time after which a task's status lists its closed ports. Most tasks listen sooner.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);
/// Ports that such a text names.
const NAMED_PORTS: usize = 5;
/// Limits of the pause between two looks at a container's sockets.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(300);

/// Returns the labels of a task with this many open ports.
fn labels(open: usize) -> Labels {
    Labels::from_iter((open > 0).then(|| (LABEL_LISTENS.to_owned(), open.to_string())))
}

fn labelled_ports(row: &Endpoint) -> Option<usize> {
    row.labels.get(LABEL_LISTENS)?.parse().ok()
}

/// Waits until a task may get requests. Returns the labels of its endpoints.
///
/// # Errors
/// If the task of an update opens none of its published ports, although its predecessor did.
pub(super) async fn wait(
    shared: &Shared,
    task: &Task,
    container: &Container,
    progress: &Progress,
) -> Step<Labels> {
    let ports = ExpectedPorts::of(shared, task, container);
    let replaces =
        task.plan.starts_first || matches!(task.plan.cause, Cause::Update | Cause::Eviction);
    let must_listen =
        task.plan.cause == Cause::Update && task.plan.follows_listener && ports.are_published;
    let started = Instant::now();
    while let Some(open) = ports.open(container).await.map_err(transient)? {
        let wanted = match served_ports(shared, task) {
            Some(served) => Wanted::new(served, SERVED_TIMEOUT),
            None if must_listen => Wanted::new(1, SERVED_TIMEOUT),
            None => Wanted::new(
                usize::from(replaces && !ports.ports.is_empty()),
                REPLACEMENT_TIMEOUT,
            ),
        };
        let mut labels = labels(open.len());
        if open.len() >= wanted.ports
            || ports.are_all(open.len())
            || container.state.health.status == "healthy"
        {
            return Ok(labels);
        }
        let closed = &ports.ports - &open;
        let waited = started.elapsed();
        if waited >= wanted.timeout {
            if must_listen && open.is_empty() {
                return Err(Fault::Final(format!(
                    "it has not listened on {} within {} s, although its predecessor did; correct the port, or give a \
                     slow program or a standby a health check",
                    names(&closed),
                    wanted.timeout.as_secs()
                )));
            }
            // The first clients would otherwise be refused, until the node notices.
            if ports.are_published {
                labels.insert(LABEL_FAILING.to_owned(), TargetPort::label(&closed));
            }
            return Ok(labels);
        }
        if waited >= EXPLAIN_AFTER {
            let text = format!(
                "waits up to {} s until it listens on {}",
                wanted.timeout.as_secs(),
                names(&closed)
            );
            progress.send_if_modified(|shown| std::mem::replace(shown, text) != *shown);
        }
        sleep(pause(waited).min(wanted.timeout - waited)).await;
    }
    Ok(Labels::new())
}

/// The number of open ports for which a task waits, and for how long.
struct Wanted {
    ports: usize,
    timeout: Duration,
}

impl Wanted {
    fn new(ports: usize, timeout: Duration) -> Self {
        Self { ports, timeout }
    }
}

fn names(closed: &BTreeSet<TargetPort>) -> String {
    let named = first_of(closed, NAMED_PORTS);
    match closed.len() {
        0 => "as many TCP ports as the other tasks".to_owned(),
        1 => format!("port {named}"),
        _ => format!("ports {named}"),
    }
}

/// Updates the labels of a task that runs since `since_ms`. Returns when no further port is expected.
pub(super) async fn watch(shared: &Shared, task: &Task, container: &Container, since_ms: u64) {
    loop {
        let ports = ExpectedPorts::of(shared, task, container);
        let running = Duration::from_millis(now_ms().saturating_sub(since_ms));
        let is_final = |open| ports.are_all(open) || running > SERVED_TIMEOUT;
        let mut pending = rows(shared, task.id);
        pending.retain(|row| row.service.is_some() && !labelled_ports(row).is_some_and(is_final));
        if pending.is_empty() && shared.backend.has_state() {
            return;
        }
        let open = match ports.open(container).await {
            Ok(Some(open)) => open.len(),
            Ok(None) => return,
            // This round changes no label.
            Err(_) => 0,
        };
        pending.retain(|row| open > 0 && labelled_ports(row) != Some(open));
        let changes = pending.iter().map(|row| {
            let change = EndpointChange {
                labels_add: labels(open),
                ..EndpointChange::default()
            };
            shared.plugin().change(row, change)
        });
        // The next round repeats what has failed.
        let _ = try_join_all(changes).await;
        sleep(pause(running)).await;
    }
}

/// Grows with the wait, so that tasks which never listen cost little.
fn pause(waited: Duration) -> Duration {
    (waited / 8).clamp(POLL_MIN, POLL_MAX)
}

/// Returns the fewest open ports of the service's tasks that listen and take requests.
fn served_ports(shared: &Shared, task: &Task) -> Option<usize> {
    shared.plugin().with_view(|view| {
        let serving = view.endpoints.values().filter(|row| {
            row.service == Some(task.service)
                && row.backend == BackendState::Ready
                && !view.is_down(row.node)
        });
        serving.filter_map(|row| labelled_ports(row)).min()
    })
}

/// The ports that count. Without any, every TCP port does.
struct ExpectedPorts {
    ports: BTreeSet<TargetPort>,
    are_published: bool,
}

impl ExpectedPorts {
    /// Prefers published ports to exposed ones.
    fn of(shared: &Shared, task: &Task, container: &Container) -> Self {
        let service = shared
            .plugin()
            .with_view(|view| view.services.get(&task.service).cloned());
        let in_ingress_mode = service
            .iter()
            .flat_map(|row| &row.ports)
            .map(PublishedPort::target_port);
        let in_host_mode = container
            .host_ports()
            .into_iter()
            .map(|(protocol, number, _)| TargetPort { protocol, number });
        let mut ports = TargetPort::steady(in_ingress_mode.chain(in_host_mode));
        let are_published = !ports.is_empty();
        if !are_published {
            let exposed = container.config.exposed_ports.keys();
            ports = TargetPort::steady(exposed.filter_map(|port| TargetPort::parse(port)));
        }
        Self {
            ports,
            are_published,
        }
    }

    fn are_all(&self, open: usize) -> bool {
        !self.ports.is_empty() && open >= self.ports.len()
    }

    /// Returns `None` if the container has ended.
    async fn open(&self, container: &Container) -> io::Result<Option<BTreeSet<TargetPort>>> {
        let mut open = BTreeSet::new();
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            // Listing the thousands of sockets of a media server takes long.
            if protocol == Protocol::Udp && self.ports.iter().all(|port| port.protocol != protocol)
            {
                continue;
            }
            let pid = container.state.pid;
            let read = move || listeners::of_process(pid, protocol_number(protocol));
            let Some(sockets) = spawn_blocking(read).await?? else {
                return Ok(None);
            };
            open.extend(self.open_in(protocol, &sockets));
        }
        Ok(Some(open))
    }

    fn open_in(&self, protocol: Protocol, sockets: &[SocketAddr]) -> BTreeSet<TargetPort> {
        let counts_all = self.ports.is_empty() && protocol == Protocol::Tcp;
        let ports = sockets.iter().filter_map(|socket| {
            let number = socket.port();
            let port = TargetPort { protocol, number };
            // Name servers, and databases that initialise themselves, listen on loopback addresses.
            ((counts_all || self.ports.contains(&port)) && !socket.ip().is_loopback())
                .then_some(port)
        });
        ports.collect()
    }
}

pub(super) fn protocol_number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => IPPROTO_TCP,
        Protocol::Udp => IPPROTO_UDP,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reachable_and_expected_ports_count() {
        let count = |expected: &[&str], protocol| {
            let sockets = [
                ([0; 4], 80),
                ([10, 0, 1, 2], 80),
                ([0; 4], 81),
                ([127, 0, 0, 11], 53),
            ];
            let expected = ExpectedPorts {
                ports: expected
                    .iter()
                    .filter_map(|port| TargetPort::parse(port))
                    .collect(),
                are_published: true,
            };
            expected
                .open_in(protocol, &sockets.map(SocketAddr::from))
                .len()
        };
        assert_eq!(count(&[], Protocol::Tcp), 2);
        assert_eq!(count(&["80/tcp", "81/udp", "53/tcp"], Protocol::Tcp), 1);
        assert_eq!(count(&[], Protocol::Udp), 0);
        assert_eq!(count(&["80/udp"], Protocol::Udp), 1);
    }
}
