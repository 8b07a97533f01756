//! Finds probable mistakes in valid policies.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;

use weft_api::types::Advice;
use weft_model::cause::some_of;
use weft_model::{Id, LABEL_DIGEST, LABEL_STACK, Labels, NodeId, Service, View};

use crate::gaps::advice;
use crate::gateway::{GuardedContainer, Interface, containers};
use crate::identity::{Assumption, Match, Stack};
use crate::labels::{digest, ports_of_docker};
use crate::survey::{Surveys, service_stand_ins, set_on_host};
use crate::syntax::Term;
use crate::{Direction, Guard, Identity, Outcome, Party, Policy, PolicySet, Port, Selector};

/// Compares policies with the containers and services of a view.
#[derive(Debug)]
pub struct Reviewer<'a> {
    view: &'a View,
    pub(crate) policies: PolicySet,
    /// All endpoints, and a future container of each service.
    known: OnceCell<Vec<Identity>>,
    /// Results of [`Self::unmatched_peers`]; many services share a policy.
    unmatched: RefCell<BTreeMap<Id, Vec<Advice>>>,
}

/// The parts of a service's spec that its row lacks.
#[derive(Debug)]
pub struct TaskTemplate<'a> {
    /// Labels of its containers.
    pub labels: &'a Labels,
    /// Their ports with `mode: host`.
    pub docker_ports: Vec<Port>,
    /// Whether they use the host's network.
    pub is_on_host: bool,
}

impl<'a> Reviewer<'a> {
    /// Parses the policies.
    pub fn new(view: &'a View) -> Self {
        Self {
            view,
            policies: PolicySet::of(view),
            known: OnceCell::new(),
            unmatched: RefCell::default(),
        }
    }

    /// Returns the mistakes of all policies.
    pub fn of_cluster(&self, surveys: &Surveys) -> Vec<Advice> {
        let policies = self.policies.all().iter();
        let of_lists = policies.flat_map(|policy| {
            self.of_policy(policy)
                .into_iter()
                .map(|it| named(policy, it))
        });
        of_lists
            .chain(self.closed_ports(surveys, |_| true))
            .collect()
    }

    /// Returns the mistakes that affect the tasks of a service.
    pub fn of_service(&self, service: &Service, template: &TaskTemplate<'_>) -> Vec<Advice> {
        if self.policies.all().is_empty() {
            return Vec::new();
        }
        let identities = service_stand_ins(service, NodeId::MIN)
            .into_iter()
            .filter_map(|mut row| {
                row.labels
                    .insert(LABEL_DIGEST.to_owned(), digest(template.labels));
                if template.is_on_host {
                    set_on_host(&mut row);
                }
                Identity::new(self.view, &Arc::new(row))
            });
        let container = GuardedContainer::new(&self.policies, identities.collect(), &[]);
        let Some(container) = container.filter(GuardedContainer::is_restricted) else {
            return Vec::new();
        };
        let mut found = Vec::from_iter(closed_ports(
            &container,
            template.docker_ports.iter().copied(),
        ));
        for policy in container.guard.policies() {
            let mut cache = self.unmatched.borrow_mut();
            let unmatched = cache
                .entry(policy.id)
                .or_insert_with(|| self.unmatched_peers(policy));
            let all = unmatched
                .iter()
                .cloned()
                .chain(wide_subnets(policy, &container.identities));
            found.extend(all.map(|it| named(policy, it)));
        }
        found
    }

    /// Returns the mistakes in the lists of a policy.
    pub(crate) fn of_policy(&self, policy: &Policy) -> Vec<Advice> {
        let own = policy
            .parsed
            .selectors
            .iter()
            .filter_map(|it| self.unmatched(it));
        own.chain(self.unmatched_peers(policy))
            .chain(wide_subnets(policy, self.known()))
            .collect()
    }

    /// Describes the published ports that admit no client, for the containers with an endpoint that `is_wanted`.
    pub(crate) fn closed_ports(
        &self,
        surveys: &Surveys,
        is_wanted: impl Fn(&Identity) -> bool,
    ) -> BTreeSet<Advice> {
        let mut closed = BTreeSet::new();
        for group in containers(Identity::all(self.view))
            .into_iter()
            .filter(|group| group.iter().any(&is_wanted))
        {
            let row = group[0].endpoint.clone();
            let surveyed = surveys
                .ports(&row)
                .iter()
                .map(|it| (it.protocol, it.target));
            let ports = surveyed
                .chain(ports_of_docker(&row.labels))
                .map(|(protocol, number)| Port::new(protocol, number));
            if let Some(container) = GuardedContainer::new(&self.policies, group, &[])
                .filter(GuardedContainer::is_restricted)
            {
                closed.extend(closed_ports(&container, ports));
            }
        }
        closed
    }

    fn known(&self) -> &[Identity] {
        self.known.get_or_init(|| {
            let future = self
                .view
                .services
                .values()
                .flat_map(|row| service_stand_ins(row, NodeId::MIN));
            let future = future.filter_map(|row| Identity::new(self.view, &Arc::new(row)));
            future.chain(Identity::all(self.view)).collect()
        })
    }

    fn unmatched_peers(&self, policy: &Policy) -> Vec<Advice> {
        let selectors = policy.parsed.entries().filter_map(|entry| entry.selector());
        let mut found = BTreeSet::from_iter(selectors.filter_map(|it| self.unmatched(it)));
        let subnets = policy.parsed.entries().flat_map(|entry| entry.subnets());
        let loopback = subnets.filter(|it| it.addr().is_loopback());
        found.extend(loopback.map(|it| {
            advice(
                format!("{it} matches no peer"),
                "write hosts for the programs of nodes",
            )
        }));
        found.into_iter().collect()
    }

    fn unmatched(&self, selector: &Selector) -> Option<Advice> {
        // With a pending stack, `own-stack` matches the containers of every stack.
        if self
            .known()
            .iter()
            .any(|it| selector.matches(it, &Stack::Pending) != Match::No)
        {
            return None;
        }
        let similar =
            BTreeSet::from_iter(selector.terms.iter().flat_map(|term| self.in_stacks(term)));
        let remedy = if !similar.is_empty() {
            format!("in a stack, the name is {}", some_of(&similar))
        } else if selector
            .terms
            .windows(2)
            .any(|it| discriminant(&it[0]) == discriminant(&it[1]))
        {
            "commas mean 'and', so write each alternative as a separate entry".to_owned()
        } else {
            "correct it, unless that container starts later".to_owned()
        };
        Some(advice(
            format!("{} matches no container at present", selector.text),
            remedy,
        ))
    }

    /// Returns the terms for the services or networks that have a term's name within their stack.
    fn in_stacks(&self, term: &Term) -> Vec<String> {
        let (key, short, rows): (_, _, Vec<_>) = match term {
            Term::Service(name) => (
                "service",
                name,
                self.view
                    .services
                    .values()
                    .map(|it| (&it.name, &it.labels))
                    .collect(),
            ),
            Term::Network(name) => (
                "network",
                name,
                self.view
                    .networks
                    .values()
                    .map(|it| (&it.name, &it.labels))
                    .collect(),
            ),
            _ => return Vec::new(),
        };
        let found = rows.into_iter().filter(|(name, labels)| {
            labels
                .get(LABEL_STACK)
                .is_some_and(|stack| name.eq_ignore_ascii_case(&format!("{stack}_{short}")))
        });
        found.map(|(name, _)| format!("{key}={name}")).collect()
    }
}

fn named(policy: &Policy, advice: Advice) -> Advice {
    Advice {
        reason: format!("policy {}: {}", policy.name, advice.reason),
        ..advice
    }
}

/// Describes the subnets of a policy that cover a whole network of the selected ones among `identities`.
fn wide_subnets(policy: &Policy, identities: &[Identity]) -> Vec<Advice> {
    if policy
        .parsed
        .entries()
        .all(|entry| entry.subnets().is_empty())
    {
        return Vec::new();
    }
    let selected = identities.iter().filter(|it| policy.restricts(it));
    let networks = BTreeMap::from_iter(
        selected
            .filter_map(|it| it.network.as_ref())
            .map(|it| (it.id, it)),
    );
    let mut found = Vec::new();
    for direction in [Direction::From, Direction::To] {
        let to_protect = format!(
            "to exclude only the LAN, name its subnet, or give containers and internet to allow-{direction}"
        );
        for (list, entries, remedy) in [
            (
                "allow",
                policy.allowed(direction),
                "name a smaller subnet, or write network=NAME if you mean them",
            ),
            ("deny", policy.denied(direction), &to_protect),
        ] {
            for subnet in entries.iter().flat_map(|entry| entry.subnets()) {
                let covered = networks.values().filter(|it| {
                    !it.driver.is_shared()
                        && it.subnets.iter().any(|own| subnet.contains(&own.cidr))
                });
                let names = BTreeSet::from_iter(covered.map(|it| it.given_name()));
                let reason = format!(
                    "{list}-{direction} {subnet} also covers all containers on network {}",
                    some_of(&names)
                );
                found.extend((!names.is_empty()).then(|| advice(reason, remedy)));
            }
        }
    }
    found
}

fn closed_ports(
    container: &GuardedContainer,
    docker_ports: impl Iterator<Item = Port>,
) -> Option<Advice> {
    let masked = container.masked_ports(Interface::Leg);
    let own = container
        .identities
        .iter()
        .flat_map(Identity::ports)
        .map(|it| Port::new(it.protocol, it.target));
    let own = own.filter(|port| is_closed(&container.guard, *port, masked.contains(port)));
    let of_docker = docker_ports.filter(|port| is_closed(&container.guard, *port, false));
    describe_closed(
        &container.party.shown(None, false).name,
        own.chain(of_docker),
    )
}

/// Describes the published ports of a new service that its own policy closes.
pub fn ports_closed_by(
    policy: Policy,
    service: &str,
    ports: impl Iterator<Item = Port>,
) -> Option<Advice> {
    let guard = Guard {
        policies: vec![(policy.into(), Match::Yes)],
        ..Guard::default()
    };
    describe_closed(
        service,
        ports.filter(|port| is_closed(&guard, *port, false)),
    )
}

fn describe_closed(name: &str, ports: impl Iterator<Item = Port>) -> Option<Advice> {
    let ports = BTreeSet::from_iter(ports.map(|port| port.to_string()));
    let remedy = match (ports.first()?, ports.len()) {
        (port, 1) => format!("add outside,port={port} to allow-from"),
        _ => "add outside with these ports to allow-from".to_owned(),
    };
    Some(advice(
        format!(
            "port {} of {name} is published, but no client is allowed",
            some_of(&ports)
        ),
        remedy,
    ))
}

fn is_closed(guard: &Guard, port: Port, is_masked: bool) -> bool {
    let lists = guard.lists(Direction::From, Assumption::Best);
    let node = Party::NodeClient {
        name: String::new(),
        addresses: Arc::default(),
    };
    let machines = lists
        .subnets()
        .map(Some)
        .chain([None])
        .map(|subnet| (&Party::Outside, subnet));
    let mut clients = machines.chain((!is_masked).then_some((&node, None)));
    clients.all(|(party, subnet)| {
        lists.towards_subnet(party, subnet).decide(port).outcome == Outcome::Denied
    })
}
