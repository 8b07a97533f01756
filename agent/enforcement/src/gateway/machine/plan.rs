//! The result of a pass, and its parts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use weft_overlay::names::DOCKER_GATEWAY;
use weft_policy::gateway::{DockerLink, GatewayRules, GuardedContainer, Interface, Owner};
use weft_policy::survey::ContainerLink;
use weft_policy::{Direction, Port};

use super::{Awaited, docker_port, is_attached, leg_port};
use crate::links::HostLinks;

/// The rules that a node needs now.
#[derive(Debug)]
pub(crate) struct GatewayPlan {
    pub(crate) rules: GatewayRules,
    /// Ports that need their marks before `rules` hold a further bridge. A new port is released only after its rules.
    pub(crate) marks_first: Option<BTreeSet<String>>,
    /// The ports of weft's gateway that have rules.
    pub(crate) legs: BTreeSet<String>,
    /// The pause before the next pass, if no event would announce the need.
    pub(crate) poll: Option<Duration>,
}

impl GatewayPlan {
    pub(super) fn add_leg(&mut self, container: &Arc<GuardedContainer>, host: &HostLinks) {
        if let Some((port, addresses)) =
            leg_port(container).and_then(|port| host.legs.get_key_value(&port))
        {
            for address in addresses {
                self.rules
                    .claim(*address, Owner::new(container, Interface::Leg));
            }
            self.legs.insert(port.clone());
        }
    }

    pub(super) fn add_docker_links(
        &mut self,
        container: &Arc<GuardedContainer>,
        links: &[ContainerLink],
        awaits_ports: bool,
    ) {
        for link in links {
            let Some((port, interface)) = docker_port(link).zip(Interface::of(link)) else {
                continue;
            };
            for address in &link.addresses {
                let neighbours = link.bridge().map(|_| address.trunc());
                self.rules.claim(
                    address.addr(),
                    Owner {
                        neighbours,
                        awaits_ports,
                        ..Owner::new(container, interface)
                    },
                );
            }
            // An audit must not stop a container that forwards packets.
            let guard = &container.guard;
            if guard.filters(Direction::From) || guard.filters(Direction::To) {
                let addresses = link.addresses.iter().map(IpNet::addr).collect();
                self.rules.pinned.insert(
                    port.clone(),
                    DockerLink {
                        interface,
                        addresses,
                    },
                );
            }
        }
        // Another program may take the ports of a container that has ended.
        if links.iter().any(|link| docker_port(link).is_some()) {
            let owner = Owner::new(container, Interface::of_docker_ports(links));
            for port in container.docker_ports() {
                let known = self
                    .rules
                    .docker_ports
                    .entry(Port::new(port.protocol, port.published));
                known.or_default().push((*port, owner.clone()));
            }
        }
    }

    /// Adds the addresses of a task whose namespace is not known yet.
    pub(super) fn add_announced(&mut self, container: &Arc<GuardedContainer>, host: &HostLinks) {
        let starting = container
            .docker
            .iter()
            .filter(|it| it.is_starting() && !is_attached(container));
        for address in starting.flat_map(|it| &it.addresses) {
            let neighbours = host
                .bridges
                .values()
                .flatten()
                .find(|it| it.contains(address))
                .copied();
            self.rules.claim(
                *address,
                Owner {
                    neighbours,
                    awaits_ports: true,
                    ..Owner::new(container, Interface::DockerBridge)
                },
            );
            self.rules.announced.insert(*address);
        }
    }

    /// Holds the ports that were not in use when the hold of their bridge began.
    pub(super) fn hold(&mut self, awaited: Awaited, host: &HostLinks, before: &BTreeSet<String>) {
        let held = match awaited {
            Awaited::Nothing => return,
            Awaited::Gateway => BTreeSet::from([DOCKER_GATEWAY.to_owned()]),
            Awaited::AnyBridge => self.rules.bridges.clone(),
        };
        let settled = host.ports.iter().filter(|(name, port)| {
            let was_in_use = if before.contains(&port.bridge) {
                before.contains(*name)
            } else {
                port.has_carrier
            };
            held.contains(&port.bridge) && was_in_use
        });
        self.rules.settled = settled
            .map(|(name, _)| name)
            .chain(&held)
            .cloned()
            .collect();
        self.marks_first = (!held.is_subset(before)).then(|| before | &self.rules.settled);
    }
}
