use weft_model::command::{
    Command, EndpointChange, EndpointSpec, NetworkSpec, Proposal, ServiceSpec,
};
use weft_model::state::State;
use weft_model::state::testing::*;
use weft_model::{Driver, Endpoint, Role, Route, Service, View};

use super::plan;

/// A history of a cluster with manager 1 and the workers 2 and 3.
#[derive(Clone)]
struct TestHistory(State);

impl TestHistory {
    fn new() -> Self {
        let mut history = Self(State::new());
        let init = init_cluster();
        history.run(Command::Init(Box::new(init)));
        for number in [2, 3] {
            let spec = node_spec(number, Role::Worker);
            history.run(Command::AddNode(Box::new(spec)));
        }
        history
    }

    fn apply(&mut self, by: Option<u8>, command: Command) -> Result<(), String> {
        let index = self.0.view().revision + 1;
        let proposal = Proposal {
            by: by.map(node_id),
            ..proposal(index, command)
        };
        let (outcome, _) = self.0.apply(index, &proposal);
        outcome.map(drop).map_err(|refusal| refusal.message)
    }

    fn run(&mut self, command: Command) {
        self.apply(None, command).unwrap();
    }

    fn network(&mut self, spec: NetworkSpec) {
        self.run(Command::CreateNetwork(Box::new(spec)));
    }

    fn attach(&mut self, node: u8, spec: EndpointSpec) {
        let node = node_id(node);
        self.run(Command::CreateEndpoint(Box::new(EndpointSpec {
            node,
            ..spec
        })));
    }

    /// Returns the state as restored from a backup.
    fn restored(&self) -> Self {
        let mut restored = self.clone();
        restored.0.advance(1_000_000);
        restored
    }

    /// Registers a worker's endpoints, and returns the refusals.
    fn register(&mut self, lost: &Self, node: u8) -> Vec<String> {
        let plan = plan::replacement(lost.0.view(), self.0.view(), node_id(node));
        let claims = plan.into_iter().flatten();
        let tried = claims.map(|claim| {
            let first = self.apply(Some(node), claim.command);
            first.or_else(|reason| {
                claim
                    .fallback
                    .map_or(Err(reason), |it| self.apply(Some(node), it))
            })
        });
        tried.filter_map(Result::err).collect()
    }

    /// Returns the networks, services and endpoints without their revisions.
    fn rows(&self) -> View {
        let mut view = View {
            revision: 0,
            nodes: Default::default(),
            ..self.0.view().clone()
        };
        for row in view.networks.values_mut() {
            let row = std::sync::Arc::make_mut(row);
            row.revision = 0;
            row.created_ms = 0;
        }
        for row in view.services.values_mut() {
            *row = Service {
                revision: 0,
                ..Service::clone(row)
            }
            .into();
        }
        for row in view.endpoints.values_mut() {
            *row = Endpoint {
                revision: 0,
                ..Endpoint::clone(row)
            }
            .into();
        }
        view
    }
}

fn backend(number: u32, network: u8, name: &str, service: u8) -> EndpointSpec {
    EndpointSpec {
        service: Some(service_id(service)),
        ..endpoint_spec(number, network, name)
    }
}

fn published(number: u8, network: u8) -> Command {
    Command::CreateService(Box::new(ServiceSpec {
        ports: vec![port(8080, 80)],
        ..service_spec(number, &[network], "site")
    }))
}

#[test]
fn later_rows_return_with_their_addresses() {
    let mut lost = TestHistory::new();
    lost.network(network_spec(1, "web"));
    lost.attach(2, endpoint_spec(1, 1, "early"));
    let mut now = lost.restored();
    lost.network(NetworkSpec {
        driver: Driver::HostOverlay,
        ipv6: true,
        ..network_spec(2, "shop")
    });
    let host = Some(endpoint_spec(99, 2, "").attachment);
    lost.attach(
        3,
        EndpointSpec {
            host: host.clone(),
            ..endpoint_spec(2, 2, "db")
        },
    );
    lost.run(published(1, 2));
    lost.attach(
        2,
        EndpointSpec {
            host,
            ..backend(3, 2, "site1", 1)
        },
    );
    let change = Box::new(EndpointChange {
        name: Some("renamed".to_owned()),
        aliases_add: vec!["alias".to_owned()],
        ..EndpointChange::default()
    });
    lost.run(Command::UpdateEndpoint {
        id: endpoint_id(1),
        change,
    });

    for node in [2, 3] {
        assert_eq!(now.register(&lost, node), [""; 0]);
    }
    assert_eq!(now.rows(), lost.rows());
    assert!(
        plan::replacement(lost.0.view(), now.0.view(), node_id(2))
            .iter()
            .all(Vec::is_empty)
    );
}

#[test]
fn redeployed_stack_replaces_the_former() {
    let mut lost = TestHistory::new();
    lost.network(network_spec(1, "web"));
    lost.run(published(1, 1));
    lost.attach(3, backend(1, 1, "site1", 1));
    let mut now = lost.restored();
    lost.run(Command::RemoveEndpoint { id: endpoint_id(1) });
    lost.run(Command::RemoveService { id: service_id(1) });
    lost.run(Command::RemoveNetwork { id: network_id(1) });
    lost.network(network_spec(2, "web"));
    lost.run(published(2, 2));
    lost.attach(2, backend(2, 2, "site1", 2));

    // A worker cannot displace another node's endpoint.
    assert!(!now.register(&lost, 2).is_empty());
    assert!(now.0.view().endpoints.contains_key(&endpoint_id(1)));
    for node in [3, 2] {
        assert_eq!(now.register(&lost, node), [""; 0]);
    }
    assert_eq!(now.rows(), lost.rows());
}

#[test]
fn reassigned_addresses_are_refused() {
    let mut lost = TestHistory::new();
    lost.network(network_spec(1, "web"));
    let mut now = lost.restored();
    lost.run(published(1, 1));
    lost.attach(2, backend(1, 1, "late", 1));
    now.attach(3, endpoint_spec(2, 1, "first"));
    now.attach(3, endpoint_spec(3, 1, "second"));
    let before = now.rows();
    let [service, endpoint] = now.register(&lost, 2).try_into().unwrap();
    assert!(service.contains("in use by endpoint first"), "{service}");
    assert!(endpoint.contains("in use by endpoint second"), "{endpoint}");
    assert_eq!(now.rows(), before);
}

#[test]
fn worker_restores_network_without_routes() {
    let mut lost = TestHistory::new();
    let mut now = lost.restored();
    lost.network(NetworkSpec {
        subnets: vec![subnet("10.7.0.0/24")],
        routes: vec![Route {
            destination: net("10.9.0.0/16"),
            via: "10.7.0.200".parse().unwrap(),
        }],
        ..network_spec(1, "web")
    });
    lost.attach(2, endpoint_spec(1, 1, "a"));
    assert_eq!(now.register(&lost, 2), [""; 0]);
    assert_eq!(now.rows().endpoints, lost.rows().endpoints);
    assert_eq!(now.0.view().networks[&network_id(1)].routes, []);
}
