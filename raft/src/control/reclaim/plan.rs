//! Plans the commands that bring a node's endpoints from a lost history into the current one.
//!
//! They are ordinary commands with explicit addresses, so a worker gains no permission by them. The exceptions
//! are [`encryption`] and further subnets, which the leader accepts while it waits for the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_model::command::{
    Command, EndpointChange, EndpointSpec, KeptClaim, NetworkChange, NetworkSpec, NodeChange,
    ServiceChange, ServiceSpec, SubnetSpec,
};
use weft_model::protocol::Feature;
use weft_model::state::overlap;
use weft_model::{
    Endpoint, EndpointKind, Id, IpFamily, Network, NetworkId, NetworkSettingsChange, NodeId,
    Service, ServiceId, ServiceSettings, Subnet, View,
};

use super::differences;

/// One command of a registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    /// The row that it concerns.
    pub(super) row: Id,
    pub(super) command: Command,
    /// The command without the part that may be refused although the container could continue.
    pub(super) fallback: Option<Command>,
}

/// Stages of claims. The claims of one stage are independent of each other.
pub(super) type ClaimPlan = Vec<Vec<Claim>>;

impl Claim {
    fn new(row: Id, command: Command) -> Self {
        Self {
            row,
            command,
            fallback: None,
        }
    }

    /// Creates a claim for `full` that falls back to `reduced`, if they differ.
    fn reducible<S: PartialEq>(
        row: Id,
        full: S,
        reduced: S,
        command: impl Fn(Box<S>) -> Command,
    ) -> Self {
        Self {
            row,
            fallback: (reduced != full).then(|| command(Box::new(reduced))),
            command: command(Box::new(full)),
        }
    }
}

/// Like [`registration`], and first removes the node's endpoints that were detached in the lost history. It ends
/// with the settings that the node keeps.
pub(super) fn replacement(lost: &View, now: &View, node: NodeId) -> ClaimPlan {
    let own = now.endpoints.values().filter(|row| row.node == node);
    let detached = own.filter(|row| {
        // A host's endpoint ends with the last other one.
        row.kind != EndpointKind::Host
            && row.revision <= lost.revision
            && !lost.endpoints.contains_key(&row.id)
    });
    let removals = detached.map(|row| Claim::new(row.id.0, Command::RemoveEndpoint { id: row.id }));
    let mut plan = registration(lost, now, node);
    let first = removals.chain(upgrade(lost, now, node));
    plan.insert(0, first.chain(encrypted_networks(lost, now)).collect());
    plan.extend(kept_settings(lost, now, node));
    plan
}

/// Returns one stage for each group of settings, because the order of the groups tells which one is more recent.
fn kept_settings(lost: &View, now: &View, node: NodeId) -> ClaimPlan {
    if !lost.has(Feature::KeptSettings) && !now.has(Feature::KeptSettings) {
        return Vec::new();
    }
    let stages = differences::groups(lost, now, node).into_iter().map(|own| {
        let claim = KeptClaim {
            node,
            own,
            shared: Vec::new(),
        };
        vec![Claim::new(node.0, Command::KeepSettings(Box::new(claim)))]
    });
    stages.collect()
}

/// The change that encrypts a network again.
pub(in crate::control) fn encryption() -> NetworkChange {
    NetworkChange {
        settings: NetworkSettingsChange {
            encrypted: Some(true),
            ..NetworkSettingsChange::default()
        },
        ..NetworkChange::default()
    }
}

/// Encrypts the networks that only the lost history had encrypted, since their containers rely on that.
///
/// Unlike a kept setting, this also works in a cluster that still has nodes of 0.5.0.
fn encrypted_networks<'a>(lost: &'a View, now: &'a View) -> impl Iterator<Item = Claim> + 'a {
    let reverted = now.networks.values().filter(|row| {
        let later = lost.networks.get(&row.id);
        !row.settings.encrypted
            && later.is_some_and(|later| later.settings.encrypted && row.revision < later.revision)
    });
    reverted.map(|row| {
        let (id, change) = (row.id, Box::new(encryption()));
        Claim::new(id.0, Command::UpdateNetwork { id, change })
    })
}

/// Repeats the node's upgrade, because its rows may need the later protocol.
pub(super) fn upgrade(lost: &View, now: &View, id: NodeId) -> Option<Claim> {
    let (lost, now) = (lost.nodes.get(&id)?, now.nodes.get(&id)?);
    let change = Box::new(NodeChange {
        protocol: Some(lost.protocol),
        ..NodeChange::default()
    });
    (lost.protocol > now.protocol).then(|| Claim::new(id.0, Command::UpdateNode { id, change }))
}

/// Whether a view has the endpoint of the same host and network as `host`.
pub(super) fn has_host(view: &View, host: &Endpoint) -> bool {
    beside(view, host).any(|row| row.kind == EndpointKind::Host)
}

/// Returns the endpoints on the node and network of `host`.
pub(super) fn beside<'a>(
    view: &'a View,
    host: &'a Endpoint,
) -> impl Iterator<Item = &'a Arc<Endpoint>> {
    let rows = view.endpoints.values();
    rows.filter(|row| (row.node, row.network) == (host.node, host.network))
}

/// Plans the registration of the node's endpoints in `lost`, with the networks and services that they need.
pub(super) fn registration(lost: &View, now: &View, node: NodeId) -> ClaimPlan {
    let own: Vec<_> = lost
        .endpoints
        .values()
        .filter(|row| row.node == node)
        .collect();
    let (networks, services) = needed(lost, own.iter().copied());
    let (hosts, containers): (Vec<_>, Vec<_>) = own
        .into_iter()
        .partition(|row| row.kind == EndpointKind::Host);
    let host_on = |network| hosts.iter().find(|host| host.network == network);
    let is_missing = |network| {
        let mut there = containers.iter().filter(|row| row.network == network);
        there.any(|row| !now.endpoints.contains_key(&row.id))
    };
    let restored_hosts = hosts
        .iter()
        .filter(|host| is_missing(host.network) || !has_host(now, host));
    let restored_hosts = restored_hosts.map(|host| {
        Claim::new(
            host.id.0,
            Command::RestoreHost(Box::new(endpoint_spec(host))),
        )
    });
    let endpoints = containers
        .iter()
        .filter_map(|row| match now.endpoints.get(&row.id) {
            Some(current) => endpoint_update(row, current),
            None => Some(new_endpoint(row, host_on(row.network).copied())),
        });
    vec![
        replaced_services(lost, now, &services),
        replaced_networks(lost, now, &networks),
        networks
            .values()
            .filter_map(|row| network_claim(row, now))
            .collect(),
        services
            .values()
            .filter_map(|row| service_claim(row, now))
            .collect(),
        restored_hosts.collect(),
        endpoints.collect(),
    ]
}

/// Adds the endpoints of `earlier` to a view, with the networks and services that they need.
pub(super) fn add_rows(view: &mut View, earlier: &View) {
    let (networks, services) = needed(earlier, earlier.endpoints.values());
    fn add<K: Ord, V>(to: &mut BTreeMap<K, V>, rows: BTreeMap<K, V>) {
        for (id, row) in rows {
            to.entry(id).or_insert(row);
        }
    }
    add(&mut view.networks, networks);
    add(&mut view.services, services);
    add(&mut view.endpoints, earlier.endpoints.clone());
}

type Networks = BTreeMap<NetworkId, Arc<Network>>;
type Services = BTreeMap<ServiceId, Arc<Service>>;

fn needed<'a>(
    view: &View,
    endpoints: impl Iterator<Item = &'a Arc<Endpoint>> + Clone,
) -> (Networks, Services) {
    let services = endpoints
        .clone()
        .filter_map(|row| view.services.get(&row.service?));
    let services: Services = services.map(|row| (row.id, row.clone())).collect();
    let of_services = services.values().flat_map(|row| &row.networks);
    let ids = endpoints
        .map(|row| row.network)
        .chain(of_services.map(|on| on.network));
    let networks = ids.filter_map(|id| Some((id, view.networks.get(&id)?.clone())));
    (networks.collect(), services)
}

/// Removes the services that the lost history had removed, if a needed one has their name or port.
fn replaced_services(lost: &View, now: &View, needed: &Services) -> Vec<Claim> {
    let collides = |old: &Service, new: &Service| {
        let port_of = |row: &Service| {
            let ports = row.ports.iter().map(|port| (port.published, port.protocol));
            ports.collect::<Vec<_>>()
        };
        let ports = port_of(new);
        old.name.eq_ignore_ascii_case(&new.name)
            || port_of(old).iter().any(|port| ports.contains(port))
    };
    let removed = now.services.values().filter(|old| {
        old.revision <= lost.revision
            && !lost.services.contains_key(&old.id)
            && needed.values().any(|new| collides(old, new))
    });
    let removals = removed.map(|row| Claim::new(row.id.0, Command::RemoveService { id: row.id }));
    removals.collect()
}

/// Like [`replaced_services`], for names, VNIs and subnets. The cluster refuses to remove a network in use.
fn replaced_networks(lost: &View, now: &View, needed: &Networks) -> Vec<Claim> {
    let collides = |old: &Network, new: &Network| {
        let overlaps = |subnet: &Subnet| {
            new.subnets
                .iter()
                .any(|other| overlap(subnet.cidr, other.cidr))
        };
        old.name.eq_ignore_ascii_case(&new.name)
            || old.vni.is_some() && old.vni == new.vni
            || !new.allow_overlap && old.subnets.iter().any(overlaps)
    };
    let removed = now.networks.values().filter(|old| {
        old.revision <= lost.revision
            && !lost.networks.contains_key(&old.id)
            && needed.values().any(|new| collides(old, new))
    });
    let removals = removed.map(|row| Claim::new(row.id.0, Command::RemoveNetwork { id: row.id }));
    removals.collect()
}

fn network_claim(row: &Network, now: &View) -> Option<Claim> {
    let subnet = |subnet: &Subnet| SubnetSpec {
        cidr: subnet.cidr,
        gateway: Some(subnet.gateway),
        range: subnet.range,
    };
    if let Some(current) = now.networks.get(&row.id) {
        let added = row
            .subnets
            .iter()
            .filter(|it| !current.subnets.contains(it));
        let change = Box::new(NetworkChange {
            subnets_add: added.map(subnet).collect(),
            ..NetworkChange::default()
        });
        let is_needed = !change.subnets_add.is_empty();
        return is_needed
            .then(|| Claim::new(row.id.0, Command::UpdateNetwork { id: row.id, change }));
    }
    let spec = NetworkSpec {
        id: row.id,
        name: row.name.clone(),
        driver: row.driver.clone(),
        subnets: row.subnets.iter().map(subnet).collect(),
        ipv6: row.has(IpFamily::V4) && row.has(IpFamily::V6),
        aux_addresses: row.aux_addresses.clone(),
        vni: row.vni,
        routes: row.routes.clone(),
        mtu: row.mtu,
        settings: row.settings,
        allow_overlap: row.allow_overlap,
        labels: row.labels.clone(),
        ingress: false,
        grows: now.cluster.as_ref().map(|cluster| row.may_grow(cluster)),
    };
    // Only managers may set routes.
    let reduced = NetworkSpec {
        routes: Vec::new(),
        ..spec.clone()
    };
    Some(Claim::reducible(
        row.id.0,
        spec,
        reduced,
        Command::CreateNetwork,
    ))
}

fn service_claim(row: &Service, now: &View) -> Option<Claim> {
    let networks = row.networks.iter().map(|on| on.network);
    if let Some(current) = now.services.get(&row.id) {
        let added = networks.filter(|id| current.networks.iter().all(|on| on.network != *id));
        let change = Box::new(ServiceChange {
            networks_add: added.collect(),
            ..ServiceChange::default()
        });
        let is_needed = !change.networks_add.is_empty();
        return is_needed
            .then(|| Claim::new(row.id.0, Command::UpdateService { id: row.id, change }));
    }
    let spec = ServiceSpec {
        id: row.id,
        name: row.name.clone(),
        networks: networks.collect(),
        ports: row.ports.clone(),
        mode: row.mode,
        settings: row.settings.clone(),
        labels: row.labels.clone(),
        ends_with_endpoints: row.ends_with_endpoints,
    };
    // Only managers may use commands as health checks.
    let reduced = ServiceSpec {
        settings: ServiceSettings {
            health: None,
            ..spec.settings.clone()
        },
        ..spec.clone()
    };
    let command = |spec| Command::RestoreService(spec, row.networks.clone());
    Some(Claim::reducible(row.id.0, spec, reduced, command))
}

fn endpoint_spec(row: &Endpoint) -> EndpointSpec {
    EndpointSpec {
        id: row.id,
        name: row.name.clone(),
        network: row.network,
        node: row.node,
        ipv4: row.ipv4,
        ipv6: row.ipv6,
        mac: Some(row.mac),
        ifname: Some(row.ifname.clone()),
        aliases: row.aliases.clone(),
        labels: row.labels.clone(),
        attachment: row.attachment.clone(),
        kind: row.kind.clone(),
        service: row.service,
        weight: row.weight,
        new_service: None,
        host: None,
    }
}

fn new_endpoint(row: &Endpoint, host: Option<&Arc<Endpoint>>) -> Claim {
    let spec = EndpointSpec {
        host: host.map(|host| host.attachment.clone()),
        ..endpoint_spec(row)
    };
    let reduced = EndpointSpec {
        service: None,
        ..spec.clone()
    };
    Claim::reducible(row.id.0, spec, reduced, Command::CreateEndpoint)
}

/// Repeats the changes that an endpoint had in the lost history, unless it has newer ones.
fn endpoint_update(lost: &Endpoint, now: &Endpoint) -> Option<Claim> {
    fn changed<T: PartialEq + Clone>(lost: &T, now: &T) -> Option<T> {
        (lost != now).then(|| lost.clone())
    }
    let only_in = |one: &Endpoint, other: &Endpoint| {
        let aliases = one.aliases.iter().filter(|it| !other.aliases.contains(it));
        aliases.cloned().collect()
    };
    let mut change = EndpointChange::default();
    if now.revision < lost.revision {
        change = EndpointChange {
            weight: changed(&lost.weight, &now.weight),
            name: changed(&lost.name, &now.name),
            aliases_add: only_in(lost, now),
            aliases_remove: only_in(now, lost),
            labels_add: changed(&lost.labels, &now.labels).unwrap_or_default(),
            service: changed(&lost.service, &now.service),
            attachment: changed(&lost.attachment, &now.attachment),
            ..change
        };
    }
    if lost.service.is_some() && now.service.is_none() {
        change.service = Some(lost.service);
    }
    let (id, change) = (lost.id, Box::new(change));
    (change != Box::default()).then(|| Claim::new(id.0, Command::UpdateEndpoint { id, change }))
}
