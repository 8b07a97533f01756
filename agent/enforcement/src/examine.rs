//! Finds the gaps of policies on this node, and the open connections that they would end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Result;
use weft_api::types::{Advice, Cause};
use weft_model::{EndpointIndex, Id, NodeId, View};
use weft_policy::gateway::{GatewayPolicy, GuardedContainer, Passage};
use weft_policy::sandbox::SandboxPolicy;
use weft_policy::{Outcome, Party, PolicySet, review};

use crate::container::{self, Connection};
use crate::docker::{DockerGateway, OtherInterfaces};
use crate::name_servers;

/// Containers that a warning names.
const NAMES_MAX: usize = 3;

/// A container for which a policy is not enforced completely.
#[derive(Clone, Debug)]
pub(crate) struct Gap {
    container: String,
    policies: Vec<(Id, String)>,
    advice: Advice,
}

/// Returns the gaps that follow from the cluster's state.
pub(crate) fn known_gaps(view: &View, policy: &GatewayPolicy) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for container in policy.restricted() {
        for policy in container.guard.policies() {
            let selected = container
                .identities
                .iter()
                .filter(|it| policy.restricts(it));
            gaps.extend(
                selected
                    .flat_map(|it| review::gaps(view, policy, it))
                    .map(|advice| Gap {
                        container: container.name(),
                        policies: vec![(policy.id, policy.name.clone())],
                        advice,
                    }),
            );
        }
    }
    gaps
}

pub(crate) fn foreign_gap(
    container: &GuardedContainer,
    interfaces: &OtherInterfaces,
) -> Option<Gap> {
    let reason = format!(
        "interface {} belongs to no weft network, so its traffic is not filtered",
        interfaces.foreign.first()?
    );
    Some(Gap {
        container: container.name(),
        policies: container
            .guard
            .policies()
            .map(|it| (it.id, it.name.clone()))
            .collect(),
        advice: Advice::new(
            Cause::Policy,
            reason,
            "connect the container only to weft's networks",
        ),
    })
}

/// Returns one warning for each reason.
pub(crate) fn summarise(gaps: impl Iterator<Item = Gap>) -> Vec<Advice> {
    let mut groups = BTreeMap::<Advice, [BTreeSet<String>; 2]>::new();
    for gap in gaps {
        let [policies, containers] = groups.entry(gap.advice).or_default();
        policies.extend(gap.policies.into_iter().map(|(_, name)| name));
        containers.insert(gap.container);
    }
    let list = |names: BTreeSet<String>| {
        let more = names.len().saturating_sub(NAMES_MAX);
        let more = if more > 0 {
            format!(" and {more} more")
        } else {
            String::new()
        };
        Vec::from_iter(names.into_iter().take(NAMES_MAX)).join(", ") + &more
    };
    let warning = |(advice, names): (Advice, [BTreeSet<String>; 2])| {
        let [policies, containers] = names.map(list);
        let reason = format!("policy {policies} for {containers}: {}", advice.reason);
        Advice { reason, ..advice }
    };
    groups.into_iter().map(warning).collect()
}

fn local_policy(view: &View, policies: &PolicySet, node: NodeId) -> GatewayPolicy {
    let rows = view.endpoints.values().filter(|row| row.node == node);
    GatewayPolicy::new(
        view,
        policies,
        (node, rows.map(AsRef::as_ref)),
        &name_servers(),
    )
}

/// Returns the gaps of one policy of a view on this node. Blocks.
///
/// # Errors
/// If a container cannot be read.
pub fn gaps_of(view: &View, node: NodeId, id: Id) -> Result<Vec<Advice>> {
    let (policy, gateway) = (
        local_policy(view, &PolicySet::of(view), node),
        DockerGateway::read()?,
    );
    let mut gaps = known_gaps(view, &policy);
    for container in policy
        .restricted()
        .filter(|it| it.guard.policies().any(|it| it.id == id))
    {
        gaps.extend(
            gateway
                .examine(container)?
                .and_then(|it| foreign_gap(container, &it)),
        );
    }
    gaps.retain_mut(|gap| {
        gap.policies.retain(|(own, _)| *own == id);
        !gap.policies.is_empty()
    });
    Ok(summarise(gaps.into_iter()))
}

/// Describes the open TCP connections of this node's containers that the policies of a view forbid. Blocks.
///
/// # Errors
/// If a container cannot be read.
pub fn closed_connections(view: &View, node: NodeId) -> Result<BTreeSet<String>> {
    let (policies, index) = (PolicySet::of(view), EndpointIndex::of(view));
    let (policy, gateway) = (local_policy(view, &policies, node), DockerGateway::read()?);
    let networks = index
        .networks_of(node)
        .filter_map(|id| view.networks.get(&id));
    let sandboxes =
        networks.filter_map(|row| SandboxPolicy::new((view, &index), &policies, row, node));
    let sandboxes: BTreeMap<_, _> = sandboxes.map(|it| (it.network.id, it)).collect();
    let mut closed = BTreeSet::new();
    for container in policy.restricted() {
        let rows = || container.identities.iter().map(|it| &it.endpoint);
        let Some(netns) = rows().find_map(|row| container::open(row)) else {
            continue;
        };
        let foreign = gateway
            .examine(container)?
            .unwrap_or_default()
            .foreign_addresses;
        for connection in container::connections(&netns)?
            .iter()
            .filter(|it| it.is_open())
        {
            let own = connection.local().ip();
            closed.extend(
                match rows().find(|row| row.addresses().any(|it| it == own)) {
                    Some(row) => sandboxes
                        .get(&row.network)
                        .and_then(|it| in_sandbox(it, connection)),
                    None if foreign.contains(&own) => None,
                    None => at_gateway(&policy, container, connection),
                },
            );
        }
    }
    Ok(closed)
}

fn in_sandbox(policy: &SandboxPolicy, connection: &Connection) -> Option<String> {
    let [client, server] = [connection.client.ip(), connection.server.ip()];
    let verdict = policy.verdict(client, server, connection.port());
    let names = [client, server].map(|it| policy.end(it).peer.party.shown(Some(it), true).name);
    (verdict.outcome == Outcome::Denied && client != server).then(|| describe(names, connection))
}

fn at_gateway(
    policy: &GatewayPolicy,
    container: &Arc<GuardedContainer>,
    connection: &Connection,
) -> Option<String> {
    let (passage, other) = if connection.is_inbound {
        (Passage::Published, connection.client.ip())
    } else {
        (Passage::Egress, connection.server.ip())
    };
    let peer = policy.peer(passage, other);
    let verdict = container.verdict(passage.direction(), peer, connection.port());
    let mut names = [
        container.name(),
        Party::shown(peer.party, Some(other), true).name,
    ];
    if connection.is_inbound {
        names.reverse();
    }
    (verdict.outcome == Outcome::Denied).then(|| describe(names, connection))
}

fn describe([client, server]: [String; 2], connection: &Connection) -> String {
    format!("{client} to {server}, port {}", connection.port())
}
