use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::refuse::{conflict, exhausted, in_use, invalid, name_taken, not_found, outdated};
use super::{Change, CommandDecision, NetworkId, Object, Revision, State, address, check, cost};
use crate::command::{Refusal, ServiceChange, ServiceSpec};
use crate::limits;
use crate::replay::TASKS;
use crate::rows::{
    EndpointMode, HealthCheck, IpFamily, LABEL_WORKLOAD, Labels, NodeId, Probe, PublishMode,
    PublishedPort, Service, ServiceId, ServiceNetwork,
};

impl State {
    pub(super) fn create_service(
        &self,
        index: Revision,
        spec: &ServiceSpec,
    ) -> Result<CommandDecision, Refusal> {
        let service = self.new_service(index, spec, None, None)?;
        self.check_room(cost::of_service(&service))?;
        Ok(changed(Arc::new(service)))
    }

    /// Builds the row of a new service. `held` are addresses that the same request allocates on a network;
    /// `first` is the node of the endpoint that is created along with it.
    pub(super) fn new_service(
        &self,
        index: Revision,
        spec: &ServiceSpec,
        held: Option<(NetworkId, &[IpAddr])>,
        first: Option<NodeId>,
    ) -> Result<Service, Refusal> {
        self.check_service(spec)?;
        let on = |network: &NetworkId| {
            let held = held.filter(|(on, _)| on == network);
            let held = held.map_or(&[][..], |(_, addresses)| addresses);
            self.service_network(spec.mode, *network, held)
        };
        let service = Service {
            id: spec.id,
            name: spec.name.clone(),
            networks: spec.networks.iter().map(on).collect::<Result<_, _>>()?,
            ports: self.published(spec.id, spec.mode, &spec.ports, first)?,
            mode: spec.mode,
            settings: spec.settings.clone(),
            labels: spec.labels.clone(),
            revision: index,
            ends_with_endpoints: spec.ends_with_endpoints,
            mesh_ports: BTreeMap::new(),
            encrypted_ports: BTreeMap::new(),
        };
        check_facts(&service)?;
        Ok(service)
    }

    fn check_service(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        check::dns_label("service name", &spec.name)?;
        if self.index.service_names.contains_key(&spec.name) {
            return Err(name_taken(format_args!(
                "service name `{}` is already taken",
                spec.name
            )));
        }
        if self.view.services.contains_key(&spec.id) {
            return Err(conflict(format_args!(
                "service id {} is already taken; generate another",
                spec.id
            )));
        }
        if self.view.services.len() >= limits::SERVICES {
            return Err(exhausted(format_args!(
                "the cluster has {0} of {0} services; remove one with `weft service rm`",
                limits::SERVICES
            )));
        }
        self.check_network_count(spec.networks.len(), &spec.labels)?;
        let mut seen = BTreeSet::new();
        match spec.networks.iter().find(|network| !seen.insert(**network)) {
            None => Ok(()),
            Some(twice) => Err(invalid(format_args!(
                "network {} is specified twice; specify each network of a service once",
                self.known_network(*twice)?.name
            ))),
        }
    }

    /// Adds a service to a network, with virtual IPs if its mode has them.
    fn service_network(
        &self,
        mode: EndpointMode,
        network: NetworkId,
        held: &[IpAddr],
    ) -> Result<ServiceNetwork, Refusal> {
        let network = self.known_network(network)?;
        if network.ingress {
            return Err(invalid(format_args!(
                "network {} is the ingress network and does not support services; choose another \
                 network",
                network.name
            )));
        }
        if network.driver.is_local() {
            return Err(invalid(format_args!(
                "network {} is local to each node (driver {}), and services need a network that \
                 connects all nodes; choose another network",
                network.name, network.driver
            )));
        }
        let members = self.index.members.get(&network.id);
        let members = members.filter(|_| mode == EndpointMode::Vip);
        let free = |family| match members.filter(|_| network.has(family)) {
            Some(members) => address::free(&self.view, network, members, family, held).map(Some),
            None => Ok(None),
        };
        Ok(ServiceNetwork {
            network: network.id,
            vip: free(IpFamily::V4)?.and_then(address::v4),
            vip6: free(IpFamily::V6)?.and_then(address::v6),
        })
    }

    pub(super) fn update_service(
        &self,
        index: Revision,
        id: ServiceId,
        change: &ServiceChange,
    ) -> Result<CommandDecision, Refusal> {
        let old = self.known_service(id)?;
        if change.base.is_some_and(|base| base != old.revision) {
            return Err(outdated(format_args!(
                "service {} was changed in the meantime; inspect it and try again",
                old.name
            )));
        }
        let mut service = Service::clone(old);
        service.mode = change.mode.unwrap_or(old.mode);
        match &change.ports {
            Some(ports) => service.ports = self.published(id, service.mode, ports, None)?,
            None => check_mode(&service)?,
        }
        service.settings = old.settings.changed(&change.settings);
        for key in &change.labels_remove {
            service.labels.remove(key);
        }
        service.labels.extend(change.labels_add.clone());
        self.move_service(&mut service, change)?;
        self.settle_addresses(&mut service)?;
        if **old == service {
            return Ok(CommandDecision::new(
                Object::Service(old.clone()),
                Vec::new(),
            ));
        }
        service.revision = index;
        check_facts(&service)?;
        let grown = cost::of_service(&service).saturating_sub(cost::of_service(old));
        self.check_room(grown)?;
        Ok(changed(Arc::new(service)))
    }

    /// Removes a service from networks and adds it to others.
    fn move_service(&self, service: &mut Service, change: &ServiceChange) -> Result<(), Refusal> {
        let is_on = |service: &Service, network: NetworkId| {
            service.networks.iter().any(|on| on.network == network)
        };
        for id in &change.networks_remove {
            let network = self.known_network(*id)?;
            if !is_on(service, *id) {
                return Err(invalid(format_args!(
                    "service {} is not on network {}; choose one of its networks",
                    service.name, network.name
                )));
            }
            let mut members = (self.index.backends(service.id))
                .filter_map(|member| self.view.endpoints.get(&member));
            if let Some(member) = members.find(|member| member.network == *id) {
                return Err(in_use(format_args!(
                    "network {} has endpoints of service {} (such as {}); detach them first",
                    network.name,
                    service.name,
                    self.describe(member)
                )));
            }
            service.networks.retain(|on| on.network != *id);
        }
        for id in &change.networks_add {
            let network = self.known_network(*id)?;
            let old = self.known_service(service.id)?;
            if is_on(service, *id) || is_on(old, *id) {
                return Err(conflict(format_args!(
                    "service {} is already on network {}; choose another network",
                    service.name, network.name
                )));
            }
            let on = self.service_network(service.mode, *id, &[])?;
            service.networks.push(on);
        }
        self.check_network_count(service.networks.len(), &service.labels)
    }

    /// Allocates or releases the service's virtual IPs on each of its networks, according to its mode.
    fn settle_addresses(&self, service: &mut Service) -> Result<(), Refusal> {
        for on in &mut service.networks {
            match service.mode {
                EndpointMode::Vip if on.vips().next().is_some() => {}
                mode => *on = self.service_network(mode, on.network, &[])?,
            }
        }
        Ok(())
    }

    pub(super) fn remove_service(
        &self,
        index: Revision,
        id: ServiceId,
    ) -> Result<CommandDecision, Refusal> {
        let service = self.known_service(id)?;
        let mut changes = self.released(index, id);
        changes.push(Change::ServiceGone(id));
        Ok(CommandDecision::new(
            Object::Service(service.clone()),
            changes,
        ))
    }

    fn check_network_count(&self, count: usize, labels: &Labels) -> Result<(), Refusal> {
        if count == 0 && !(self.is_at(TASKS) && labels.contains_key(LABEL_WORKLOAD)) {
            return Err(invalid("a service needs a network; specify at least one"));
        }
        if count > limits::NETWORKS_PER_SERVICE {
            return Err(check::too_many(
                "networks of one service",
                count,
                limits::NETWORKS_PER_SERVICE,
            ));
        }
        Ok(())
    }

    pub(super) fn known_service(&self, id: ServiceId) -> Result<&Arc<Service>, Refusal> {
        self.view.services.get(&id).ok_or_else(|| {
            not_found(format_args!(
                "service {id} not found; `weft service ls` lists all services"
            ))
        })
    }

    /// Name of a service for error messages.
    pub(super) fn service_name(&self, id: ServiceId) -> &str {
        self.view
            .services
            .get(&id)
            .map_or("?", |service| &service.name)
    }
}

pub(super) fn changed(service: Arc<Service>) -> CommandDecision {
    let changes = vec![Change::Service(service.clone())];
    CommandDecision::new(Object::Service(service), changes)
}

/// Without a virtual IP, a service cannot publish ports on all nodes.
fn check_mode(service: &Service) -> Result<(), Refusal> {
    let of_all_nodes = |port: &&PublishedPort| port.mode == PublishMode::Ingress;
    match service.ports.iter().find(of_all_nodes) {
        Some(port) if service.mode == EndpointMode::DnsRr => Err(conflict(format_args!(
            "service {0} publishes port {1}/{2} on all nodes, which endpoint mode dnsrr does not \
             support; unpublish it with `weft service update --publish-rm {1}/{2} {0}`, or publish \
             it with mode=host",
            service.name, port.published, port.protocol
        ))),
        _ => Ok(()),
    }
}

/// Checks the settings that can change after creation.
fn check_facts(service: &Service) -> Result<(), Refusal> {
    check::labels(&service.labels)?;
    if let Some(affinity) = service.settings.affinity {
        check::in_range(
            "affinity timeout",
            affinity.timeout_s,
            &limits::AFFINITY_TIMEOUTS_S,
            " seconds",
        )?;
    }
    check::in_range(
        "drain timeout",
        service.settings.drain_timeout_ms,
        &limits::DRAIN_TIMEOUTS_MS,
        " milliseconds",
    )?;
    if let Some(timeout) = service.settings.idle_timeout_s {
        check::in_range(
            "idle timeout",
            timeout,
            &limits::IDLE_TIMEOUTS_S,
            " seconds",
        )?;
    }
    service
        .settings
        .health
        .as_ref()
        .map_or(Ok(()), check_health)
}

fn check_health(health: &HealthCheck) -> Result<(), Refusal> {
    check::in_range(
        "health check interval",
        health.interval_ms,
        &limits::HEALTH_INTERVALS_MS,
        " milliseconds",
    )?;
    check::in_range(
        "health check timeout",
        health.timeout_ms,
        &limits::HEALTH_TIMEOUTS_MS,
        " milliseconds",
    )?;
    check::in_range(
        "health check retries",
        health.retries,
        &limits::HEALTH_RETRIES,
        "",
    )?;
    match &health.probe {
        Probe::Tcp { port } => check::probe_port(*port),
        Probe::Http { port, path } => {
            check::probe_port(*port)?;
            check::http_path(path)
        }
        Probe::Exec { command } => check::command(command),
    }
}
