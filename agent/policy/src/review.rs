//! Describes policies. Finds their mistakes, and the cases that weft cannot enforce.

use std::collections::BTreeSet;

use weft_api::types::{self, Advice, ApiError, Cause, ErrorCode, Warning};
use weft_model::name::{NAME_FORM, is_name};
use weft_model::protocol::POLICIES;
use weft_model::{
    Change, EndpointIndex, HostPort, Id, Labels, NodeId, PublishedPort, SourceMode, View,
};

use crate::gateway::{GuardedContainer, containers};
use crate::identity::Match;
use crate::labels::{DIGEST_LABELS, ports_of_docker};
use crate::syntax::Term;
use crate::{Direction, Identity, Outcome, Party, Peer, Policy, PolicySet, Port, Selector};

/// Endpoints that the description of a policy names.
const ENDPOINTS_MAX: usize = 1000;

/// The description of a policy.
#[derive(Debug)]
pub struct Review {
    /// With the warnings that follow from the cluster's state.
    pub policy: types::Policy,
    /// The nodes of the endpoints that it selects, before or after the change.
    pub nodes: BTreeSet<NodeId>,
}

/// Describes all policies, without their endpoints and warnings.
pub fn list(view: &View) -> Vec<types::Policy> {
    let all = Vec::from_iter(identities(view));
    let count = |policy: &Policy| all.iter().filter(|it| policy.restricts(it)).count();
    PolicySet::of(view)
        .all()
        .iter()
        .map(|policy| summary(policy, count(policy)))
        .collect()
}

/// Describes a policy after an optional change. A removed one keeps its last lists.
pub fn review(mut view: View, id: Id, change: Option<Change>) -> Option<Review> {
    let find = |set: &PolicySet| set.all().iter().find(|it| it.id == id).cloned();
    let old = find(&PolicySet::of(&view));
    view.apply(view.revision + 1, change.as_slice());
    let policies = PolicySet::of(&view);
    let new = find(&policies);
    let shown = new.as_ref().or(old.as_ref())?;
    let is_affected = |it: &Identity| old.iter().chain(&new).any(|policy| policy.restricts(it));
    let affected = Vec::from_iter(identities(&view).filter(is_affected));
    let selected = affected.iter().filter(|it| shown.restricts(it));
    let names = selected.map(|it| format!("{}.{}", it.endpoint.display_name(), it.network.name));
    let mut names = Vec::from_iter(names);
    names.sort();
    let unmatched = new.iter().flat_map(|policy| unmatched(&view, policy));
    let unmatched = unmatched.map(|text| format!("{text} matches no container at present"));
    let warnings = unmatched.chain(closed_ports(&view, &policies, &affected));
    let warning = |text| Warning {
        cause: Cause::Policy,
        ..Warning::new(None, text)
    };
    Some(Review {
        nodes: affected.iter().map(|it| it.endpoint.node).collect(),
        policy: types::Policy {
            warnings: warnings.map(warning).collect(),
            endpoints: names.iter().take(ENDPOINTS_MAX).cloned().collect(),
            ..summary(shown, names.len())
        },
    })
}

fn summary(policy: &Policy, selected: usize) -> types::Policy {
    types::Policy {
        id: policy.id.to_string(),
        name: policy.name.clone(),
        service: policy.owner.as_ref().map(|it| it.name.clone()),
        rules: policy.rules.clone(),
        selected: selected as u64,
        revision: policy.revision,
        ..types::Policy::default()
    }
}

/// Checks a new or changed policy.
///
/// # Errors
/// If it is invalid, or cannot be enforced.
pub fn admit(view: &View, row: &weft_model::Policy) -> Result<(), ApiError> {
    if !is_name(&row.name) {
        let name = row.name.escape_debug();
        return Err(ApiError::invalid(format!(
            "policy name `{name}` is invalid; use {NAME_FORM}"
        )));
    }
    let mut others = view.policies.values().filter(|it| it.id != row.id);
    if let Some(other) = others.find(|it| it.name.eq_ignore_ascii_case(&row.name)) {
        let reason = format!("policy {} already exists", other.name);
        let remedy = format!("change it with 'weft policy update {}'", other.name);
        let advice = Advice::new(Cause::NameTaken, reason, remedy);
        return Err(ApiError::advised(ErrorCode::Conflict, advice));
    }
    Policy::check(&row.rules, "--").map_err(ApiError::invalid)?;
    let policy = Policy::of_row(row);
    let services = identities(view)
        .filter(|it| policy.restricts(it))
        .filter_map(|it| it.service);
    let services = Vec::from_iter(services);
    let refusal = refusal(view, &policy, services.iter().flat_map(|it| &it.ports));
    refusal.map_or(Ok(()), |advice| {
        Err(ApiError::advised(ErrorCode::Invalid, advice))
    })
}

/// Checks the labels of a new or changed service, and returns their policy.
///
/// # Errors
/// If they are invalid, or cannot be enforced.
pub fn admit_labels(
    view: &View,
    service: &str,
    labels: &Labels,
    ports: &[PublishedPort],
) -> Result<Option<Policy>, String> {
    let Some(policy) = Policy::of_labels(service, &Policy::checked_labels(labels)?) else {
        return Ok(None);
    };
    match refusal(view, &policy, ports.iter()) {
        Some(advice) => Err(advice.to_string()),
        None => Ok(Some(policy)),
    }
}

fn identities(view: &View) -> impl Iterator<Item = Identity> {
    view.endpoints
        .values()
        .filter_map(|row| Identity::of(view, row))
}

fn selectors(policy: &Policy) -> impl Iterator<Item = &Selector> {
    let peers = policy.parsed.entries().filter_map(|entry| entry.selector());
    policy.parsed.selectors.iter().chain(peers)
}

/// Returns why a policy cannot be enforced by these nodes, on these networks, or for these published ports.
fn refusal<'a>(
    view: &View,
    policy: &Policy,
    mut ports: impl Iterator<Item = &'a PublishedPort>,
) -> Option<Advice> {
    if !view.is_at(POLICIES) {
        let remedy = "upgrade them first; 'weft node ls' shows their versions";
        return Some(Advice::new(
            Cause::Policy,
            "policies need weft 0.4.0 on all nodes",
            remedy,
        ));
    }
    let mut terms = selectors(policy).flat_map(|selector| &selector.terms);
    let shared = terms.find_map(|term| {
        let mut networks = view.networks.values().filter(|row| row.driver.is_shared());
        networks
            .find(|row| matches!(term, Term::Network(name) if name.eq_ignore_ascii_case(&row.name)))
    });
    let shared = shared.map(|row| unfiltered(row));
    shared.or_else(|| ports.find_map(|port| hidden_clients(view, policy, port)))
}

fn unfiltered(network: &weft_model::Network) -> Advice {
    let reason = format!(
        "network {} has driver {}, whose traffic weft cannot filter",
        network.name, network.driver
    );
    Advice::new(
        Cause::Policy,
        reason,
        "use an overlay network, or a firewall on that segment",
    )
}

/// Describes a subnet of a `from` list that a published port cannot compare with its clients.
fn hidden_clients(view: &View, policy: &Policy, port: &PublishedPort) -> Option<Advice> {
    let lists = [
        policy.allowed(Direction::From),
        policy.denied(Direction::From),
    ];
    let target = Port::new(port.protocol, port.target);
    let entries = lists
        .into_iter()
        .flatten()
        .filter(|entry| entry.covers(target));
    let mut subnets = entries
        .flat_map(|entry| entry.subnets())
        .filter(|it| it.prefix_len() > 0);
    let own = || view.networks.values().flat_map(|network| &network.subnets);
    let subnet = subnets.find(|subnet| !own().any(|own| own.cidr.contains(*subnet)))?;
    let reason = format!(
        "published port {} has source={}, which hides whether a client is in {subnet}",
        port.published, port.source
    );
    let remedy = "use source=preserve, or use outside here and allow-from= of --publish";
    (port.source != SourceMode::Preserve).then(|| Advice::new(Cause::Policy, reason, remedy))
}

/// Returns the gaps of a policy for an endpoint that it applies to.
pub fn gaps(view: &View, policy: &Policy, identity: &Identity) -> Vec<Advice> {
    let advice = |reason: &str, remedy: &str| Advice::new(Cause::Policy, reason, remedy);
    let mut gaps = Vec::new();
    gaps.extend(
        identity
            .network
            .driver
            .is_shared()
            .then(|| unfiltered(&identity.network)),
    );
    let ports = identity.service.iter().flat_map(|service| &service.ports);
    gaps.extend(ports.filter_map(|port| hidden_clients(view, policy, port)));
    if let Some(error) = &policy.error {
        let reason = format!("the policy is invalid and permits nothing ({error})");
        gaps.push(advice(&reason, "correct or remove it"));
    }
    if policy.selects(identity) == Match::Maybe && !identity.endpoint.attachment.is_reserved() {
        if identity.is_undescribed() {
            let reason = "Docker has not reported the container's labels, so the policy closes it";
            gaps.push(advice(reason, "see 'journalctl -u docker'"));
        } else if identity.lacks_labels() {
            let reason = format!(
                "the container has more than {DIGEST_LABELS} labels, so the policy closes it"
            );
            gaps.push(advice(&reason, "remove labels, or select by service="));
        }
    }
    gaps
}

/// Returns the selectors of a policy that match no container.
fn unmatched<'a>(view: &View, policy: &'a Policy) -> BTreeSet<&'a str> {
    let all = Vec::from_iter(identities(view));
    let idle =
        selectors(policy).filter(|selector| all.iter().all(|it| selector.matches(it) == Match::No));
    idle.map(|selector| selector.text.as_str()).collect()
}

/// Describes the published ports of these endpoints' containers that admit no client.
fn closed_ports(view: &View, policies: &PolicySet, endpoints: &[Identity]) -> BTreeSet<String> {
    let index = EndpointIndex::of(view);
    let nodes: BTreeSet<_> = endpoints.iter().map(|it| it.endpoint.node).collect();
    let ids: BTreeSet<_> = endpoints.iter().map(|it| it.endpoint.id).collect();
    let rows = nodes.into_iter().flat_map(|node| index.endpoints_on(node));
    let groups = containers(view, rows.map(AsRef::as_ref)).into_iter();
    let groups = groups.filter(|group| group.iter().any(|it| ids.contains(&it.endpoint.id)));
    let mut closed = BTreeSet::new();
    for container in groups.filter_map(|group| GuardedContainer::new(policies, group, &[])) {
        let name = container.end().peer.party.shown(None, false).name;
        let ports = container.identities.iter().flat_map(published_ports);
        let ports = ports.filter(|port| is_closed(&container.guard, *port));
        closed.extend(ports.map(|port| closed_port(&name, port)));
    }
    closed
}

/// Describes the published ports of a new service that its own policy closes.
pub fn ports_closed_by(
    policy: Policy,
    service: &str,
    ports: impl Iterator<Item = Port>,
) -> Vec<String> {
    let guard = crate::Guard {
        policies: vec![(policy.into(), Match::Yes)],
        ..Default::default()
    };
    let closed = BTreeSet::from_iter(ports.filter(|port| is_closed(&guard, *port)));
    closed
        .into_iter()
        .map(|port| closed_port(service, port))
        .collect()
}

fn closed_port(name: &str, port: Port) -> String {
    format!(
        "port {port} of {name} is published, but no client is allowed; add outside,port={port} to allow-from"
    )
}

/// Returns the container's ports that receive the clients of published ports.
fn published_ports(identity: &Identity) -> impl Iterator<Item = Port> {
    let of_service = identity
        .service
        .iter()
        .flat_map(|service| service.ports.clone());
    let ports = of_service.chain(identity.endpoint.host_ports().flat_map(HostPort::each));
    let ports = ports.map(|port| (port.protocol, port.target));
    ports
        .chain(ports_of_docker(&identity.endpoint.labels))
        .map(|(protocol, number)| Port::new(protocol, number))
}

fn is_closed(guard: &crate::Guard, port: Port) -> bool {
    let entries = guard
        .policies()
        .flat_map(|policy| policy.allowed(Direction::From));
    let listed = entries
        .flat_map(|entry| entry.subnets())
        .map(|it| Some(it.network()));
    let lists = guard.lists(Direction::From);
    listed.chain([None]).all(|address| {
        let party = &Party::Outside;
        let rules = lists.towards(Peer { party, address });
        rules.decide(port).outcome == Outcome::Denied
    })
}
