//! Performs the plan of `weft bootstrap`: installs weft, creates the cluster and adds the hosts.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use weft_api::types::Finding;
use weft_api::types::{Advice, Cause, InitRequest, JoinRequest, NodeStatus, Role, Token};
use weft_host::ports::CONTROL_PORT;

use super::host::{Host, HostState};
use super::network::ClusterSettings;
use super::plan::Action;
use super::step::Step;

/// Managers that a new host tries to reach.
const REMOTES_MAX: usize = 3;
const REPEAT: &str = "remove this cause, then repeat the command";

/// A host with its part of the plan.
#[derive(Clone, Copy)]
pub(super) struct Task<'a> {
    pub(super) host: &'a Host<'a>,
    pub(super) action: Action,
    /// Its own address.
    pub(super) address: Option<IpAddr>,
    /// The address of its NAT, if other sites reach it there.
    pub(super) public: Option<IpAddr>,
    /// The tested address of the manager, if it may differ from the advertised one.
    pub(super) entry: Option<SocketAddr>,
}

impl Task<'_> {
    fn is_new(&self) -> bool {
        matches!(self.action, Action::Create | Action::Join(_))
    }

    fn advertise_addr(&self) -> Option<String> {
        self.public
            .or(self.address)
            .map(|address| address.to_string())
    }

    /// Reverts the host after a failure. Returns the problem, unless only the answer was lost.
    async fn give_up(&self, what: &str, reason: &str, remedy: &str) -> Option<Finding> {
        let has_joined =
            self.host.revert().await == HostState::New && self.action != Action::Create;
        (!has_joined).then(|| {
            self.host
                .problem("install", format!("{what}: {reason}"), remedy)
        })
    }
}

/// Returns the problems. Hosts that are still [`HostState::Changing`] have nothing to join.
pub(super) async fn enrol(tasks: &[Task<'_>], network: &ClusterSettings) -> Vec<Finding> {
    let installed = tasks.iter().filter(|task| task.is_new()).map(install);
    let mut problems: Vec<Finding> = join_all(installed).await.into_iter().flatten().collect();
    let creator = tasks.iter().find(|task| task.action == Action::Create);
    if let Some(creator) = creator {
        let others = tasks
            .iter()
            .filter(|task| task.host.is(&HostState::Changing))
            .count();
        if !creator.host.is(&HostState::Changing) || (others == 1 && tasks.len() > 1) {
            return problems;
        }
        if let Some(problem) = create(creator, network).await {
            problems.push(problem);
            return problems;
        }
    }
    let existing = || tasks.iter().find(|task| task.host.before.is_manager());
    let Some(manager) = creator.or_else(existing).map(|task| task.host) else {
        return problems;
    };
    match add(manager, tasks, network).await {
        Ok(failed) => problems.extend(failed),
        Err(reason) => problems.push(manager.problem(
            "membership",
            format!("cannot add hosts: {reason}"),
            REPEAT,
        )),
    }
    let has_joined =
        |task: &Task<'_>| task.action != Action::Create && task.host.is(&HostState::New);
    if !problems.is_empty() {
        remove_failed(manager, tasks).await;
        // The next attempt may need another address or port.
        if creator.is_some() && !tasks.iter().any(has_joined) {
            manager.revert().await;
        }
    }
    problems
}

async fn install(task: &Task<'_>) -> Option<Finding> {
    let Err(reason) = task.host.install(None).await else {
        task.host.progress("installed");
        return None;
    };
    task.host.revert().await;
    Some(
        task.host
            .problem("install", format!("cannot install weft: {reason}"), REPEAT),
    )
}

async fn create(task: &Task<'_>, network: &ClusterSettings) -> Option<Finding> {
    let request = InitRequest {
        advertise_addr: task.advertise_addr(),
        data_path_port: network.port,
        esp_port: network.esp_port,
        encryption: network.encryption,
        default_addr_pools: network.pools.clone(),
        ..InitRequest::default()
    };
    if let Err(reason) = task.host.perform::<()>(&Step::Init(request)).await {
        return task
            .give_up("cannot create the cluster", &reason, REPEAT)
            .await;
    }
    task.host.state.replace(HostState::New);
    task.host.progress("created the cluster");
    None
}

/// Lets the installed hosts join at once, and promotes workers. Returns the failures.
async fn add(
    manager: &Host<'_>,
    tasks: &[Task<'_>],
    network: &ClusterSettings,
) -> Result<Vec<Finding>, String> {
    let mut tokens: Vec<Token> = Vec::new();
    for role in [Role::Manager, Role::Worker] {
        if tasks.iter().any(|task| task.action == Action::Join(role)) {
            tokens.push(manager.perform(&Step::Token(role)).await?);
        }
    }
    let added = tasks.iter().map(async |task| match task.action {
        Action::Join(role) if task.host.is(&HostState::Changing) => {
            join(
                task,
                tokens.iter().find(|token| token.role == role)?,
                network,
            )
            .await
        }
        Action::Promote => {
            let node = task.host.before.node()?.to_owned();
            let reason = manager.perform::<()>(&Step::Promote(node)).await.err();
            if reason.is_none() {
                task.host.state.replace(HostState::New);
                task.host.progress("promoted");
            }
            Some(
                task.host
                    .problem("membership", format!("cannot promote: {}", reason?), REPEAT),
            )
        }
        Action::Create | Action::Join(_) | Action::Keep => None,
    });
    Ok(join_all(added).await.into_iter().flatten().collect())
}

async fn join(task: &Task<'_>, token: &Token, network: &ClusterSettings) -> Option<Finding> {
    let remotes = task.entry.iter().chain(&token.managers).take(REMOTES_MAX);
    let request = JoinRequest {
        token: token.token.clone(),
        remotes: remotes.map(ToString::to_string).collect(),
        advertise_addr: task.advertise_addr(),
        ..JoinRequest::default()
    };
    let answer = task.host.perform(&Step::Join(request)).await;
    let failure = answer.unwrap_or_else(|reason| Some(Advice::new(Cause::Other, reason, "")));
    let Some(Advice { cause, reason, .. }) = failure else {
        task.host.state.replace(HostState::New);
        task.host.progress("joined");
        return None;
    };
    let tunnels = network.port.map(|port| format!(" and {port}/udp"));

    let unreachable = format!(
        "allow {CONTROL_PORT}/udp{} in the firewalls of the hosts and between them (UDP; Swarm's TCP port is not \
         enough)",
        tunnels.unwrap_or_default()
    );
    let remedy = if cause == Cause::ManagersUnreachable {
        &unreachable
    } else {
        REPEAT
    };
    task.give_up("cannot join", &reason, remedy).await
}

/// Removes the nodes that the cluster has admitted for hosts which then failed and were reverted.
async fn remove_failed(manager: &Host<'_>, tasks: &[Task<'_>]) {
    let reverted = tasks
        .iter()
        .filter(|task| task.host.is(&HostState::Earlier));
    let own = reverted.flat_map(|task| &task.host.before.interfaces);
    let addresses: BTreeSet<IpAddr> = own.map(|(_, net)| net.addr()).collect();
    let nodes = manager.report().await.map(|report| report.nodes);
    for node in nodes.unwrap_or_default() {
        let is_old = node.is_self || manager.before.nodes.iter().any(|old| old.id == node.id);
        // A host at another site may have the same address.
        let is_running = tasks.iter().any(|task| {
            !task.host.is(&HostState::Earlier) && task.host.before.has_address(node.data_path_addr)
        }) && node.status == NodeStatus::Ready;
        if !is_old && !is_running && addresses.contains(&node.data_path_addr) {
            // If it remains, the next examination names it.
            let _ = manager.perform::<()>(&Step::RemoveNode(node.id)).await;
        }
    }
}
