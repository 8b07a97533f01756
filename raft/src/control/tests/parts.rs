use std::collections::BTreeSet;

use weft_model::WatchItem;

use super::cluster::{leader_of, shut, three_managers};
use super::*;

async fn endpoint(host: &TestAgent, name: &str, network: NetworkId) -> Revision {
    let command = create_endpoint(name, network, host.id());
    host.plane.propose(command, LONG).await.unwrap().revision
}

async fn network(host: &TestAgent, name: &str) -> NetworkId {
    id_of(host.network(name).await.unwrap())
}

/// Creates a network with capacity for thousands of endpoints.
async fn large_network(host: &TestAgent) -> NetworkId {
    let mut command = create_network("large");
    if let Command::CreateNetwork(spec) = &mut command {
        spec.subnets = vec![weft_model::command::SubnetSpec {
            cidr: "172.16.0.0/16".parse().unwrap(),
            gateway: None,
            range: None,
        }];
    }
    id_of(host.plane.propose(command, LONG).await.unwrap())
}

fn id_of(made: CommandResult) -> NetworkId {
    match made.object {
        weft_model::command::Object::Network(row) => row.id,
        other => panic!("{other:?}"),
    }
}

fn names(view: &View) -> BTreeSet<String> {
    let rows = view.endpoints.values();
    rows.map(|row| row.name.clone()).collect()
}

async fn has(host: &TestAgent, at: Revision, wanted: &[&str]) {
    host.plane.wait_revision(at, LONG).await.unwrap();
    let wanted: BTreeSet<String> = wanted.iter().map(|name| (*name).to_owned()).collect();
    assert_eq!(host.plane.with_view(names), wanted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn worker_gets_only_relevant_endpoints() {
    let manager = TestAgent::first().await;
    let worker = TestAgent::joined(&manager, Role::Worker).await;
    let (web, db) = (
        network(&manager, "web").await,
        network(&manager, "db").await,
    );
    endpoint(&manager, "a", web).await;
    let last = endpoint(&manager, "b", db).await;
    has(&worker, last, &[]).await;
    let all = worker.plane.everything(LONG).await.unwrap();
    assert_eq!(all.with_view(names).len(), 2);
    // The worker has all endpoints on the network of its own endpoint.
    let last = endpoint(&worker, "c", web).await;
    has(&worker, last, &["a", "c"]).await;
    let mut told = all.subscribe();
    let item = tokio::time::timeout(LONG, told.next()).await.unwrap();
    assert!(matches!(item, Some(WatchItem::Snapshot(_))), "{item:?}");
    until("who looks is told what changes", || {
        all.with_view(names).len() == 3
    })
    .await;
    drop((all, told));
    let again = worker.plane.everything(LONG).await.unwrap();
    assert_eq!(again.with_view(names).len(), 3);
    drop(again);

    // As a manager it has all endpoints, and as a worker only the relevant ones again.
    let changed = manager.plane.set_role(worker.id(), Role::Manager, LONG);
    assert!(changed.await.unwrap());
    until("a manager has everything", || {
        worker.plane.with_view(names).len() == 3
    })
    .await;
    let changed = manager.plane.set_role(worker.id(), Role::Worker, LONG);
    assert!(changed.await.unwrap());
    until("a worker has what concerns it", || {
        worker.plane.with_view(names).len() == 2
    })
    .await;
    shut([worker, manager]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn worker_resumes_with_another_manager() {
    let mut hosts = Vec::from(three_managers().await);
    let worker = TestAgent::joined(&hosts[0], Role::Worker).await;
    let (web, db) = (
        network(&hosts[0], "web").await,
        network(&hosts[0], "db").await,
    );
    endpoint(&worker, "own", web).await;
    endpoint(&hosts[0], "a", db).await;
    for (round, expected) in [(1, vec!["own", "x1"]), (2, vec!["own", "x1", "x2"])] {
        let at = leader_of(&hosts).unwrap_or_default();
        let gone = hosts.remove(at);
        let gone = gone.restarted().await;
        hosts.push(gone);
        let last = endpoint(&hosts[0], &format!("x{round}"), web).await;
        has(&worker, last, &expected).await;
        let last = endpoint(&hosts[0], &format!("y{round}"), db).await;
        has(&worker, last, &expected).await;
    }
    shut(hosts.into_iter().chain([worker])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn slow_worker_loses_its_session() {
    // With this short history the worker cannot catch up by changes.
    let manager = TestAgent::first_with(|config| config.watch.entries = 8).await;
    let worker = TestAgent::joined(&manager, Role::Worker).await;
    let web = large_network(&manager).await;
    let last = endpoint(&worker, "own", web).await;
    has(&worker, last, &["own"]).await;
    let running = worker.plane.inner.running().unwrap();
    running.cut().await;
    let opening = crate::wire::Opening::WatchPart {
        from: running.hub.part().map(Box::new),
    };
    let opening = codec::encode(&opening).unwrap();
    let to = manager.addr();
    let open = running.transport.open(to, None, opening, LONG);
    let mut stream = open.await.unwrap();
    stream.recv().await.unwrap().unwrap();

    // More than the connection buffers for a slow reader.
    let lanes = (0..8).map(|lane| {
        let (plane, node) = (manager.plane.clone(), manager.id());
        async move {
            for number in 0..100 {
                let mut command = create_endpoint(&format!("c{lane}-{number}"), web, node);
                let Command::CreateEndpoint(spec) = &mut command else {
                    unreachable!()
                };
                spec.kind = EndpointKind::Run {
                    command: vec!["x".repeat(weft_model::limits::COMMAND_BYTES)],
                    detached: true,
                };
                plane.propose(command, LONG).await.unwrap();
            }
        }
    });
    futures_util::future::join_all(lanes).await;
    let sessions = &manager.plane.inner.running().unwrap().sessions;
    until("it is left alone", || sessions.count() == 0).await;

    running.follow_again();
    worker
        .plane
        .wait_revision(manager.revision(), LONG)
        .await
        .unwrap();
    assert_eq!(
        worker.plane.with_view(names),
        manager.plane.with_view(names)
    );
    drop((stream, running));
    shut([worker, manager]).await;
}
