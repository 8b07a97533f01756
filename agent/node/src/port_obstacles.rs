//! Detects host conditions that block services: third-party packet filters, programs that listen on published
//! ports, ephemeral port ranges, and backends without a server. Publishes them in this node's row, so that they
//! are shown wherever a port is published. `permit` removes the obstacles that are only a firewall's default.

mod backends;
mod firewall;
mod members;
mod permit;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};
use weft_api::lookup;
use weft_api::types::{Advice, Port, Protocol};
use weft_model::command::Command;
use weft_model::{Change, Node, NodeId, Notice, PublishMode, Service, View, WatchItem, limits};
use weft_raft::control::ControlPlane;

use self::backends::BackendChecks;
use self::firewall::Needs;
use self::permit::Progress;
use super::host_ports::{self, HostPorts};
use super::kernel_state::KernelState;

/// Interval between full checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between checks for changes of the host's packet filter and of the backends' sockets.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between checks, so that a burst of changes costs only a few.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum wait for a repair of the firewall, which may include a reload of firewalld.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for publishing the notices.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maintains weft's part of the host's firewall, the notices in this node's row and the failing ports of its backends,
/// until `stop`.
pub async fn keep(
    control: ControlPlane,
    kernel: watch::Receiver<Arc<KernelState>>,
    manage_firewall: bool,
    stop: CancellationToken,
) {
    let (progress, repairs) = watch::channel(Progress::default());
    // It observes `stop` itself, so that it completes a change of the firewall.
    let permitting = permit::keep(&control, kernel.clone(), manage_firewall, progress, &stop);
    tokio::select! {
        () = run_task(control.clone(), kernel, repairs) => {}
        () = host_ports::keep_reporting(control.clone()) => {}
        () = crate::failing_ports::watch(control.clone()) => {}
        () = permitting => {}
    }
}

async fn run_task(
    control: ControlPlane,
    mut kernel: watch::Receiver<Arc<KernelState>>,
    repairs: watch::Receiver<Progress>,
) {
    let mut subscription = control.subscribe();
    let mut checks = PortObstacleTask {
        control,
        left: BTreeSet::new(),
        repairs,
        firewall_changes: 0,
        firewall: Vec::new(),
        next_firewall_check: Instant::now(),
        backends: BackendChecks::default(),
    };
    let mut look = Instant::now();
    let mut last_check = look;
    let mut ask = look;
    loop {
        tokio::select! {
            item = subscription.next() => match item {
                Some(item) => {
                    if let WatchItem::Changes { changes, .. } = &item
                        && changes.iter().any(|it| matches!(it, Change::Cluster(_)))
                    {
                        // The cluster may need other ports now.
                        checks.next_firewall_check = Instant::now();
                    }
                    if checks.concerns(&item) {
                        look = look.min(Instant::now().max(last_check + PAUSE));
                    }
                    continue;
                }
                None => return,
            },
            Ok(()) = kernel.changed() => {
                let left = kernel.borrow_and_update().left_ports.clone();
                if checks.left != left {
                    checks.left = left;
                    look = look.min(Instant::now().max(last_check + PAUSE));
                }
                continue;
            }
            () = tokio::time::sleep_until(look.min(ask)) => {}
        }
        let now = Instant::now();
        if now >= ask {
            ask = weft_base::tick::next(POLL_INTERVAL);
            if checks.check_backends().await {
                look = now;
            }
            if checks.repairs.borrow().changes != checks.firewall_changes {
                checks.next_firewall_check = now;
                look = now;
            }
        }
        if now >= look {
            checks.check().await;
            last_check = Instant::now();
            look = last_check + CHECK_INTERVAL;
        }
    }
}

struct PortObstacleTask {
    control: ControlPlane,
    /// Ports that yield to programs of this host.
    left: BTreeSet<(Protocol, u16)>,
    repairs: watch::Receiver<Progress>,
    /// [`Progress::changes`] at the last check of the firewall.
    firewall_changes: u64,
    /// Last result, because a check of the firewall takes longer than one of the ports.
    firewall: Vec<Advice>,
    next_firewall_check: Instant,
    backends: BackendChecks,
}

impl PortObstacleTask {
    /// Whether a change affects the ports that this node serves.
    fn concerns(&self, item: &WatchItem) -> bool {
        let Some(member) = self.control.membership() else {
            return false;
        };
        let WatchItem::Changes { changes, .. } = item else {
            return true;
        };
        changes.iter().any(|change| match change {
            Change::Service(row) => !row.ports.is_empty(),
            Change::ServiceGone(_) => true,
            Change::Node(row) => row.id == member.node,
            Change::Endpoint(row) => row.node == member.node && row.service.is_some(),
            _ => false,
        })
    }

    /// Checks some of this node's backends. Returns whether their notices have changed.
    async fn check_backends(&mut self) -> bool {
        let Some(member) = self.control.membership() else {
            self.backends = BackendChecks::default();
            return false;
        };
        let faults = |backends: &BackendChecks, row: Option<&Arc<Node>>| -> Vec<Notice> {
            let published = row.map_or(&[][..], |row| &row.notices);
            backends.notices(published).collect()
        };
        let row = { &self.control }.with_view(|view| view.nodes.get(&member.node).cloned());
        let before = faults(&self.backends, row.as_ref());
        let mut backends = std::mem::take(&mut self.backends);
        self.control
            .with_view(|view| backends.follow(view, member.node));
        if !backends.is_empty() {
            let pass = tokio::task::spawn_blocking(move || {
                backends.pass(backends::sockets);
                backends
            });
            // Fails only after a panic in the task.
            backends = pass.await.unwrap_or_default();
        }
        self.backends = backends;
        faults(&self.backends, row.as_ref()) != before
    }

    async fn check(&mut self) {
        let Some(member) = self.control.membership() else {
            return;
        };
        let now = Instant::now();
        if now >= self.next_firewall_check {
            self.next_firewall_check = now + CHECK_INTERVAL;
            self.read_firewall(member.node).await;
        }
        // The notices stay as they are until the next check.
        let Ok(Ok(ports)) = tokio::task::spawn_blocking(HostPorts::read).await else {
            return;
        };
        let told = self.control.with_view(|view| {
            let row = view.nodes.get(&member.node)?;
            let mut notices = notices(view, row, (&ports, &self.left), &self.firewall);
            let room = limits::NODE_NOTICES - notices.len();
            notices.extend(self.backends.notices(&row.notices).take(room));
            (notices != row.notices).then_some(notices)
        });
        if let Some(notices) = told {
            self.publish(member.node, notices).await;
        }
    }

    async fn publish(&self, id: NodeId, notices: Vec<Notice>) {
        for notice in &notices {
            info!("obstacle to services: {}", notice.message);
        }
        let change = weft_model::command::NodeChange {
            notices: Some(notices),
            ..Default::default()
        };
        let command = Command::UpdateNode {
            id,
            change: Box::new(change),
        };
        if let Err(error) = self.control.propose(command, UPDATE_TIMEOUT).await {
            debug!(%error, "cannot report obstacles to the cluster");
        }
    }

    async fn read_firewall(&mut self, id: NodeId) {
        // Do not warn about rules that the agent is about to override.
        let settled = self.repairs.wait_for(|progress| progress.settled);
        let _ = tokio::time::timeout(REPAIR_TIMEOUT, settled).await;
        self.firewall_changes = self.repairs.borrow().changes;
        if let Some(lines) = firewall_now(&self.control, id).await {
            self.firewall = lines;
        }
    }
}

/// Describes weft's packets that the packet filters of this host (node `id`) drop.
pub async fn firewall_now(control: &ControlPlane, id: NodeId) -> Option<Vec<Advice>> {
    let found = firewall::examine(control.with_view(|view| Needs::of(view, id))?).await?;
    Some(found.into_iter().map(|it| it.advice).collect())
}

/// Whether this host's firewall passes published ports only while they are not encrypted.
pub(crate) async fn drops_encrypted_ports(control: &ControlPlane, id: NodeId) -> bool {
    let Some(needs) = control.with_view(|view| Needs::of(view, id)) else {
        return false;
    };
    let drops = async |needs| {
        firewall::examine(needs)
            .await
            .iter()
            .flatten()
            .any(|it| it.drops_ports)
    };
    drops(needs.clone()).await
        && !drops(Needs {
            encrypted: None,
            ..needs
        })
        .await
}

/// Returns the notices for the node's row.
fn notices(
    view: &View,
    row: &Node,
    (host, left): (&HostPorts, &BTreeSet<(Protocol, u16)>),
    firewall: &[Advice],
) -> Vec<Notice> {
    let host_wide = firewall.iter().map(|line| Notice::new(None, line));
    let of_services = view.services.values().flat_map(|service| {
        let is_left = |port: &Port| left.contains(&(port.protocol, port.published));
        let lines = host.warnings(&served(view, row, service), is_left);
        lines
            .into_iter()
            .map(|line| Notice::new(Some(service.id), &line))
    });
    host_wide
        .chain(of_services)
        .take(limits::NODE_NOTICES)
        .collect()
}

/// Returns the ports of a service at which the node answers.
fn served(view: &View, row: &Node, service: &Service) -> Vec<Port> {
    let is_here = |ip| weft_model::has_address(row, ip) && !view.is_floating(Some(ip));
    let mut ports = service.ports.clone();
    ports.retain(|port| port.ip.is_none_or(|ip| ip.is_loopback() || is_here(ip)));
    if ports.iter().any(|port| port.mode == PublishMode::Host) {
        let mut members = lookup::members(view, service.id);
        if !members.any(|member| member.node == row.id) {
            ports.retain(|port| port.mode == PublishMode::Ingress);
        }
    }
    ports.iter().map(Port::from).collect()
}

#[cfg(test)]
mod tests;
