//! `weft policy check`: finds the path between two names, and compares it with the policies.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use weft_api::lookup;
use weft_api::types::{
    ApiError, ErrorCode, PolicyCheck, PolicyCheckRequest, TraceOutcome, TraceRequest,
};
use weft_enforcement::name_servers;
use weft_model::{NodeId, Role, View, has_address};
use weft_policy::check::{Checker, Client};
use weft_policy::survey::{NO_NETWORK, service_stand_ins};
use weft_policy::{Identity, Outcome, Port};

use super::origin::{Origin, source};
use super::plan::{Stop, TracePlan};
use super::resolve::Destination;
use super::resolved;
use crate::{Observer, Scope, containers};

/// Stands for a client whose address lies in no subnet of a policy.
const ANY_CLIENT: &str = "0.0.0.0";

impl Observer {
    /// Compares a connection with the policies.
    ///
    /// # Errors
    /// If the request is invalid, or names nothing.
    pub async fn check(&self, request: PolicyCheckRequest) -> Result<PolicyCheck, ApiError> {
        let mut scope = self.scope().await?;
        let path = path_of(&scope.view, &request);
        self.survey_path(&mut scope, &path).await;
        let concerned = concerned_nodes(&scope.view, &path).into_iter().flatten();
        let silent = concerned.filter(|node| scope.surveys.node(*node).is_none());
        let silent = Vec::from_iter(silent.map(|node| scope.name(node))).join(", ");
        // Nothing further is observed, so a worker may ask about all nodes.
        let manager = scope
            .view
            .nodes
            .values()
            .find(|row| row.role == Role::Manager);
        if let Some(manager) = manager.filter(|row| !scope.includes(row.id)) {
            scope.this = manager.id;
        }
        add_future_containers(&mut scope.view, scope.this);
        let mut check = check_path(&scope, path).await?;
        if check.policy.is_some() && !silent.is_empty() {
            check.reason +=
                &format!("; not confirmed by {silent}, whose rules and interfaces may differ");
        }
        Ok(check)
    }

    /// Adds the surveys of the nodes at the ends of a path.
    pub(super) async fn survey_path(&self, scope: &mut Scope, path: &TraceRequest) {
        let nodes = concerned_nodes(&scope.view, path)
            .unwrap_or_else(|| scope.view.nodes.keys().copied().collect());
        self.survey(scope, &nodes).await;
    }
}

async fn check_path(scope: &Scope, path: TraceRequest) -> Result<PolicyCheck, ApiError> {
    if let Some(check) = check_client(scope, &path) {
        return Ok(check);
    }
    // The source may take that way even if they share a weft network too.
    let path = through_bridge(scope, &path).unwrap_or(path);
    let planned = TracePlan::new(scope, &path, None);
    if let Err(Stop::External(name)) = &planned
        && containers::find(&scope.view, name).is_ok_and(|rows| rows[0].network == NO_NETWORK)
    {
        let message = format!(
            "{name} is on no network of {}; give a node and its port, as in NODE:PORT",
            path.source
        );
        return Err(ApiError::new(ErrorCode::Conflict, message));
    }
    match resolved(scope, &path, planned).await {
        Ok(plan) => Ok(plan.check(scope, &name_servers())),
        Err(stop) => stop.into_check(),
    }
}

/// Returns the request for the path of a check. An address stands for its container, or for a client outside.
fn path_of(view: &View, request: &PolicyCheckRequest) -> TraceRequest {
    let source = match request.source.as_str() {
        "outside" => ANY_CLIENT,
        other => other,
    };
    let address = source.parse::<IpAddr>().ok();
    let mut rows = view
        .endpoints
        .values()
        .filter(|row| containers::is_container(row));
    let owner = rows.find(|row| row.addresses().any(|own| Some(own) == address));
    TraceRequest {
        source: owner.map_or_else(|| source.to_owned(), |row| row.id.to_string()),
        destination: request.destination.clone(),
        ipv6: request.ipv6,
        dry_run: true,
        wait_ms: (address.is_some() && owner.is_none()).then_some(1),
    }
}

/// Returns the nodes at the ends of a path; `None` if an end may be a container without an endpoint on any node.
fn concerned_nodes(view: &View, path: &TraceRequest) -> Option<BTreeSet<NodeId>> {
    let Ok(to) = Destination::parse(&path.destination) else {
        return Some(BTreeSet::new());
    };
    let nodes_of = |name: &str| -> Option<BTreeSet<NodeId>> {
        if let Ok(address) = name.parse::<IpAddr>() {
            return Some(
                view.nodes
                    .values()
                    .filter(|row| has_address(row, address))
                    .map(|row| row.id)
                    .collect(),
            );
        }
        match containers::find(view, name) {
            Ok(rows) => Some(rows.iter().map(|row| row.node).collect()),
            Err(_) => Some([lookup::node(view, None, name).ok()?.id].into()),
        }
    };
    // For a source within the cluster, any other name is external or that of a neighbour.
    let of_destination =
        nodes_of(to.name).or_else(|| path.wait_ms.is_none().then(BTreeSet::new))?;
    Some(&nodes_of(&path.source)? | &of_destination)
}

/// Gives each service without a container one, with free addresses.
fn add_future_containers(view: &mut View, node: NodeId) {
    let running = BTreeSet::from_iter(view.endpoints.values().filter_map(|row| row.service));
    let mut used = BTreeSet::from_iter(view.endpoints.values().flat_map(|row| row.addresses()));
    let idle = view
        .services
        .values()
        .filter(|row| !running.contains(&row.id));
    for mut row in idle.flat_map(|service| service_stand_ins(service, node)) {
        // The row of a service does not say whether its tasks use Docker's bridge or the host's network.
        let Some(network) = view.networks.get(&row.network) else {
            continue;
        };
        for subnet in &network.subnets {
            match subnet.cidr.hosts().rfind(|address| used.insert(*address)) {
                Some(IpAddr::V4(address)) => row.ipv4 = Some(address),
                Some(IpAddr::V6(address)) => row.ipv6 = Some(address),
                None => {}
            }
        }
        view.endpoints.insert(row.id, Arc::new(row));
    }
}

/// Decides about a client outside and a container or service. Returns `None` for other paths.
fn check_client(scope: &Scope, path: &TraceRequest) -> Option<PolicyCheck> {
    let to = Destination::parse(&path.destination).ok()?;
    let client = Client::Address(path.source.parse().ok()?);
    let mut checker = Checker::new(&scope.view, &scope.surveys, [&path.source, to.name]);
    for row in containers::find(&scope.view, to.name).ok()? {
        checker.add_any_way(row, client, Port::new(to.protocol, to.port));
    }
    Some(checker.finish())
}

/// Returns the path to the destination's address on one of Docker's bridges, if the source is there too.
pub(super) fn through_bridge(scope: &Scope, path: &TraceRequest) -> Option<TraceRequest> {
    let (to, view) = (Destination::parse(&path.destination).ok()?, &scope.view);
    let (_, Origin::Inside(node, _), own) = source(scope, path).ok()? else {
        return None;
    };
    let own = scope.surveys.container(own.first()?)?;
    let is_meant = |id| {
        view.endpoints
            .get(id)
            .and_then(|row| Identity::new(view, row))
            .is_some_and(|it| it.may_be_called(to.name))
    };
    let others = scope
        .surveys
        .containers_on(node)
        .iter()
        .filter(|it| it.endpoints != own.endpoints);
    let mut links = others
        .filter(|it| it.endpoints.iter().any(is_meant))
        .flat_map(|it| &it.links);
    let link = links.find(|link| {
        link.bridge().is_some() && own.links.iter().any(|it| it.bridge() == link.bridge())
    })?;
    let address = link
        .addresses
        .iter()
        .map(|it| it.addr())
        .find(|it| it.is_ipv6() || !path.ipv6)?;
    Some(TraceRequest {
        destination: format!("{}/{}", SocketAddr::new(address, to.port), to.protocol),
        ..path.clone()
    })
}

impl Stop {
    /// Returns the result of a check without a path.
    fn into_check(self) -> Result<PolicyCheck, ApiError> {
        let verdict = self.into_result()?.verdict;
        let code = match verdict.outcome {
            TraceOutcome::NoCommonNetwork => {
                return Ok(PolicyCheck {
                    outcome: Outcome::Denied,
                    policy: None,
                    not_enforced: None,
                    reason: verdict.message,
                });
            }
            TraceOutcome::UnknownName => ErrorCode::NotFound,
            _ => ErrorCode::Conflict,
        };
        let remedy = verdict.remedy.unwrap_or_default();
        Err(ApiError::new(
            code,
            format!("{}; {remedy}", verdict.message),
        ))
    }
}
