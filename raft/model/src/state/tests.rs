use super::strategies::any_command;
use super::testing::*;
use super::*;
use crate::codec::{decode, encode};
use crate::command::{EndpointSpec, NetworkSpec, NodeChange, RefusalKind, ServiceSpec};
use crate::replay::{ADDRESS_RANGES, ENDPOINT_PORTS, HOST_PORTS, WRITTEN_NAMES};
use crate::rows::{Endpoint, Network, Service};

mod backend;
mod ca;
mod cluster;
mod encrypted_ports;
mod encryption;
mod endpoint;
mod endpoint_change;
mod enforced;
mod floating_ip;
mod growth;
mod host;
mod host_ports;
mod ingress;
mod ingress_growth;
mod kept;
mod mode;
mod moves;
mod names;
mod network;
mod node;
mod oracle;
mod permissions;
mod policy;
mod pool;
mod ports;
mod properties;
mod protocol;
mod ranges;
mod requests;
mod service;

/// A state, and a replica that knows only the changes.
pub(super) struct ReplicatedState {
    pub(super) state: State,
    replica: View,
    requests: u64,
}

impl ReplicatedState {
    pub(super) fn new() -> Self {
        Self {
            state: State::new(),
            replica: View::default(),
            requests: 0,
        }
    }

    /// Returns a cluster after [`init_cluster`], with nodes 1 (manager) and 2 (worker).
    pub(super) fn cluster() -> Self {
        let mut pair = Self::new();
        pair.done(Command::Init(Box::new(init_cluster())));
        pair.done(Command::AddNode(Box::new(node_spec(
            2,
            crate::rows::Role::Worker,
        ))));
        pair
    }

    /// Raises the protocol of both nodes of [`Self::cluster`].
    pub(super) fn upgrade(&mut self, protocol: u16) {
        for id in [1, 2].map(node_id) {
            let change = Box::new(NodeChange {
                protocol: Some(protocol),
                ..NodeChange::default()
            });
            self.done(Command::UpdateNode { id, change });
        }
    }

    pub(super) fn apply(&mut self, command: Command) -> Outcome {
        self.requests += 1;
        let proposal = proposal(self.requests, command);
        let index = self.state.view().revision + 1;
        let before = self.state.clone();
        let (outcome, changes) = self.state.apply(index, &proposal);
        self.replica.apply(index, &changes);
        assert_eq!(&self.replica, self.state.view());
        if let Err(refusal) = &outcome {
            assert_eq!(changes, []);
            assert_eq!(self.state.secrets, before.secrets);
            assert!(!refusal.message.contains('\n') && refusal.message.len() < 1000);
            let mut unchanged = before.view;
            unchanged.revision = index;
            assert_eq!(&unchanged, self.state.view());
        }
        outcome
    }

    pub(super) fn done(&mut self, command: Command) -> Object {
        self.apply(command).unwrap().object
    }

    pub(super) fn refused(&mut self, command: Command) -> (RefusalKind, String) {
        let refusal = self.apply(command).unwrap_err();
        (refusal.kind, refusal.message)
    }

    pub(super) fn network(&mut self, spec: NetworkSpec) -> Arc<Network> {
        match self.done(Command::CreateNetwork(Box::new(spec))) {
            Object::Network(network) => network,
            other => panic!("not a network: {other:?}"),
        }
    }

    pub(super) fn endpoint(&mut self, spec: EndpointSpec) -> Arc<Endpoint> {
        match self.done(Command::CreateEndpoint(Box::new(spec))) {
            Object::Endpoint(endpoint) => endpoint,
            other => panic!("not an endpoint: {other:?}"),
        }
    }

    pub(super) fn service(&mut self, spec: ServiceSpec) -> Arc<Service> {
        match self.done(Command::CreateService(Box::new(spec))) {
            Object::Service(service) => service,
            other => panic!("not a service: {other:?}"),
        }
    }

    pub(super) fn node(&self, number: u8) -> &Node {
        &self.state.view().nodes[&node_id(number)]
    }
}

/// Returns the addresses of a service, one word per network.
pub(super) fn vips(service: &Service) -> Vec<String> {
    let networks = service.networks.iter();
    let words = networks.map(|on| {
        let vips = on.vips().map(|vip| vip.to_string());
        vips.reduce(|v4, v6| format!("{v4} {v6}"))
    });
    words
        .map(|vips| vips.unwrap_or("none".to_owned()))
        .collect()
}
