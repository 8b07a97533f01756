//! Endpoints of the hosts themselves. On a network for pods, they last as long as the network. Elsewhere, they exist
//! while the network has other endpoints on the host.

use std::mem::replace;
use std::net::IpAddr;
use std::sync::Arc;

use super::endpoint::free_mac;
use super::index::NetworkIndex;
use super::refuse::{in_use, invalid};
use super::{CommandDecision, Object, State, address, check, cost};
use crate::command::{EndpointSpec, HostSpec, Refusal};
use crate::limits;
use crate::replay::WRITTEN_NAMES;
use crate::rows::name::{is_alias, is_name, is_plain};
use crate::rows::{
    BackendState, Change, Endpoint, EndpointId, EndpointKind, IpFamily, Labels, MacAddr, Network,
    NetworkId, Node, NodeId, Revision,
};

/// Name prefix of a host's interface, followed by the start of the network's ID.
const IFNAME_PREFIX: &str = "wfh";
const IFNAME_ID: usize = 12;
/// Name prefix of a host's endpoint, followed by the node's name.
const NAME_PREFIX: &str = "host-";

impl State {
    /// Returns the host's endpoint to create together with `endpoint`, or to update because the host's
    /// namespace has changed since a restart; `None` if nothing needs to change. `held` are other
    /// addresses assigned by the same request.
    pub(super) fn host_beside(
        &self,
        network: &Network,
        members: &NetworkIndex,
        spec: &EndpointSpec,
        endpoint: &Endpoint,
        held: &[IpAddr],
    ) -> Result<Option<Endpoint>, Refusal> {
        let Some(attachment) = spec.host.as_ref().filter(|_| network.driver.has_hosts()) else {
            return Ok(None);
        };
        let host = HostSpec {
            id: EndpointId::new(endpoint.id.bytes().map(|byte| !byte)),
            network: network.id,
            node: endpoint.node,
            attachment: attachment.clone(),
        };
        self.changed_host(endpoint.revision, &host, members, Some(endpoint), held)
    }

    pub(super) fn attach_host(
        &self,
        index: Revision,
        spec: &HostSpec,
    ) -> Result<CommandDecision, Refusal> {
        let network = self.known_network(spec.network)?;
        self.known_node(spec.node)?;
        if !network.driver.is_for_pods() {
            return Err(invalid(format_args!(
                "hosts join network {} only with a container; attach one instead",
                network.name
            )));
        }
        let members = self.members_of(network)?;
        if self.host_on(spec.network, spec.node).is_none() {
            self.check_endpoint_room(network, members, spec.id)?;
        }
        let Some(host) = self.changed_host(index, spec, members, None, &[])? else {
            return Ok(CommandDecision::new(Object::None, Vec::new()));
        };
        self.check_room(cost::of_endpoint(&host))?;
        let changes = vec![Change::Endpoint(Arc::new(host))];
        Ok(CommandDecision::new(Object::None, changes))
    }

    /// Returns a host's new or updated endpoint; `None` if nothing needs to change. `beside` is an endpoint that the same
    /// request creates.
    fn changed_host(
        &self,
        revision: Revision,
        spec: &HostSpec,
        members: &NetworkIndex,
        beside: Option<&Endpoint>,
        held: &[IpAddr],
    ) -> Result<Option<Endpoint>, Refusal> {
        check::attachment(&spec.attachment)?;
        let (network, node) = (self.known_network(spec.network)?, self.node_name(spec.node));
        if let Some(there) = self.host_on(network.id, spec.node) {
            let mut host = Endpoint {
                attachment: spec.attachment.clone(),
                ..Endpoint::clone(there)
            };
            // Earlier protocols could not derive a name from every node's.
            if self.is_at(WRITTEN_NAMES) {
                let names = self.host_names(members, host.id, node, beside);
                rename(&mut host, names);
            }
            return Ok((host != **there).then_some(Endpoint { revision, ..host }));
        }
        let mut held = held.to_vec();
        held.extend(beside.into_iter().flat_map(Endpoint::addresses));
        let assigned = |family| match network.has(family) {
            true => address::free(&self.view, network, members, family, &held).map(Some),
            false => Ok(None),
        };
        let ipv4 = assigned(IpFamily::V4)?.and_then(address::v4);
        let ipv6 = assigned(IpFamily::V6)?.and_then(address::v6);
        let id = spec.id;
        let mac = match (ipv4, ipv6) {
            (Some(ipv4), _) => MacAddr::from_ipv4(ipv4),
            (None, ipv6) => free_mac(members, ipv6.unwrap_or(std::net::Ipv6Addr::UNSPECIFIED)),
        };
        let network_id: String = network.id.to_string().chars().take(IFNAME_ID).collect();
        let (name, alias) = self.host_names(members, id, node, beside);
        Ok(Some(Endpoint {
            id,
            name: name.unwrap_or_else(|| format!("{NAME_PREFIX}{id}")),
            network: network.id,
            node: spec.node,
            ipv4,
            ipv6,
            mac,
            ifname: format!("{IFNAME_PREFIX}{network_id}"),
            aliases: alias.into_iter().collect(),
            labels: Labels::new(),
            attachment: spec.attachment.clone(),
            kind: EndpointKind::Host,
            service: None,
            weight: 0,
            backend: BackendState::Starting,
            hold: None,
            revision,
        }))
    }

    /// Derives name and alias of the host's endpoint `id` from its node's name, as far as they are valid and
    /// free. A name cannot have dots, so a fully qualified one becomes the alias. `beside` is an endpoint that
    /// the same request creates.
    fn host_names(
        &self,
        members: &NetworkIndex,
        id: EndpointId,
        node: &str,
        beside: Option<&Endpoint>,
    ) -> (Option<String>, Option<String>) {
        let is_free = |name: &String| {
            let mut holders = members
                .names
                .get(name)
                .into_iter()
                .chain(members.aliased(name));
            holders.all(|holder| *holder == id)
                && beside.is_none_or(|beside| !beside.name.eq_ignore_ascii_case(name))
        };
        let full = format!("{NAME_PREFIX}{}", node.to_ascii_lowercase());
        if !self.is_at(WRITTEN_NAMES) {
            return (
                Some(full).filter(|name| is_plain(name) && is_free(name)),
                None,
            );
        }
        let name = Some(full.replace('.', "-")).filter(|name| is_name(name) && is_free(name));
        let alias = Some(full).filter(|full| !is_name(full) && is_alias(full) && is_free(full));
        (name, alias)
    }

    /// Renames a host's endpoints after the node was renamed.
    pub(super) fn rename_host(&self, index: Revision, node: &Node) -> Vec<Change> {
        let rows = self.index.on_node(node.id);
        let rows = rows.filter_map(|id| self.view.endpoints.get(&id));
        let renamed = rows.filter(|row| row.kind == EndpointKind::Host);
        let renamed = renamed.filter_map(|row| {
            let members = self.index.members.get(&row.network)?;
            let mut host = Endpoint::clone(row);
            rename(
                &mut host,
                self.host_names(members, row.id, &node.name, None),
            );
            let is_changed = host != **row;
            host.revision = index;
            is_changed.then(|| Change::Endpoint(Arc::new(host)))
        });
        renamed.collect()
    }

    /// Returns the host's endpoint if `endpoint` is the last other one on its node, so that both are
    /// removed together.
    ///
    /// # Errors
    /// When the endpoint is the host's own and the network still has other endpoints on that node.
    pub(super) fn host_after(&self, endpoint: &Endpoint) -> Result<Option<EndpointId>, Refusal> {
        let Some(host) = self.host_on(endpoint.network, endpoint.node) else {
            return Ok(None);
        };
        let mut others = { self.on(endpoint.network, endpoint.node) }
            .filter(|other| other.id != host.id && other.id != endpoint.id);
        let other = others.next();
        let is_lasting = self.is_lasting(host);
        match other {
            Some(other) if endpoint.id == host.id && is_lasting => Err(in_use(format_args!(
                "endpoint {} routes the packets of {}, and is removed with network {}",
                host.name,
                other.name,
                self.network_name(host.network)
            ))),
            Some(other) if endpoint.id == host.id => Err(in_use(format_args!(
                "endpoint {} connects the host to network {} and is removed with the last other \
                 endpoint on its node; {} still exists",
                host.name,
                self.network_name(host.network),
                other.name
            ))),
            None if endpoint.id != host.id && !is_lasting => Ok(Some(host.id)),
            _ => Ok(None),
        }
    }

    /// Whether this is a host's endpoint that needs no container beside it.
    pub(super) fn is_lasting(&self, row: &Endpoint) -> bool {
        let network = self.view.networks.get(&row.network);
        row.kind == EndpointKind::Host && network.is_some_and(|it| it.driver.is_for_pods())
    }

    pub(super) fn host_on(&self, network: NetworkId, node: NodeId) -> Option<&Arc<Endpoint>> {
        let row = self.view.networks.get(&network)?;
        if !row.driver.has_hosts() {
            return None;
        }
        let mut there = self.on(network, node);
        there.find(|endpoint| endpoint.kind == EndpointKind::Host)
    }

    fn on(&self, network: NetworkId, node: NodeId) -> impl Iterator<Item = &Arc<Endpoint>> {
        let there = self.index.on_node(node);
        let rows = there.filter_map(|id| self.view.endpoints.get(&id));
        rows.filter(move |row| row.network == network)
    }
}

/// Gives a host's endpoint a name and an alias. Former names stay as aliases, up to the limit per endpoint.
fn rename(host: &mut Endpoint, (name, alias): (Option<String>, Option<String>)) {
    if let Some(name) = name.filter(|name| *name != host.name) {
        host.aliases.retain(|alias| *alias != name);
        host.aliases.insert(0, replace(&mut host.name, name));
    }
    if let Some(alias) = alias {
        host.aliases.retain(|other| *other != alias);
        host.aliases.insert(0, alias);
    }
    host.aliases.truncate(limits::ALIASES);
}
