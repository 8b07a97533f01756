use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};

use super::alias::check_relay_label;
use super::refuse::{Quoted, conflict, exhausted, in_use, invalid, not_found};
use super::{Change, CommandDecision, Node, Object, Revision, State, check, cost, floating_ip};
use crate::command::{NodeChange, NodeSpec, Refusal};
use crate::limits;
use crate::replay::{HOST_PORTS, SITES};
use crate::rows::name::{ALIAS_FORM, is_dns_name};
use crate::rows::{
    EndpointId, Labels, Listener, NodeId, NodeSite, NodeStatus, Notice, Protocol, Role, SwarmNames,
};

impl State {
    /// Returns the refusal that [`Command::AddNode`](crate::command::Command::AddNode) would get now.
    pub fn check_admission(&self, spec: &NodeSpec) -> Result<(), Refusal> {
        self.add_node(self.view.revision + 1, spec).map(drop)
    }

    pub(super) fn add_node(
        &self,
        index: Revision,
        spec: &NodeSpec,
    ) -> Result<CommandDecision, Refusal> {
        self.check_control_port(spec.addr)?;
        let mut node = match self.view.nodes.get(&spec.id) {
            Some(known) => self.readmit(index, known, spec)?,
            None => {
                self.check_node_count(spec.role)?;
                let raft_id = match spec.role {
                    Role::Manager => index,
                    Role::Worker => 0,
                };
                self.admit(index, raft_id, self.joining_address(&spec.name)?, spec)?
            }
        };
        let known = self.view.nodes.get(&spec.id);
        if known
            .is_none_or(|it| it.data_path_addr != spec.data_path_addr || it.site.alias.is_none())
        {
            self.assign_alias(Arc::make_mut(&mut node))?;
        }
        self.check_protocol(&node)?;
        Ok(self.node_decision(node))
    }

    /// Handles a repeated join request: returns the original result, with the node's new addresses.
    fn readmit(
        &self,
        index: Revision,
        known: &Arc<Node>,
        spec: &NodeSpec,
    ) -> Result<Arc<Node>, Refusal> {
        if known.role != spec.role {
            return Err(conflict(format_args!(
                "node {} is already a member as {}; remove it before it joins as {}",
                known.name, known.role, spec.role
            )));
        }
        let node = Node {
            addr: spec.addr,
            data_path_addr: spec.data_path_addr,
            underlay_mtu: spec.underlay_mtu,
            host_routes: spec.host_routes.clone(),
            ingress: known.ingress.or_else(|| self.free_ingress()),
            version: spec.version.clone(),
            protocol: spec.protocol,
            site: NodeSite {
                number: known.site.number,
                alias: known.site.alias,
                ..spec.site
            },
            ..Node::clone(known)
        };
        check_facts(&node)?;
        Ok(changed(index, known, node))
    }

    /// Creates the row of a new node.
    pub(super) fn admit(
        &self,
        index: Revision,
        raft_id: u64,
        ingress: Option<Ipv4Addr>,
        spec: &NodeSpec,
    ) -> Result<Arc<Node>, Refusal> {
        check::node_name(&spec.name)?;
        let mut node = Node {
            id: spec.id,
            name: self.free_node_name(spec.id, &spec.name),
            role: spec.role,
            raft_id,
            addr: spec.addr,
            data_path_addr: spec.data_path_addr,
            underlay_mtu: spec.underlay_mtu,
            host_routes: spec.host_routes.clone(),
            ingress,
            availability: spec.availability,
            status: NodeStatus::Ready,
            labels: Labels::new(),
            version: spec.version.clone(),
            revision: index,
            addresses: Vec::new(),
            notices: Vec::new(),
            paths: BTreeMap::new(),
            certificate: None,
            protocol: spec.protocol,
            site: NodeSite {
                number: None,
                alias: None,
                ..spec.site
            },
            listeners: Vec::new(),
            demoted: 0,
            created_ms: 0,
            updated_ms: 0,
            surroundings: spec.surroundings.clone(),
            interfaces: BTreeMap::new(),
            swarm: Arc::default(),
            links: Arc::default(),
            port_encryption: Default::default(),
            task_ports: Default::default(),
            readiness: Default::default(),
            dns_name: None,
            is_isolated: false,
        };
        self.assign_number(&mut node);
        check_facts(&node)?;
        self.check_room(cost::of_node(&node))?;
        Ok(Arc::new(node))
    }

    fn check_node_count(&self, role: Role) -> Result<(), Refusal> {
        if self.view.nodes.len() >= limits::NODES {
            return Err(exhausted(format_args!(
                "the cluster is full: {0} of {0} nodes; remove one with `weft node rm`",
                limits::NODES
            )));
        }
        if role == Role::Manager && self.index.managers >= limits::MANAGERS {
            return Err(exhausted(format_args!(
                "the cluster has {0} of {0} managers; remove one first, or join as a worker",
                limits::MANAGERS
            )));
        }
        Ok(())
    }

    /// Returns an unused node name: the requested one, or that with a number appended.
    fn free_node_name(&self, id: NodeId, wanted: &str) -> String {
        let taken = |name: &str| {
            let holder = self.index.node_names.get(name);
            holder.is_some_and(|holder| *holder != id)
        };
        if !taken(wanted) {
            return wanted.to_owned();
        }
        // The number of taken names is at most the number of nodes.
        (2..=limits::NODES + 2)
            .map(|number| format!("{wanted}-{number}"))
            .find(|name| !taken(name))
            .unwrap_or_else(|| wanted.to_owned())
    }

    pub(super) fn update_node(
        &self,
        index: Revision,
        id: NodeId,
        change: &NodeChange,
    ) -> Result<CommandDecision, Refusal> {
        let old = self.known_node(id)?;
        let mut node = Node::clone(old);
        if let Some(addr) = change.addr {
            self.check_control_port(addr)?;
            node.addr = addr;
        }
        node.site.is_remote |= change.is_remote;
        self.assign_number(&mut node);
        if let Some(addr) = change.data_path_addr {
            node.data_path_addr = addr;
            if addr != old.data_path_addr || old.site.alias.is_none() {
                self.assign_alias(&mut node)?;
            }
        }
        if let Some(mtu) = change.underlay_mtu {
            node.underlay_mtu = mtu;
        }
        if let Some(routes) = &change.host_routes {
            node.host_routes.clone_from(routes);
        }
        if let Some(availability) = change.availability {
            node.availability = availability;
        }
        if let Some(version) = &change.version {
            node.version.clone_from(version);
        }
        if let Some(addresses) = &change.addresses {
            node.addresses.clone_from(addresses);
        }
        if let Some(notices) = &change.notices {
            node.notices.clone_from(notices);
        }
        if let Some(paths) = &change.paths {
            node.paths.clone_from(paths);
        }
        if let Some(listeners) = &change.listeners {
            node.listeners.clone_from(listeners);
        }
        if let Some(surroundings) = &change.surroundings {
            node.surroundings.clone_from(surroundings);
        }
        if let Some(interfaces) = &change.interfaces {
            node.interfaces.clone_from(interfaces);
        }
        if let Some(swarm) = &change.swarm {
            check_swarm(swarm)?;
            node.swarm = swarm.clone();
        }
        if let Some(ports) = &change.task_ports {
            if ports.len() > limits::TASK_PORTS {
                return Err(check::too_many(
                    "ports of tasks",
                    ports.len(),
                    limits::TASK_PORTS,
                ));
            }
            node.task_ports = ports.clone();
        }
        if let Some(links) = &change.links {
            floating_ip::check_links(links)?;
            node.links = links.clone();
        }
        if let Some(name) = &change.name {
            check::node_name(name)?;
            node.name = self.free_node_name(id, name);
        }
        if let Some(name) = &change.dns_name {
            name.as_deref().map_or(Ok(()), check_dns_name)?;
            node.dns_name.clone_from(name);
        }
        node.is_isolated = change.is_isolated.unwrap_or(node.is_isolated);
        node.certificate = change.certificate.or(node.certificate);
        node.port_encryption = change.port_encryption.unwrap_or(node.port_encryption);
        node.site.public_addr = change.public_addr.unwrap_or(node.site.public_addr);
        node.readiness = change.readiness.unwrap_or(node.readiness);
        node.protocol = change.protocol.unwrap_or(node.protocol);
        for key in &change.labels_remove {
            node.labels.remove(key);
        }
        if self.is_at(SITES) {
            check_relay_label(&change.labels_add)?;
        }
        node.labels.extend(change.labels_add.clone());
        node.ingress = node.ingress.or_else(|| self.free_ingress());
        self.check_protocol(&node)?;
        check_facts(&node)?;
        let grown = cost::of_node(&node).saturating_sub(cost::of_node(old));
        self.check_room(grown)?;
        let mut decision = self.node_decision(changed(index, old, node.clone()));
        if node.name != old.name {
            decision.changes.extend(self.rename_host(index, &node));
        }
        Ok(decision)
    }

    pub(super) fn remove_node(&self, id: NodeId) -> Result<CommandDecision, Refusal> {
        let node = self.known_node(id)?;
        if node.role == Role::Manager && self.index.managers <= 1 {
            return Err(in_use(format_args!(
                "node {} is the last manager and has the only copy of the cluster's state; join \
                 another manager first",
                node.name
            )));
        }
        let gone: BTreeSet<EndpointId> = self.index.on_node(id).collect();
        let mut changes: Vec<Change> = gone.iter().copied().map(Change::EndpointGone).collect();
        changes.extend(self.ending_with(&gone));
        changes.push(Change::NodeGone(id));
        Ok(CommandDecision::new(Object::Node(node.clone()), changes))
    }

    pub(super) fn set_node_status(
        &self,
        index: Revision,
        heard: &[(NodeId, NodeStatus)],
    ) -> Result<CommandDecision, Refusal> {
        if heard.len() > limits::NODES {
            return Err(check::too_many("node statuses", heard.len(), limits::NODES));
        }
        // The last status of a node counts. Nodes removed in the meantime are skipped; the other
        // statuses are still valid.
        let heard: BTreeMap<NodeId, NodeStatus> = heard.iter().copied().collect();
        let changes = heard
            .into_iter()
            .filter_map(|(id, status)| Some((self.view.nodes.get(&id)?, status)))
            .filter(|(node, status)| node.status != *status)
            .map(|(node, status)| {
                Change::Node(Arc::new(Node {
                    status,
                    revision: index,
                    ..Node::clone(node)
                }))
            })
            .collect();
        Ok(CommandDecision::new(Object::None, changes))
    }

    fn check_control_port(&self, addr: SocketAddr) -> Result<(), Refusal> {
        let Some(cluster) = &self.view.cluster else {
            return Ok(());
        };
        check::apart_from_tunnels(addr, cluster)?;
        let port = addr.port();
        let holder = self.index.published.holder(Protocol::Udp, port);
        match holder.filter(|_| self.is_at(HOST_PORTS)) {
            None => Ok(()),
            Some(holder) => Err(conflict(format_args!(
                "control address {addr} is refused: service {} publishes port {port}/udp; use \
                 another port, or unpublish it with `{}`",
                self.service_name(holder),
                self.known_service(holder)?
                    .unpublish_command(Protocol::Udp, port)
            ))),
        }
    }

    pub(super) fn known_node(&self, id: NodeId) -> Result<&Arc<Node>, Refusal> {
        self.view.nodes.get(&id).ok_or_else(|| {
            not_found(format_args!(
                "node {id} not found; `weft node ls` lists all nodes"
            ))
        })
    }

    /// Returns a decision that updates a node's row, without changes if the row is the same.
    pub(super) fn node_decision(&self, node: Arc<Node>) -> CommandDecision {
        let same = self.view.nodes.get(&node.id) == Some(&node);
        let changes = if same {
            Vec::new()
        } else {
            vec![Change::Node(node.clone())]
        };
        CommandDecision::new(Object::Node(node), changes)
    }
}

fn changed(index: Revision, old: &Arc<Node>, new: Node) -> Arc<Node> {
    if **old == new {
        return old.clone();
    }
    Arc::new(Node {
        revision: index,
        ..new
    })
}

/// Checks the properties that can change during a node's life.
fn check_facts(node: &Node) -> Result<(), Refusal> {
    check::control_addr(node.addr)?;
    node.site.public_addr.map_or(Ok(()), check::control_addr)?;
    check::data_path_addr(node.data_path_addr)?;
    check::underlay_mtu(node.underlay_mtu)?;
    check::version(&node.version)?;
    check::labels(&node.labels)?;
    check_routes(&node.host_routes)?;
    check_surroundings(&node.surroundings)?;
    check_interfaces(&node.interfaces)?;
    check_addresses(&node.addresses)?;
    check_notices(&node.notices)?;
    check_listeners(&node.listeners)?;
    check_paths(&node.paths)
}

/// Checks a node's DNS name, because it is shown in a command that operators paste.
fn check_dns_name(name: &str) -> Result<(), Refusal> {
    if is_dns_name(name) {
        return Ok(());
    }
    Err(invalid(format_args!(
        "invalid DNS name {}; use {ALIAS_FORM}",
        Quoted(name)
    )))
}

/// Checks a Swarm's names, because they are shown to operators of other hosts.
fn check_swarm(swarm: &SwarmNames) -> Result<(), Refusal> {
    if swarm.bytes() > limits::SWARM_NAMES_BYTES {
        return Err(check::too_many(
            "bytes of Swarm's names",
            swarm.bytes(),
            limits::SWARM_NAMES_BYTES,
        ));
    }
    if swarm.all().any(|name| name.contains(char::is_control)) {
        return Err(invalid(
            "a name of Swarm has control characters; remove them",
        ));
    }
    Ok(())
}

/// Checks reported listeners, because program names are shown to operators of other hosts.
fn check_listeners(listeners: &[Listener]) -> Result<(), Refusal> {
    if listeners.len() > limits::NODE_LISTENERS {
        return Err(check::too_many(
            "ports in use by programs",
            listeners.len(),
            limits::NODE_LISTENERS,
        ));
    }
    let is_printable = |byte: u8| byte.is_ascii_graphic() || byte == b' ';
    let is_bad = |name: &str| {
        !(1..=limits::PROGRAM_BYTES).contains(&name.len()) || !name.bytes().all(is_printable)
    };
    match listeners.iter().find(|listener| is_bad(&listener.program)) {
        None => Ok(()),
        Some(listener) => Err(invalid(format_args!(
            "invalid program name {}; use 1 to {} printable characters",
            Quoted(&listener.program),
            limits::PROGRAM_BYTES
        ))),
    }
}

fn check_paths(paths: &BTreeMap<NodeId, u32>) -> Result<(), Refusal> {
    match paths.len() {
        0..=limits::NODES => paths.values().copied().try_for_each(check::underlay_mtu),
        many => Err(check::too_many("path MTUs", many, limits::NODES)),
    }
}

fn check_surroundings(surroundings: &[Ipv4Net]) -> Result<(), Refusal> {
    match surroundings.len() {
        0..=limits::SURROUNDINGS => Ok(()),
        many => Err(check::too_many("surroundings", many, limits::SURROUNDINGS)),
    }
}

fn check_interfaces(interfaces: &BTreeMap<IpAddr, String>) -> Result<(), Refusal> {
    match interfaces.len() {
        0..=limits::NODE_INTERFACES => {
            { interfaces.values() }.try_for_each(|name| check::ifname(name))
        }
        many => Err(check::too_many("interfaces", many, limits::NODE_INTERFACES)),
    }
}

fn check_addresses(addresses: &[IpAddr]) -> Result<(), Refusal> {
    match addresses.len() {
        0..=limits::NODE_ADDRESSES => Ok(()),
        many => Err(check::too_many("addresses", many, limits::NODE_ADDRESSES)),
    }
}

fn check_notices(notices: &[Notice]) -> Result<(), Refusal> {
    if notices.len() > limits::NODE_NOTICES {
        return Err(check::too_many(
            "notices",
            notices.len(),
            limits::NODE_NOTICES,
        ));
    }
    let mut lengths = notices.iter().flat_map(Notice::texts).map(str::len);
    match lengths.find(|length| *length > limits::NOTICE_BYTES) {
        None => Ok(()),
        Some(length) => Err(check::too_many(
            "bytes in a notice",
            length,
            limits::NOTICE_BYTES,
        )),
    }
}

fn check_routes(routes: &[IpNet]) -> Result<(), Refusal> {
    if routes.len() > limits::HOST_ROUTES {
        Err(check::too_many(
            "host routes",
            routes.len(),
            limits::HOST_ROUTES,
        ))
    } else {
        Ok(())
    }
}
