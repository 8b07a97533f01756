//! Answers questions about this node's containers, without changing their rules.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::Result;
use weft_api::types::Advice;
use weft_model::{EndpointIndex, Id, NodeId, View};
use weft_policy::gateway::{GatewayPolicy, GuardedContainer, LocalFacts};
use weft_policy::sandbox::SandboxPolicy;
use weft_policy::survey::{ContainerLink, ContainerSurvey, NO_NETWORK, NodeSurvey};
use weft_policy::{End, Outcome, PolicySet, Port, gaps};

use crate::container::Namespace;
use crate::gateway::machine::GatewayMachine;
use crate::gateway::{connections, neighbours, observe};
use crate::links::HostLinks;
use crate::{Enforcer, container, name_servers};

impl Enforcer {
    /// Describes this node's containers, without their interfaces.
    pub fn outline(&self, view: &View, node: NodeId) -> NodeSurvey {
        describe(
            &self.local_policy(view, &PolicySet::default(), node),
            |_| Some(Vec::new()),
        )
    }

    /// Describes this node's containers. Blocks.
    ///
    /// # Errors
    /// If the host's links cannot be read.
    pub fn survey(&self, view: &View, node: NodeId) -> Result<NodeSurvey> {
        let policy = self.local_policy(view, &PolicySet::default(), node);
        let host = HostLinks::read(&policy.named_bridges)?;
        let survey = describe(&policy, |guarded| match Namespace::of_container(guarded) {
            Namespace::Open(netns) => host.examine(guarded, &netns).ok(),
            Namespace::Ended => Some(Vec::new()),
            Namespace::Unreadable => None,
        });
        Ok(NodeSurvey {
            addresses: host.addresses.into_iter().collect(),
            ..survey
        })
    }

    /// Returns the gaps of one policy of a view on this node. Blocks.
    ///
    /// # Errors
    /// If a container cannot be read.
    pub fn gaps_of(&self, view: &View, node: NodeId, id: Id) -> Result<Vec<Advice>> {
        let policy = self.local_policy(view, &PolicySet::of(view), node);
        let mut machine = GatewayMachine::default();
        observe(&mut machine, &policy, &self.0.hub, false)?;
        let all = [
            gaps::of_rows(view, &policy),
            gaps::of_links(&policy, |it| machine.links(it)),
        ];
        Ok(gaps::summarise(
            all.iter().flatten().filter(|gap| gap.policy() == id),
        ))
    }

    /// Describes the open TCP connections of this node's containers that the policies of a view forbid. Blocks.
    ///
    /// # Errors
    /// If a container cannot be read.
    pub fn closed_connections(&self, view: &View, node: NodeId) -> Result<BTreeSet<String>> {
        let (policies, index) = (PolicySet::of(view), EndpointIndex::of(view));
        let (policy, mut machine) = (
            self.local_policy(view, &policies, node),
            GatewayMachine::default(),
        );
        let host = observe(&mut machine, &policy, &self.0.hub, false)?;
        let rules = machine
            .plan(&policy, &host, &BTreeSet::new(), Instant::now())
            .rules;
        let mut closed = BTreeSet::new();
        connections::for_each(&rules, |flow, crossing| {
            if flow.is_open_tcp() && flow.replied && crossing.verdict().outcome == Outcome::Denied {
                closed.insert(connection_text(crossing.ends, crossing.port));
            }
        })?;
        for (_, crossing) in connections::of_proxy(&rules)? {
            if crossing.verdict().outcome == Outcome::Denied {
                closed.insert(connection_text(crossing.ends, crossing.port));
            }
        }
        for neighbour in rules.neighbours.values() {
            neighbours::for_each(&rules, neighbour, |_, _, crossing| {
                if crossing.verdict().outcome == Outcome::Denied {
                    closed.insert(connection_text(crossing.ends, crossing.port));
                }
                Ok(())
            })?;
        }
        for network in index
            .networks_of(node)
            .filter_map(|id| view.networks.get(&id))
        {
            if let Some(sandbox) = SandboxPolicy::new((view, &index), &policies, network, node) {
                closed.extend(closed_in(&sandbox)?);
            }
        }
        Ok(closed)
    }

    fn local_policy(&self, view: &View, policies: &PolicySet, node: NodeId) -> GatewayPolicy {
        let inventory = self.inventory().borrow().clone();
        let rows = view.endpoints.values().filter(|row| row.node == node);
        GatewayPolicy::new(
            view,
            &EndpointIndex::of(view),
            policies,
            rows,
            LocalFacts {
                node,
                inventory: &inventory,
                resolvers: &name_servers(),
            },
        )
    }
}

/// `links` is `None` for a container whose namespace cannot be opened.
fn describe(
    policy: &GatewayPolicy,
    links: impl Fn(&GuardedContainer) -> Option<Vec<ContainerLink>>,
) -> NodeSurvey {
    let rows = policy.containers.iter().flat_map(|it| it.rows());
    let containers = policy.containers.iter().map(|container| {
        let links = links(container);
        ContainerSurvey {
            endpoints: container.rows().map(|row| row.id).collect(),
            is_unreadable: links.is_none(),
            links: links.unwrap_or_default(),
            ports: container.docker_ports().to_vec(),
        }
    });
    NodeSurvey {
        stand_ins: rows
            .filter(|row| row.network == NO_NETWORK)
            .cloned()
            .collect(),
        containers: containers.collect(),
        addresses: Vec::new(),
    }
}

/// A sandbox without a policy tracks nothing, so this reads the containers' sockets.
fn closed_in(policy: &SandboxPolicy) -> Result<Vec<String>> {
    let mut closed = Vec::new();
    for row in policy.restricted.values().map(|it| &it.identity.endpoint) {
        let Some(netns) = container::open(row) else {
            continue;
        };
        for connection in container::connections(&netns)? {
            let (client, server, port) = (
                connection.client.ip(),
                connection.server.ip(),
                connection.port(),
            );
            let is_here =
                client != server && row.addresses().any(|own| own == connection.local().ip());
            if is_here
                && connection.is_open()
                && policy.verdict(client, server, port).outcome == Outcome::Denied
            {
                closed.push(connection_text(
                    [policy.end(client), policy.end(server)],
                    port,
                ));
            }
        }
    }
    Ok(closed)
}

fn connection_text(ends: [End<'_>; 2], port: Port) -> String {
    let [client, server] = ends.map(|End { peer, .. }| peer.party.shown(peer.address, true).name);
    format!("{client} to {server}, port {port}")
}
