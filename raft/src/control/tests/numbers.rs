use futures_util::future::BoxFuture;
use weft_model::command::{Object, ServiceSpec};
use weft_model::{BackendNumbers, ServiceId};

use super::cluster::shut;
use super::*;

/// Source that returns fixed statistics.
struct FixedStatistics(NumbersOf);

impl NumbersSource for FixedStatistics {
    fn numbers(&self, _service: ServiceId) -> BoxFuture<'static, NumbersOf> {
        let known = self.0.clone();
        Box::pin(async move { known })
    }

    fn test_tunnel(&self, _node: NodeId) -> BoxFuture<'static, Option<bool>> {
        Box::pin(async { Some(false) })
    }
}

fn taken(connections_total: u64) -> BackendNumbers {
    BackendNumbers {
        connections_total,
        ..BackendNumbers::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn statistics_reach_every_node() {
    let first = TestAgent::first().await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    let other = TestAgent::joined(&first, Role::Worker).await;
    let made = first.network("web").await.unwrap();
    let Object::Network(network) = made.object else {
        panic!("no network");
    };
    let service = ServiceId::new(fresh());
    let spec = ServiceSpec {
        id: service,
        networks: vec![network.id],
        ..weft_model::state::testing::service_spec(1, &[1], "shop")
    };
    let create = Command::CreateService(Box::new(spec));
    first.plane.propose(create, LONG).await.unwrap();
    let mut ids = Vec::new();
    let mut last = 0;
    for (name, host) in [("c1", &first), ("c2", &worker), ("c3", &other)] {
        let mut command = create_endpoint(name, network.id, host.id());
        let Command::CreateEndpoint(spec) = &mut command else {
            panic!("no endpoint");
        };
        spec.service = Some(service);
        ids.push(spec.id);
        last = first.plane.propose(command, LONG).await.unwrap().revision;
    }
    for host in [&first, &worker, &other] {
        host.plane.wait_revision(last, LONG).await.unwrap();
    }
    // The third node has no source yet, and the second also reports a backend of another node.
    let of = |number: usize| (ids[number], Ok(taken(10 + number as u64)));
    first
        .plane
        .provide_numbers(Arc::new(FixedStatistics([of(0)].into())));
    let forged = (ids[0], Ok(taken(99)));
    let source = FixedStatistics([of(1), forged].into());
    worker.plane.provide_numbers(Arc::new(source));

    let found = first.plane.others_numbers(service).await.unwrap();
    assert_eq!(found.len(), 2);
    assert_eq!(found[&ids[1]], Ok(taken(11)));
    assert!(found[&ids[2]].is_err(), "{found:?}");
    let found = worker.plane.others_numbers(service).await.unwrap();
    assert_eq!(found.len(), 2);
    assert_eq!(found[&ids[0]], Ok(taken(10)));

    // Any node can test its tunnel to any other one.
    assert_eq!(other.plane.test_tunnel(worker.id()).await, Some(false));
    assert_eq!(worker.plane.test_tunnel(other.id()).await, None);

    // A worker cannot query another worker, and a stopped node causes no long wait.
    let running = worker.plane.inner.running().unwrap();
    let request = Request::OwnNumbers(service);
    let answer = running.ask(other.addr(), other.id(), &request, LONG).await;
    assert!(
        matches!(answer, Ok(Response::Failed(Failure::Unauthorised(_)))),
        "{answer:?}"
    );
    let gone = worker.id();
    worker.plane.shutdown().await;
    let found = first.plane.others_numbers(service).await.unwrap();
    let why = found[&ids[1]].as_ref().unwrap_err();
    let name = first.plane.with_view(|view| view.nodes[&gone].name.clone());
    assert!(why.contains(&name), "{why}");
    shut([first, other]).await;
}
