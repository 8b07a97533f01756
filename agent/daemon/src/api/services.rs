//! Handles the local API's service requests and describes services for its responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use weft_api::types::{
    Advice, ApiError, Cause, ErrorCode, Port, PublishRequest, Service, ServiceAnswer,
    ServiceCreateRequest, ServiceUpdateRequest, ServicesQuery, Warning, host_wide,
};
use weft_api::{WaitFor, lookup};
use weft_model::command::{Command, Object, RefusalKind, ServiceSpec};
use weft_model::{
    BackendNumbers, NetworkId, NodeId, NumbersOf, PublishedPort, ServiceId, ServiceSettings, View,
};
use weft_node::host_ports::{self, HostPorts};
use weft_policy::labels::coverage;
use weft_raft::control::ProposeError;

use super::daemon::{Daemon, PROPOSE_TIMEOUT, service_of};
use super::service_spec::{change, check_policy, check_ports, networks};
use super::{idle_services, wait};

/// `PORT_REPORT_TIMEOUT` limits the wait for the other nodes to report obstacles to a new port;
/// `PORT_REPORT_TIME` is how long they take once they know of the port.
const PORT_REPORT_TIMEOUT: Duration = Duration::from_millis(500);
const PORT_REPORT_TIME: Duration = Duration::from_millis(100);

/// Pause before an update that conflicted with another one is computed again.
const CONFLICT_PAUSE: Duration = Duration::from_millis(20);

/// Returns all services, sorted by name.
pub(super) async fn list(daemon: &Daemon, query: ServicesQuery) -> Result<Vec<Service>, ApiError> {
    let this = daemon.this()?;
    let numbers = if query.statistics {
        Some(daemon.own_numbers(None).await)
    } else {
        None
    };
    let numbers_of = |member: &weft_model::Endpoint| match &numbers {
        Some(numbers) => known(numbers, member, this),
        None => Err("statistics were not requested".to_owned()),
    };
    let all = daemon.everything().await?;
    let mut tasks = daemon.task_reader.read(&daemon.control).unwrap_or_default();
    let mut services: Vec<Service> = all.with_view(|view| {
        let mut members: BTreeMap<ServiceId, Vec<&Arc<weft_model::Endpoint>>> = BTreeMap::new();
        for endpoint in view.endpoints.values() {
            if let Some(service) = endpoint.service {
                members.entry(service).or_default().push(endpoint);
            }
        }
        view.services
            .values()
            .map(|row| {
                let members = members.remove(&row.id).unwrap_or_default();
                Service {
                    workload: tasks.remove(&row.id).map(|(_, workload)| workload),
                    ..Service::from_row(row, members, view, numbers_of)
                }
            })
            .collect()
    });
    services.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(services)
}

/// Returns one service.
pub(super) async fn one(daemon: &Daemon, wanted: &str) -> Result<Service, ApiError> {
    daemon.this()?;
    let row = found(daemon, wanted)?;
    let own = daemon.own_numbers(Some(row.id));
    let (mut numbers, others) = tokio::join!(own, daemon.others_numbers(row.id));
    numbers.extend(others?);
    let mut tasks = daemon.task_reader.read(&daemon.control).unwrap_or_default();
    Ok(Service {
        workload: tasks.remove(&row.id).map(|(_, workload)| workload),
        ..describe(daemon, &row, &numbers).await?
    })
}

/// Creates a service.
pub(super) async fn create(
    daemon: Daemon,
    request: ServiceCreateRequest,
) -> Result<ServiceAnswer, ApiError> {
    daemon.this()?;
    check_ports(&daemon, &request.ports)?;
    idle_services::make_room(&daemon, Some(&request.name), &request.ports, None).await?;
    let settings = request.settings();
    let mut spec = ServiceSpec {
        id: ServiceId(daemon.random_id()?),
        name: request.name,
        networks: networks(&daemon, &request.networks)?,
        ports: request.ports.into_iter().map(PublishedPort::from).collect(),
        mode: request.mode,
        settings,
        labels: request.labels,
        ends_with_endpoints: false,
    };
    weft_model::check_preference(&spec.labels).map_err(ApiError::invalid)?;
    check_policy(&daemon, &spec.name, &spec.labels, &spec.ports)?;
    spec.labels.extend(coverage(&spec.labels));
    let before = PriorState::new(&daemon, &spec.ports).await;
    let created = daemon
        .propose(Command::CreateService(Box::new(spec)))
        .await?;
    answer(&daemon, created, &before).await
}

/// Builds the specification of a service that is created with its first endpoint, `endpoint`, `on` these networks
/// and those of the request.
pub(crate) fn with_endpoint(
    daemon: &Daemon,
    request: PublishRequest,
    endpoint: &str,
    mut on: Vec<NetworkId>,
) -> Result<ServiceSpec, ApiError> {
    check_ports(daemon, &request.ports)?;
    let name = request.name.unwrap_or_else(|| endpoint.to_owned());
    let is_taken = |view: &View| {
        view.services
            .values()
            .any(|row| row.name.eq_ignore_ascii_case(&name))
    };
    if daemon.control.with_view(is_taken) {
        let reason = format!("service `{name}` already exists");
        let remedy = format!(
            "add ports with 'weft service update {name} --publish-add ..', and join it without --publish"
        );
        let advice = Advice::new(Cause::NameTaken, reason, remedy);
        return Err(ApiError::advised(ErrorCode::Conflict, advice));
    }
    on.extend(networks(daemon, &request.networks)?);
    Ok(ServiceSpec {
        id: ServiceId(daemon.random_id()?),
        name,
        networks: on,
        ports: request.ports.into_iter().map(PublishedPort::from).collect(),
        mode: weft_model::EndpointMode::Vip,
        settings: ServiceSettings::default(),
        labels: weft_model::Labels::new(),
        ends_with_endpoints: true,
    })
}

/// Updates a service.
pub(super) async fn update(
    daemon: Daemon,
    wanted: String,
    request: ServiceUpdateRequest,
) -> Result<ServiceAnswer, ApiError> {
    daemon.this()?;
    check_ports(&daemon, &request.ports_add)?;
    let id = found(&daemon, &wanted)?.id;
    idle_services::make_room(&daemon, None, &request.ports_add, Some(id)).await?;
    let new = request.ports_add.iter().cloned().map(PublishedPort::from);
    let PriorState { host, .. } = PriorState::new(&daemon, &new.collect::<Vec<_>>()).await;
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    loop {
        let row = found(&daemon, &wanted)?;
        let update = Command::UpdateService {
            id: row.id,
            change: Box::new(change(&daemon, &row, request.clone())?),
        };
        match daemon.control.propose(update, PROPOSE_TIMEOUT).await {
            Ok(applied) => {
                let reached = daemon
                    .control
                    .wait_revision(applied.revision, PROPOSE_TIMEOUT);
                reached.await?;
                let shown = describe(&daemon, &row, &NumbersOf::new()).await?;
                let before = PriorState {
                    host,
                    ports: row.ports.clone(),
                    warnings: shown.warnings.into_iter().collect(),
                };
                return answer(&daemon, applied.object, &before).await;
            }
            // Another update came first; this node's view is about to show it.
            Err(ProposeError::Refused(refusal))
                if refusal.kind == RefusalKind::Outdated && Instant::now() < deadline =>
            {
                tokio::time::sleep(CONFLICT_PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Removes a service. Its endpoints remain, without a service.
pub(super) async fn remove(daemon: Daemon, wanted: String) -> Result<Service, ApiError> {
    daemon.this()?;
    let row = found(&daemon, &wanted)?;
    let was = describe(&daemon, &row, &NumbersOf::new()).await?;
    daemon
        .propose(Command::RemoveService { id: row.id })
        .await?;
    Ok(was)
}

fn found(daemon: &Daemon, wanted: &str) -> Result<Arc<weft_model::Service>, ApiError> {
    daemon
        .control
        .with_view(|view| lookup::service(view, wanted).cloned())
}

async fn describe(
    daemon: &Daemon,
    row: &weft_model::Service,
    numbers: &NumbersOf,
) -> Result<Service, ApiError> {
    let this = daemon.control.membership().map(|member| member.node);
    let all = daemon.everything().await?;
    Ok(all.with_view(|view| {
        let members = lookup::members(view, row.id);
        let numbers = |member: &weft_model::Endpoint| match this {
            Some(this) => known(numbers, member, this),
            None => Err("this node is no longer in a cluster".to_owned()),
        };
        Service::from_row(row, members, view, numbers)
    }))
}

/// Returns the statistics of an endpoint, or why there are none.
fn known(
    numbers: &NumbersOf,
    member: &weft_model::Endpoint,
    this: NodeId,
) -> Result<BackendNumbers, String> {
    let found = numbers.get(&member.id).cloned();
    found.unwrap_or_else(|| {
        Err(match member.node == this {
            true => "its connections are not counted yet".to_owned(),
            false => "another node has the counters; inspect the service".to_owned(),
        })
    })
}

/// State before a change, so that only new warnings are returned.
pub(super) struct PriorState {
    host: HostPorts,
    ports: Vec<PublishedPort>,
    warnings: BTreeSet<Warning>,
}

impl PriorState {
    /// State before a new service publishes `ports`. First reports this host's listeners to the cluster,
    /// because the managers check ports against them.
    pub(super) async fn new(daemon: &Daemon, ports: &[PublishedPort]) -> Self {
        if !ports.is_empty() {
            host_ports::report(&daemon.control).await;
        }
        // It only serves warnings. Each node protects its own programs.
        let host = tokio::task::spawn_blocking(|| HostPorts::read().unwrap_or_default()).await;
        Self {
            host: host.unwrap_or_default(),
            ports: Vec::new(),
            warnings: BTreeSet::new(),
        }
    }
}

/// Returns the created or changed service, with warnings about its new ports.
async fn answer(
    daemon: &Daemon,
    object: Object,
    before: &PriorState,
) -> Result<ServiceAnswer, ApiError> {
    let row = service_of(object)?;
    let warnings = new_warnings(daemon, &row, before).await?;
    Ok(ServiceAnswer {
        service: describe(daemon, &row, &NumbersOf::new()).await?,
        warnings,
    })
}

/// Returns the warnings of all nodes about the ports that a change added.
pub(super) async fn new_warnings(
    daemon: &Daemon,
    row: &weft_model::Service,
    before: &PriorState,
) -> Result<Vec<Warning>, ApiError> {
    let new = PublishedPort::added(&before.ports, &row.ports);
    let mut new: Vec<Port> = new.map(Port::from).collect();
    if new.is_empty() {
        return Ok(Vec::new());
    }
    wait_for_port_reports(daemon, row.revision).await;
    let this = daemon.this()?;
    let (name, own) = daemon.control.with_view(|view| {
        new.retain(|port| !view.is_floating(port.ip));
        let node = view.nodes.get(&this);
        let own = Vec::from_iter(node.into_iter().flat_map(|node| host_wide(node)));
        (node.map(|node| node.name.clone()), own)
    });
    // An existing listener keeps the port unless the port is forced.
    let here = before.host.warnings(&new, |port| !port.force);
    let here = here
        .iter()
        .map(|advice| Warning::advised(name.clone(), advice));
    let here = here.chain(own);
    let told = describe(daemon, row, &NumbersOf::new()).await?.warnings;
    let told = told.into_iter().filter(|warning| warning.node != name);
    let told = told.filter(|warning| !before.warnings.contains(warning));
    Ok(here.chain(told).collect())
}

/// Waits briefly until the other nodes have applied a change and can report obstacles to its ports. Later
/// reports appear in the service's warnings.
async fn wait_for_port_reports(daemon: &Daemon, revision: u64) {
    let others = daemon.control.with_view(|view| view.nodes.len() > 1);
    if !others {
        return;
    }
    let taken_in = wait::wait(daemon, WaitFor::Revision(revision), PORT_REPORT_TIMEOUT);
    let looked = async {
        let _ = taken_in.await;
        tokio::time::sleep(PORT_REPORT_TIME).await;
    };
    let _ = tokio::time::timeout(PORT_REPORT_TIMEOUT, looked).await;
}
