//! Authorisation of requests and commands, all in one place.

use std::sync::Arc;

use weft_model::command::Command;
use weft_model::workload::WorkloadCommand;
use weft_model::{HealthCheck, NodeId, Probe, Role, View};
use weft_transport::identity::PeerIdentity;

use crate::wire::Request;

const LAPSED: &str = "the certificate has expired or is not valid yet; renew it first";

/// Reason for rejecting a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AuthorisationError {
    /// The caller's role does not permit it, regardless of changes that this node has not applied yet.
    Role(String),
    /// The caller's certificate has expired; it may only request a new one.
    Lapsed,
    /// The caller is not a member, as far as this node knows; its state may be behind.
    Unknown(String),
}

/// Checks whether `caller` may send `request`; `view` is this node's current state.
pub(super) fn check(
    caller: &PeerIdentity,
    request: &Request,
    view: &View,
) -> Result<(), AuthorisationError> {
    let (node, role) = match (caller, request) {
        (_, Request::Join(_) | Request::Approach(..)) => return Ok(()),
        // Renewal requires only the node's key and its membership.
        (PeerIdentity::Lapsed { node }, Request::Renew(_)) => {
            return member(*node, view).map_err(AuthorisationError::Unknown);
        }
        (PeerIdentity::Lapsed { .. }, _) => return Err(AuthorisationError::Lapsed),
        (PeerIdentity::Stranger, _) => {
            return Err(AuthorisationError::Role(
                "only cluster members may send this request".to_owned(),
            ));
        }
        (PeerIdentity::Member { node, role, .. }, _) => (*node, *role),
    };
    // A demoted manager's certificate may still be valid.
    let demoted = view
        .nodes
        .get(&node)
        .is_some_and(|row| row.role == Role::Worker);
    let current = if demoted { Role::Worker } else { role };
    match request {
        // Also allowed to a manager that has just left.
        Request::Removed(_) | Request::Votes(_) => manager(role).map_err(AuthorisationError::Role),
        // Also allowed to a manager that was just demoted; without its reports the node would be marked down.
        Request::Reports(_) => {
            manager(role).map_err(AuthorisationError::Role)?;
            member(node, view).map_err(AuthorisationError::Unknown)
        }
        Request::Agent(topic, _) if topic.is_open_to_workers() => {
            member(node, view).map_err(AuthorisationError::Unknown)
        }
        Request::RelayedJoin(_)
        | Request::Token(_)
        | Request::Meet(_)
        | Request::Reach(_)
        | Request::Agent(..) => {
            manager(current).map_err(AuthorisationError::Role)?;
            member(node, view).map_err(AuthorisationError::Unknown)
        }
        Request::Propose(proposal) | Request::ProposeIn(_, proposal) => {
            member(node, view).map_err(AuthorisationError::Unknown)?;
            command(node, current, &proposal.command, view).map_err(AuthorisationError::Role)
        }
        Request::Verify(_)
        | Request::Confirm(())
        | Request::Applied
        | Request::Probe
        | Request::Locate(_)
        | Request::Renew(_) => member(node, view).map_err(AuthorisationError::Unknown),
        Request::Registered(of, _) | Request::Relay(of, _) => {
            member(node, view).map_err(AuthorisationError::Unknown)?;
            own(node, current, *of, view).map_err(AuthorisationError::Role)
        }
        // A joining host has a certificate before it is a member.
        Request::Mirror(()) => Ok(()),
        // Only managers may test another port.
        Request::CheckPort(test) if test.port == view.esp_port() => Ok(()),
        // Raft requests. A new manager may become leader before this node has applied its admission, so the
        // role in its certificate is sufficient.
        _ => manager(role).map_err(AuthorisationError::Role),
    }
}

/// Whether this is a request between members of the Raft group.
pub(super) fn is_raft(request: &Request) -> bool {
    matches!(
        request,
        Request::Append(_)
            | Request::Vote(_)
            | Request::PreVote(_)
            | Request::Snapshot(_)
            | Request::TransferLeader(_)
    )
}

/// Checks whether a node may watch the state, or have a peering session if this node requests one.
pub(super) fn check_member(caller: &PeerIdentity, view: &View) -> Result<(), String> {
    match caller {
        PeerIdentity::Member { node, .. } => member(*node, view),
        PeerIdentity::Lapsed { .. } => Err(LAPSED.to_owned()),
        PeerIdentity::Stranger => Err("only cluster members may send this request".to_owned()),
    }
}

/// Checks whether a node may submit a command.
pub(super) fn command(
    node: NodeId,
    role: Role,
    command: &Command,
    view: &View,
) -> Result<(), String> {
    known_by_all(command, view)?;
    match command {
        Command::Init(_) | Command::AddNode(_) | Command::SetNodeStatus(_) => {
            Err("only the leader may do this".to_owned())
        }
        Command::RotateCa(_)
        | Command::SetUnlockKey(_)
        | Command::SetEncryption(_)
        | Command::RequireProtocol(_)
        | Command::DiscardSettings(_)
        | Command::PutPolicy(_)
        | Command::RemovePolicy(_)
        | Command::PutFloatingIp(_)
        | Command::RemoveFloatingIp(_)
        | Command::RotateToken { .. }
        | Command::SetRole { .. }
        | Command::DismissNode { .. } => manager_by_name(role, view),
        Command::Workload(command) => match **command {
            WorkloadCommand::Report(of, _)
            | WorkloadCommand::SetEngine(of, _)
            | WorkloadCommand::ReportTransfer { node: of, .. } => own(node, role, of, view),
            _ => manager_by_name(role, view),
        },
        Command::RejoinManager { id } => match node == *id {
            true => manager_by_name(role, view),
            false => Err("a manager may do this only for itself".to_owned()),
        },
        Command::UpdateNode { id, .. } | Command::RemoveNode { id } => own(node, role, *id, view),
        Command::KeepSettings(claim) if !claim.shared.is_empty() => {
            Err("only the leader may do this".to_owned())
        }
        Command::KeepSettings(claim) => own(node, role, claim.node, view),
        Command::AttachHost(spec) => own(node, role, spec.node, view),
        Command::CreateEndpoint(spec) | Command::RestoreHost(spec) => {
            own(node, role, spec.node, view)?;
            let made = spec.new_service.as_ref();
            health_check(
                role,
                made.and_then(|service| service.settings.health.as_ref()),
                view,
            )
        }
        Command::RemoveEndpoint { id } | Command::UpdateEndpoint { id, .. } => {
            match view.endpoints.get(id) {
                Some(endpoint) => own(node, role, endpoint.node, view),
                None => Ok(()),
            }
        }
        Command::SetBackends(heard) => (heard.iter())
            .filter_map(|(id, _)| view.endpoints.get(id))
            .try_for_each(|endpoint| own(node, role, endpoint.node, view)),
        Command::CreateService(spec) | Command::RestoreService(spec, _) => {
            health_check(role, spec.settings.health.as_ref(), view)
        }
        Command::UpdateService { change, .. } => health_check(
            role,
            change.settings.health.as_ref().and_then(Option::as_ref),
            view,
        ),
        Command::UpdateNetwork { change, .. } => match (role, change.settings.encrypted) {
            // Other nodes' traffic would become unencrypted.
            (Role::Worker, Some(false)) => Err(format!(
                "a worker may not disable the encryption of a network; {}",
                view.ask_a_manager()
            )),
            _ => Ok(()),
        },
        Command::CreateNetwork(_)
        | Command::RemoveNetwork { .. }
        | Command::ExpireService(_)
        | Command::RemoveService { .. } => Ok(()),
    }
}

/// Sets the requesting worker in its proposal, whatever the worker sent. The state machine checks the
/// worker's permissions.
pub(super) fn signed(caller: &PeerIdentity, mut request: Request, view: &View) -> Request {
    if let (PeerIdentity::Member { node, role, .. }, Some(proposal)) =
        (caller, request.proposal_mut())
    {
        let known = view.nodes.get(node).map(|row| row.role);
        let is_worker = known.unwrap_or(*role) == Role::Worker;
        Arc::make_mut(proposal).by = is_worker.then_some(*node);
    }
    request
}

/// Rejects commands that some node's version cannot decode, because the log goes to every manager.
fn known_by_all(command: &Command, view: &View) -> Result<(), String> {
    let needed = command.protocol();
    if view
        .cluster
        .as_ref()
        .is_none_or(|cluster| cluster.protocol >= needed)
    {
        return Ok(());
    }
    let behind = view.nodes.values().filter(|node| node.protocol < needed);
    let behind: Vec<_> = behind
        .map(|node| format!("{} ({})", node.name, node.version))
        .collect();
    Err(format!(
        "some nodes do not support this yet; upgrade {} first",
        behind.join(", ")
    ))
}

/// Rejects exec probes from workers: every node with an endpoint of the service runs the program, so choosing
/// it means control over those nodes.
fn health_check(role: Role, wanted: Option<&HealthCheck>, view: &View) -> Result<(), String> {
    match (role, wanted.map(|health| &health.probe)) {
        (Role::Worker, Some(Probe::Exec { .. })) => Err(format!(
            "a worker may not create health checks that run a program on other nodes; use tcp or \
             http, or {}",
            view.ask_a_manager()
        )),
        _ => Ok(()),
    }
}

fn manager(role: Role) -> Result<(), String> {
    match role {
        Role::Manager => Ok(()),
        Role::Worker => Err("only managers may do this".to_owned()),
    }
}

fn manager_by_name(role: Role, view: &View) -> Result<(), String> {
    manager(role).map_err(|reason| format!("{reason}; {}", view.ask_a_manager()))
}

fn own(node: NodeId, role: Role, of: NodeId, view: &View) -> Result<(), String> {
    if role == Role::Manager || node == of {
        return Ok(());
    }
    let name = view.nodes.get(&of).map(|node| node.name.as_str());
    Err(format!(
        "a worker may do this only for itself, not for node {}; {}",
        name.unwrap_or("?"),
        view.ask_a_manager()
    ))
}

/// Checks membership, because a certificate stays valid after its node was removed.
fn member(node: NodeId, view: &View) -> Result<(), String> {
    if view.cluster.is_none() || view.nodes.contains_key(&node) {
        Ok(())
    } else {
        Err(format!("node {node} is not a member of the cluster"))
    }
}

#[cfg(test)]
mod tests {
    use weft_model::command::{EndpointSpec, ServiceChange, ServiceSpec};
    use weft_model::state::State;
    use weft_model::state::testing::*;
    use weft_model::{BackendState, ServiceSettings, ServiceSettingsChange};

    use super::*;

    /// Nodes 1 (manager) and 2 (worker), with endpoints 1 and 2.
    fn view() -> View {
        let mut state = State::new();
        let mut second = endpoint_spec(2, 1, "c2");
        second.node = node_id(2);
        let commands = [
            Command::Init(Box::new(init_cluster())),
            Command::AddNode(Box::new(node_spec(2, Role::Worker))),
            Command::CreateNetwork(Box::new(network_spec(1, "web"))),
            Command::CreateEndpoint(Box::new(endpoint_spec(1, 1, "c1"))),
            Command::CreateEndpoint(Box::new(second)),
        ];
        for (index, command) in (1..).zip(commands) {
            state.apply(index, &proposal(index, command)).0.unwrap();
        }
        state.view().clone()
    }

    fn asked_by(role: Role, wanted: &Command) -> Result<(), String> {
        let node = node_id(if role == Role::Manager { 1 } else { 2 });
        command(node, role, wanted, &view())
    }

    #[test]
    fn worker_only_reports_its_own_tasks() {
        let transfer = |node| WorkloadCommand::ReportTransfer {
            node: node_id(node),
            id: 1,
            phase: Default::default(),
            status: Default::default(),
        };
        for (command, is_allowed) in [
            (transfer(2), true),
            (transfer(1), false),
            (WorkloadCommand::Report(node_id(2), Vec::new()), true),
            (WorkloadCommand::Report(node_id(1), Vec::new()), false),
            (
                WorkloadCommand::SetEngine(node_id(1), Box::default()),
                false,
            ),
            (
                WorkloadCommand::Plan {
                    base: 0,
                    plans: Vec::new(),
                    volumes: Vec::new(),
                    transfers: Vec::new(),
                },
                false,
            ),
        ] {
            let asked = Command::Workload(Box::new(command));
            assert_eq!(
                super::command(node_id(2), Role::Worker, &asked, &View::default()).is_ok(),
                is_allowed,
                "{asked:?}"
            );
        }
    }

    #[test]
    fn worker_reports_only_its_endpoints() {
        let ready = |numbers: &[u32]| {
            let states = numbers
                .iter()
                .map(|n| (endpoint_id(*n), BackendState::Ready));
            Command::SetBackends(states.collect())
        };
        assert_eq!(asked_by(Role::Worker, &ready(&[2, 99])), Ok(()));
        assert!(asked_by(Role::Worker, &ready(&[2, 1])).is_err());
        assert_eq!(asked_by(Role::Manager, &ready(&[2, 1])), Ok(()));
        let weight = |number| Command::UpdateEndpoint {
            id: endpoint_id(number),
            change: Box::new(weft_model::command::EndpointChange {
                weight: Some(0),
                ..Default::default()
            }),
        };
        assert_eq!(asked_by(Role::Worker, &weight(2)), Ok(()));
        assert!(asked_by(Role::Worker, &weight(1)).is_err());
    }

    #[test]
    fn worker_cannot_disable_encryption() {
        let update = |encrypted| Command::UpdateNetwork {
            id: network_id(1),
            change: Box::new(settings_change(|change| change.encrypted = encrypted)),
        };
        let refused = asked_by(Role::Worker, &update(Some(false))).unwrap_err();
        assert!(refused.contains("run this on a manager"), "{refused}");
        assert_eq!(asked_by(Role::Manager, &update(Some(false))), Ok(()));
        for encrypted in [None, Some(true)] {
            assert_eq!(asked_by(Role::Worker, &update(encrypted)), Ok(()));
        }
    }

    #[test]
    fn worker_cannot_create_exec_checks() {
        let check = |probe| HealthCheck {
            probe,
            interval_ms: 1000,
            timeout_ms: 500,
            retries: 3,
        };
        let exec = check(Probe::Exec {
            command: vec!["true".to_owned()],
        });
        let tcp = check(Probe::Tcp { port: 80 });
        let create = |health| {
            Command::CreateService(Box::new(ServiceSpec {
                settings: ServiceSettings {
                    health: Some(health),
                    ..service_spec(1, &[1], "web").settings
                },
                ..service_spec(1, &[1], "web")
            }))
        };
        let update = |health| Command::UpdateService {
            id: service_id(1),
            change: Box::new(ServiceChange {
                settings: ServiceSettingsChange {
                    health: Some(Some(health)),
                    ..ServiceSettingsChange::default()
                },
                ..ServiceChange::default()
            }),
        };
        let with_endpoint = |health| {
            Command::CreateEndpoint(Box::new(EndpointSpec {
                new_service: Some(Box::new(ServiceSpec {
                    settings: ServiceSettings {
                        health: Some(health),
                        ..service_spec(1, &[1], "web").settings
                    },
                    ..service_spec(1, &[1], "web")
                })),
                node: node_id(2),
                ..endpoint_spec(1, 1, "c1")
            }))
        };
        for command in [
            create(exec.clone()),
            with_endpoint(exec.clone()),
            update(exec),
        ] {
            let refused = asked_by(Role::Worker, &command).unwrap_err();
            assert!(refused.contains("run this on a manager"), "{refused}");
            assert_eq!(asked_by(Role::Manager, &command), Ok(()));
        }
        for command in [create(tcp.clone()), with_endpoint(tcp.clone()), update(tcp)] {
            assert_eq!(asked_by(Role::Worker, &command), Ok(()));
        }
    }
}
