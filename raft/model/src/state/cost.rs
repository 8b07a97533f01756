//! Approximate memory use of rows in bytes, for the limits on history and state. Never less than the
//! encoded size of a row.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::Ipv4Net;

use crate::command::{Object, Outcome};
use crate::limits;
use crate::rows::{
    Change, Cluster, Endpoint, EndpointKind, KeptGroup, KeptSetting, Labels, Listener, Network,
    Node, NodeId, Notice, Policy, Probe, PublishedPort, Revision, Service, ServiceId, Subnet,
};

// Overhead of a row: map entry, reference counts and the allocator's rounding.
const ROW: usize = 128;
// Managers of all versions must compute the same cost, so fields added in protocols 9 and 15 count only if used.
const NODE: usize = size_of::<Node>()
    - size_of::<(
        Vec<Listener>,
        Revision,
        Vec<Ipv4Net>,
        BTreeMap<IpAddr, String>,
        Option<String>,
    )>();
// Variants added later must not change the cost of an endpoint either.
const _: () = assert!(size_of::<EndpointKind>() == size_of::<(Vec<String>, bool)>());
const PORT: usize = size_of::<PublishedPort>() - align_of::<PublishedPort>();

/// Returns the cost of one change.
pub fn of_change(change: &Change) -> usize {
    size_of::<Change>()
        + match change {
            Change::Cluster(cluster) => of_cluster(cluster),
            Change::Node(node) => of_node(node),
            Change::Network(network) => of_network(network),
            Change::Endpoint(endpoint) => of_endpoint(endpoint),
            Change::Service(service) => of_service(service),
            Change::Policy(policy) => of_policy(policy),
            Change::FloatingIp(row) => {
                ROW + row.nodes.len() * size_of::<NodeId>() + of_labels(&row.node_labels)
            }
            Change::NodeGone(_)
            | Change::NetworkGone(_)
            | Change::EndpointGone(_)
            | Change::ServiceGone(_)
            | Change::PolicyGone(_)
            | Change::FloatingIpGone(_) => 0,
        }
}

/// Returns the cost of one remembered outcome.
pub(super) fn of_outcome(outcome: &Outcome) -> usize {
    ROW + match outcome {
        Ok(applied) => match &applied.object {
            Object::None => 0,
            Object::Node(node) => of_node(node),
            Object::Network(network) => of_network(network),
            Object::Endpoint(endpoint) => of_endpoint(endpoint),
            Object::Service(service) => of_service(service),
        },
        Err(refusal) => refusal.message.len(),
    }
}

pub(super) fn of_node(node: &Node) -> usize {
    ROW + NODE
        + node.name.len()
        + node.version.len()
        + node.dns_name.as_ref().map_or(0, String::len)
        + size_of_val(node.host_routes.as_slice())
        + size_of_val(node.addresses.as_slice())
        + size_of_val(node.surroundings.as_slice())
        + node.interfaces.len() * size_of::<(IpAddr, String, [u8; limits::IFNAME_BYTES])>()
        + node
            .notices
            .iter()
            .flat_map(Notice::texts)
            .map(|text| size_of::<(Option<ServiceId>, String)>() + text.len())
            .sum::<usize>()
        + { node.listeners.iter() }
            .map(|listener| size_of::<Listener>() + listener.program.len())
            .sum::<usize>()
        + node.paths.len() * size_of::<(NodeId, u32)>()
        + node.swarm.bytes()
        + node.links.bytes()
        + node.task_ports.len() * size_of::<((crate::Protocol, u16), crate::TaskPort)>()
        + of_labels(&node.labels)
}

pub(super) fn of_network(network: &Network) -> usize {
    ROW + size_of::<Network>()
        + network.name.len()
        + network.subnets.len() * size_of::<Subnet>()
        + size_of_val(network.routes.as_slice())
        + (network.aux_addresses.keys())
            .map(|name| size_of::<String>() + size_of::<IpAddr>() + name.len())
            .sum::<usize>()
        + of_labels(&network.labels)
}

pub(super) fn of_endpoint(endpoint: &Endpoint) -> usize {
    let command = match &endpoint.kind {
        EndpointKind::Attached | EndpointKind::Host => 0,
        EndpointKind::Run { command, .. } => of_texts(command),
        EndpointKind::Docker { endpoint } => endpoint.len(),
    };
    ROW + size_of::<Endpoint>()
        + endpoint.name.len()
        + endpoint.ifname.len()
        + endpoint.attachment.path.len()
        + endpoint.attachment.boot_id.len()
        + of_texts(&endpoint.aliases)
        + of_labels(&endpoint.labels)
        + command
}

pub(super) fn of_service(service: &Service) -> usize {
    let probe = match service.settings.health.as_ref().map(|health| &health.probe) {
        None | Some(Probe::Tcp { .. }) => 0,
        Some(Probe::Http { path, .. }) => path.len(),
        Some(Probe::Exec { command }) => of_texts(command),
    };
    ROW + size_of::<Service>()
        + service.name.len()
        + size_of_val(service.networks.as_slice())
        + service.ports.iter().map(of_port).sum::<usize>()
        + of_labels(&service.labels)
        + probe
}

pub(super) fn of_policy(policy: &Policy) -> usize {
    let lists = policy.rules.lists().map(|(_, list)| of_texts(list));
    ROW + size_of::<Policy>() + policy.name.len() + lists.iter().sum::<usize>()
}

fn of_port(port: &PublishedPort) -> usize {
    PORT + size_of_val(port.allow_from.as_slice())
}

fn of_cluster(cluster: &Cluster) -> usize {
    let kept: usize = cluster.kept.iter().map(|group| of_kept(group)).sum();
    ROW + size_of::<Cluster>()
        + size_of_val(cluster.pools.as_slice())
        + cluster.ca_cert.len()
        + kept
}

pub(super) fn of_kept(group: &KeptGroup) -> usize {
    let values = group.settings.iter().map(|setting| match setting {
        KeptSetting::ClosedTaskPorts(_, ports) => ports.len() * size_of::<(crate::Protocol, u16)>(),
        KeptSetting::Ports(_, ports) => ports.iter().map(of_port).sum(),
        KeptSetting::Labels(_, _, labels) => of_labels(labels),
        KeptSetting::Policy(name, row) => name.len() + row.as_deref().map_or(0, of_policy),
        KeptSetting::FloatingIp(_, Some(row)) => of_change(&Change::FloatingIp(row.clone())),
        KeptSetting::Encryption { .. }
        | KeptSetting::Network(..)
        | KeptSetting::FloatingIp(_, None)
        | KeptSetting::RemovedNode(_) => 0,
    });
    ROW * (1 + group.settings.len())
        + group.nodes.len() * size_of::<NodeId>()
        + values.sum::<usize>()
}

fn of_texts(texts: &[String]) -> usize {
    texts
        .iter()
        .map(|text| size_of::<String>() + text.len())
        .sum()
}

fn of_labels(labels: &Labels) -> usize {
    labels
        .iter()
        .map(|(key, value)| 2 * size_of::<String>() + key.len() + value.len())
        .sum()
}
