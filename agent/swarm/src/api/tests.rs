//! A state machine for the tests of the routes, and tests of errors and lookups.

use std::sync::Arc;

use axum::response::IntoResponse;
use serde_json::{Value, json};
use weft_api::types::{ApiError, ErrorCode};
use weft_model::command::{Command, NodeSpec, ServiceSpec};
use weft_model::state::State;
use weft_model::state::testing::{
    init_cluster, network_spec, node_id, node_spec, port, proposal, service_id, service_spec,
};
use weft_model::workload::{Definition, FileKind, FileSpec, Hidden, WorkloadCommand};
use weft_model::{FileId, NodeId, PublishMode, Role};
use weft_tasks::spec::Spec;
use weft_tasks::validate;
use weft_tasks::version::Versions;

use super::call::Failure;
use super::cluster::Cluster;

/// The manager h1, the worker h2 and the network `app`.
pub(super) struct World(State);

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self(State::new());
        let init = init_cluster();
        let worker = node_spec(2, Role::Worker);
        for command in [
            Command::Init(Box::new(init)),
            Command::AddNode(Box::new(worker)),
            Command::CreateNetwork(network_spec(1, "app").into()),
        ] {
            world.apply(command).unwrap();
        }
        world
    }

    fn apply(&mut self, command: Command) -> Result<(), ApiError> {
        let index = self.0.view().revision + 1;
        let (outcome, _) = self.0.apply(index, &proposal(index, command));
        outcome.map(drop).map_err(ApiError::from)
    }

    pub(super) fn submit(&mut self, command: WorkloadCommand) -> Result<(), ApiError> {
        self.apply(Command::Workload(Box::new(command)))
    }

    /// Creates or updates a service on `app`.
    pub(super) fn put(&mut self, number: u8, spec: &Spec) -> Result<(), ApiError> {
        let known = self.0.workloads().services.get(&service_id(number));
        let base = known.map(|row| row.stamp.version);
        self.submit(WorkloadCommand::Put {
            base,
            definition: definition(number, spec),
        })
    }

    /// Creates a secret or config with the content `hush`.
    pub(super) fn put_file(
        &mut self,
        number: u8,
        kind: FileKind,
        name: &str,
    ) -> Result<(), ApiError> {
        self.submit(WorkloadCommand::PutFile {
            id: FileId::new([number; 10]),
            base: None,
            spec: FileSpec {
                kind,
                name: name.to_owned(),
                labels: [].into(),
                is_template: false,
            },
            data: Some(Hidden(b"hush"[..].into())),
        })
    }

    pub(super) fn cluster(&self) -> Cluster {
        Cluster {
            view: Arc::new(self.0.view().clone()),
            workloads: self.0.workloads().clone(),
            versions: Arc::new(Versions::of(self.0.workloads())),
        }
    }
}

fn definition(number: u8, spec: &Spec) -> Box<Definition> {
    let ports = spec.ports(PublishMode::Ingress);
    Box::new(Definition {
        pin: None,
        is_safe_by_default: false,
        release: None,
        spec: Hidden(spec.to_json().into()),
        registry_auth: Hidden::default(),
        service: ServiceSpec {
            ports: ports
                .map(|it| port(it.published_port, it.target_port))
                .collect(),
            ..service_spec(number, &[1], &spec.name)
        },
        files: [].into(),
    })
}

/// Completes fields to the spec of a service `web`.
pub(super) fn spec(mut fields: Value) -> Spec {
    if fields["Name"].is_null() {
        fields["Name"] = "web".into();
    }
    fields["TaskTemplate"]["ContainerSpec"]["Image"] = "box".into();
    validate::parse(fields.to_string().as_bytes()).unwrap().0
}

#[test]
fn error_codes_get_swarms_statuses() {
    for code in ErrorCode::ALL {
        let wanted = match code {
            ErrorCode::Invalid | ErrorCode::Conflict | ErrorCode::InUse | ErrorCode::Exhausted => {
                400
            }
            ErrorCode::NotFound => 404,
            ErrorCode::AlreadyMember => 409,
            ErrorCode::Failed => 500,
            ErrorCode::Unsupported => 501,
            ErrorCode::NotMember | ErrorCode::Locked | ErrorCode::NoLeader => 503,
            ErrorCode::TimedOut => 504,
        };
        let failure = Failure::from(ApiError::new(code, "why"));
        assert_eq!(
            (failure.status.as_u16(), &*failure.message),
            (wanted, "why"),
            "{code:?}"
        );
    }
}

/// The status depends on the words of a refusal, so these come from the state machine.
#[test]
fn conflicts_get_swarms_statuses() {
    let mut world = World::new();
    let published = |name: &str| {
        spec(
            json!({"Name": name, "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}}),
        )
    };
    world.put(1, &published("web")).unwrap();
    world.put_file(1, FileKind::Secret, "key").unwrap();
    let stale = WorkloadCommand::Put {
        base: Some(1),
        definition: definition(1, &published("web")),
    };
    let network = Command::CreateNetwork(network_spec(2, "app").into());
    for (what, outcome, wanted) in [
        ("name of a service", world.put(2, &spec(json!({}))), 409),
        (
            "name of a secret",
            world.put_file(2, FileKind::Secret, "key"),
            409,
        ),
        ("name of a network", world.apply(network), 409),
        ("stale version", world.submit(stale), 500),
        ("port", world.put(3, &published("other")), 400),
    ] {
        let failure = Failure::from(outcome.expect_err(what));
        assert_eq!(failure.status.as_u16(), wanted, "{what}: {failure:?}");
    }
}

#[tokio::test]
async fn failure_is_one_line_of_json() {
    let response = Failure::from("bad\n\u{1b}[2Jname".to_owned()).into_response();
    assert_eq!(response.status(), 400);
    let body = axum::body::to_bytes(response.into_body(), 1000)
        .await
        .unwrap();
    let body: Value = serde_json::from_slice(&body).unwrap();
    let message = body["message"].as_str().unwrap();
    assert!(
        message.starts_with("bad") && message.ends_with("name"),
        "{message}"
    );
    assert!(!message.contains(char::is_control), "{message:?}");
}

#[test]
fn objects_are_found_by_id_then_name_then_prefix() {
    let mut world = World::new();
    let ids = [[7; 10], [7, 7, 7, 7, 7, 8, 8, 8, 8, 8]].map(NodeId::new);
    let [first, second] = ids.map(|id| id.to_string());
    // The second node is named like the start of the first one's ID.
    for (number, id, name) in [(3, ids[0], "h3"), (4, ids[1], &first[..14])] {
        let node = NodeSpec {
            id,
            name: name.to_owned(),
            ..node_spec(number, Role::Worker)
        };
        world.apply(Command::AddNode(Box::new(node))).unwrap();
    }
    let cluster = world.cluster();
    for (wanted, found) in [
        (&*first, Ok(ids[0])),
        ("H2", Ok(node_id(2))),
        (&first[..14], Ok(ids[1])),
        (&first[..13], Ok(ids[0])),
        (&second[..13], Ok(ids[1])),
        (&first[..4], Err(400)),
        (&first[..3], Err(404)),
        ("h", Err(404)),
        ("", Err(404)),
    ] {
        let node = cluster.node(wanted).map(|node| node.id);
        assert_eq!(node.map_err(|it| it.status.as_u16()), found, "{wanted}");
    }
}

#[test]
fn excess_readers_are_refused_until_one_ends() {
    let readers = Arc::new(tokio::sync::Semaphore::new(1));
    let open = || super::call::streamed(&readers, |_| std::future::pending());
    let first = open().unwrap();
    assert_eq!(open().unwrap_err().status, 429);
    drop(first);
    assert!(open().is_ok());
}
