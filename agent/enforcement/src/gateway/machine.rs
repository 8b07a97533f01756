//! Decides which gateway interfaces get rules, and which of Docker's bridges hold their new ports.
//!
//! Docker connects a container to its bridges after its last call to the plugin. A restricted one passes these states:
//!
//! ```text
//! reserved ─ namespace ─▶ attached ─ Docker's description, or START_TIMEOUT ─▶ started ─▶ ended
//! └────── new ports are held ──────┘
//! ```
//!
//! A task on weft's networks gets only Docker's gateway, so its hold covers only that, and ends with that interface.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use weft_api::plugin::DockerContainer;
use weft_model::EndpointId;
use weft_overlay::gateway::layout;
use weft_overlay::names::DOCKER_GATEWAY;
use weft_policy::Identity;
use weft_policy::gateway::{GatewayPolicy, GatewayRules, GuardedContainer, Interface, Owner};
use weft_policy::survey::{ContainerLink, LinkKind};

pub(crate) use self::plan::GatewayPlan;
use crate::container;
use crate::links::HostLinks;

/// Time for Docker to start a container whose namespace exists.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of looking for an awaited interface. It must usually have its rules before the program runs.
const FAST_POLL: Duration = Duration::from_millis(10);
const SLOW_POLL: Duration = Duration::from_secs(1);
const LOOPBACK: IpNet = IpNet::new_assert(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 8);

/// What the node has learned about its containers. Each pass calls:
///
/// 1. [`Self::handle_policy`] with the containers and the host's links,
/// 2. [`Self::handle_links`] for each container that it returns,
/// 3. [`Self::plan`].
#[derive(Debug, Default)]
pub(crate) struct GatewayMachine {
    examined: BTreeMap<ContainerKey, Examined>,
    /// The addresses of each port of Docker's bridges. The first reading precedes the container's program, so it prevails.
    assigned: BTreeMap<String, Vec<IpNet>>,
}

/// The endpoints of a container, each with whether it is reserved.
type ContainerKey = Vec<(EndpointId, bool)>;

#[derive(Debug)]
struct Examined {
    links: Vec<ContainerLink>,
    docker: Option<Arc<DockerContainer>>,
    since: Instant,
    is_stale: bool,
    has_ended: bool,
}

/// The bridges to which Docker may still connect a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    #[default]
    Nothing,
    Gateway,
    AnyBridge,
}

impl GatewayMachine {
    /// Marks containers that may have other interfaces.
    pub(crate) fn handle_changed(&mut self, endpoints: &BTreeSet<EndpointId>) {
        for (key, examined) in &mut self.examined {
            examined.is_stale |= key.iter().any(|(id, _)| endpoints.contains(id));
        }
    }

    /// Returns the containers whose interfaces must be read. With `verify`, these include all restricted ones.
    pub(crate) fn handle_policy<'a>(
        &mut self,
        policy: &'a GatewayPolicy,
        host: &HostLinks,
        verify: bool,
        now: Instant,
    ) -> Vec<&'a GuardedContainer> {
        self.assigned
            .retain(|port, _| host.ports.contains_key(port));
        let mut former = std::mem::take(&mut self.examined);
        for container in &policy.containers {
            let mut known = former.remove(&key(container)).unwrap_or(Examined {
                links: Vec::new(),
                docker: None,
                since: now,
                is_stale: true,
                has_ended: false,
            });
            known.is_stale |=
                known.docker != container.docker || verify && container.is_restricted();
            known.docker.clone_from(&container.docker);
            // Docker reuses the address of a port at once.
            known
                .links
                .retain(|link| docker_port(link).is_none_or(|port| host.ports.contains_key(port)));
            self.examined.insert(key(container), known);
        }
        let unread = policy.containers.iter().filter(|container| {
            let known = &self.examined[&key(container)];
            // Docker's other containers are neighbours, and must not wait for a hold.
            let matters = container.is_restricted() || container.is_of_docker();
            matters && (known.is_stale || known.awaited(container, now) != Awaited::Nothing)
        });
        unread.map(AsRef::as_ref).collect()
    }

    /// Takes the interfaces of a container, which were read after `host`; `None` if it does not run.
    pub(crate) fn handle_links(
        &mut self,
        container: &GuardedContainer,
        links: Option<Vec<ContainerLink>>,
        host: &HostLinks,
    ) {
        let Some(known) = self.examined.get_mut(&key(container)) else {
            return;
        };
        known.is_stale = false;
        known.has_ended = links.is_none() && is_attached(container);
        known.links = links.unwrap_or_default();
        known.links.retain_mut(|link| {
            let Some(port) = docker_port(link).cloned() else {
                return true;
            };
            if host.ports.get(&port).is_some_and(|it| it.has_carrier) {
                self.assigned
                    .entry(port.clone())
                    .or_insert_with(|| link.addresses.clone());
            }
            known.is_stale |= !self.assigned.contains_key(&port);
            self.assigned
                .get(&port)
                .inspect(|first| link.addresses.clone_from(first))
                .is_some()
        });
    }

    /// Returns the last known interfaces of a container.
    pub(crate) fn links(&self, container: &GuardedContainer) -> &[ContainerLink] {
        self.examined
            .get(&key(container))
            .map_or(&[], |it| &it.links)
    }

    /// `settled` is [`GatewayRules::settled`] as the kernel has it.
    pub(crate) fn plan(
        &self,
        policy: &GatewayPolicy,
        host: &HostLinks,
        settled: &BTreeSet<String>,
        now: Instant,
    ) -> GatewayPlan {
        let own = host
            .addresses
            .iter()
            .chain(host.legs.values().flatten())
            .copied()
            .map(IpNet::from);
        let sources = own
            .chain(host.bridges.values().flatten().copied())
            .chain(policy.local_pods().map(IpNet::from))
            .chain([LOOPBACK]);
        let rules = GatewayRules {
            host_addresses: host.addresses.clone(),
            // Docker creates its gateway for the first container.
            bridges: host
                .bridges
                .keys()
                .cloned()
                .chain([DOCKER_GATEWAY.to_owned()])
                .collect(),
            pod_devices: policy.pod_devices.clone(),
            remote_pods: policy.remote_pods.clone(),
            ..GatewayRules::new(policy.directories.clone().with_local(sources))
        };
        let mut plan = GatewayPlan {
            rules,
            marks_first: None,
            legs: BTreeSet::new(),
            poll: None,
        };
        let mut awaited = Awaited::Nothing;
        for container in policy.restricted() {
            let known = &self.examined[&key(container)];
            plan.add_leg(container, host);
            for address in container.pod_addresses() {
                let owner = Owner::new(container, Interface::Pod);
                plan.rules.claim(address, owner);
            }
            plan.add_docker_links(container, &known.links, known.is_starting(container, now));
            plan.add_announced(container, host);
            let own = known.awaited(container, now);
            if own != Awaited::Nothing {
                // Its policies are strictest there.
                plan.rules
                    .starting
                    .push(Owner::new(container, Interface::DockerGateway));
            }
            awaited = awaited.max(own);
        }
        plan.hold(awaited, host, settled);
        for container in policy
            .containers
            .iter()
            .filter(|it| it.is_restricted() || awaited != Awaited::Nothing)
        {
            let known = &self.examined[&key(container)];
            plan.poll = plan
                .poll
                .into_iter()
                .chain(known.poll(container, now))
                .min();
            for link in &known.links {
                if let LinkKind::Docker { bridge, port } = &link.kind
                    && plan.rules.settled.contains(bridge)
                {
                    plan.rules.settled.insert(port.clone());
                }
            }
        }
        plan
    }
}

impl Examined {
    fn is_young(&self, now: Instant) -> bool {
        now - self.since < START_TIMEOUT
    }

    fn is_starting(&self, container: &GuardedContainer, now: Instant) -> bool {
        let is_undescribed = match &self.docker {
            Some(described) => described.is_starting(),
            None => {
                is_reserved(container)
                    || self.is_young(now)
                    || container.identities.iter().any(Identity::awaits_aliases)
            }
        };
        container.is_of_docker() && !self.has_ended && is_undescribed
    }

    fn awaited(&self, container: &GuardedContainer, now: Instant) -> Awaited {
        // The executor announces the tasks that use another bridge.
        let may_use_bridges =
            self.docker.is_some() || !container.rows().any(|row| row.is_of_task());
        if may_use_bridges && self.is_starting(container, now) {
            return Awaited::AnyBridge;
        }
        let mut networks = container
            .identities
            .iter()
            .filter_map(|it| it.network.as_ref());
        let needs_gateway = container.is_of_docker() && networks.any(|it| !it.settings.internal);
        // An internal bridge has no default route, so Docker adds its gateway beside it.
        let has_egress = self.links.iter().any(|link| match Interface::of(link) {
            Some(Interface::DockerGateway) => true,
            Some(Interface::DockerBridge) => !link.egress.is_empty(),
            _ => link.kind == LinkKind::Foreign && self.docker.is_some() && !link.egress.is_empty(),
        });
        let may_follow = !self.has_ended && (is_reserved(container) || self.is_young(now));
        if needs_gateway && !has_egress && may_follow {
            Awaited::Gateway
        } else {
            Awaited::Nothing
        }
    }

    fn poll(&self, container: &GuardedContainer, now: Instant) -> Option<Duration> {
        let is_awaited = self.awaited(container, now) != Awaited::Nothing;
        let pause = if is_awaited && self.is_young(now) {
            FAST_POLL
        } else {
            SLOW_POLL
        };
        (is_attached(container) && (is_awaited || self.is_starting(container, now)))
            .then_some(pause)
    }
}

fn key(container: &GuardedContainer) -> ContainerKey {
    container
        .rows()
        .map(|row| (row.id, row.attachment.is_reserved()))
        .collect()
}

fn is_reserved(container: &GuardedContainer) -> bool {
    container.rows().any(|row| row.attachment.is_reserved())
}

fn is_attached(container: &GuardedContainer) -> bool {
    container.rows().any(|row| !row.attachment.is_reserved())
}

fn docker_port(link: &ContainerLink) -> Option<&String> {
    match &link.kind {
        LinkKind::Docker { port, .. } => Some(port),
        _ => None,
    }
}

/// Returns the name that a container's port of weft's gateway has, if it gets one.
pub(crate) fn leg_port(container: &GuardedContainer) -> Option<String> {
    let mut attached = container
        .identities
        .iter()
        .filter(|it| it.network.is_some());
    let place = attached.find_map(|it| container::identity(&it.endpoint))?;
    Some(layout::port(&layout::leg_key(place)))
}

#[cfg(test)]
mod tests;
