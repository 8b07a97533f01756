use weft_model::command::Object;

use super::cluster::{leading, shut, three_managers, voters};
use super::*;

fn role(host: &TestAgent) -> Option<Role> {
    host.plane.membership().map(|member| member.role)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn role_changes_while_running() {
    let first = TestAgent::first().await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    let session = worker.plane.inner.running().unwrap();
    let set = |host: NodeId, role| first.plane.set_role(host, role, LONG);
    assert!(set(worker.id(), Role::Manager).await.unwrap());
    assert_eq!(role(&worker), Some(Role::Manager));
    assert_eq!(voters(&first), 2);
    worker.network("by-a-manager").await.unwrap();
    worker.plane.token(Role::Manager).await.unwrap();
    // The membership is unchanged, so other nodes' connections to it stay open.
    let now = worker.plane.inner.running().unwrap();
    assert!(Arc::ptr_eq(&now, &session));
    drop((session, now));

    let worker = worker.restarted().await;
    assert_eq!(role(&worker), Some(Role::Manager));
    until("it is heard of again", || {
        let quorum = first.plane.status().managers;
        quorum.total == 2 && quorum.reachable == 2
    })
    .await;
    // The first one is demoted by the second, whichever of them leads.
    let demoted = worker.plane.set_role(first.id(), Role::Worker, LONG).await;
    assert!(demoted.unwrap());
    until("it is a worker", || role(&first) == Some(Role::Worker)).await;
    until("it has no log", || {
        !crate::store::Store::is_present(first.dir.path())
    })
    .await;
    let last = worker.plane.set_role(worker.id(), Role::Worker, LONG).await;
    let last = last.unwrap_err().to_string();
    assert!(last.contains("the last manager"), "{last}");
    first.network("by-a-worker").await.unwrap();
    let refused = first.plane.token(Role::Manager).await.unwrap_err();
    assert!(matches!(refused, ProposeError::Forbidden { .. }));
    let first = first.restarted().await;
    assert_eq!(role(&first), Some(Role::Worker));
    first.network("after-a-restart").await.unwrap();
    converged(&[&worker, &first]).await;
    shut([worker, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn demoted_manager_can_return_at_once() {
    let first = TestAgent::first().await;
    let second = TestAgent::joined(&first, Role::Manager).await;
    until("two voters", || voters(&first) == 2).await;
    for round in 0..5 {
        let moment = Duration::from_millis(round);
        let demoted = first.plane.set_role(second.id(), Role::Worker, moment);
        // Whether the demotion is complete does not matter.
        drop(demoted.await);
        let back = first.plane.set_role(second.id(), Role::Manager, LONG).await;
        assert!(back.unwrap(), "round {round}");
        first.network(&format!("after{round}")).await.unwrap();
    }
    assert_eq!(role(&second), Some(Role::Manager));
    shut([first, second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn returned_manager_counts_for_a_demotion() {
    let mut managers = Vec::from(three_managers().await);
    let leader = managers.remove(leading(&managers).await);
    let (absent, demoted) = (managers.remove(0), managers.remove(0));
    let id = absent.id();
    let running = leader.plane.inner.running().unwrap();
    let reachable = || leader.plane.status().managers.reachable;
    absent.plane.shutdown().await;
    until("it is down", || running.is_down(id) && reachable() == 2).await;
    let absent = absent.restarted().await;
    until("it answers", || reachable() == 3).await;
    let set = leader.plane.set_role(demoted.id(), Role::Worker, LONG);
    assert!(set.await.unwrap());
    drop(running);
    shut([leader, absent, demoted]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn demoted_leader_hands_over() {
    let managers = three_managers().await;
    let leading = leading(&managers).await;
    let (leader, other) = (&managers[leading], &managers[(leading + 1) % 3]);
    let began = Instant::now();
    let demoted = other.plane.set_role(leader.id(), Role::Worker, LONG).await;
    assert!(demoted.unwrap());
    other.network("next").await.unwrap();
    println!(
        "a leader was demoted and the next one wrote after {:?}",
        began.elapsed()
    );
    until("it is a worker", || role(leader) == Some(Role::Worker)).await;
    leader.network("through-others").await.unwrap();
    until("two managers", || other.plane.status().managers.total == 2).await;
    let back = other.plane.set_role(leader.id(), Role::Manager, LONG).await;
    assert!(back.unwrap());
    assert_eq!(role(leader), Some(Role::Manager));
    shut(managers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn workers_leave_demoted_manager() {
    let mut managers = Vec::from(three_managers().await);
    let worker = TestAgent::joined(&managers[0], Role::Worker).await;
    let network = |made: CommandResult| match made.object {
        Object::Network(row) => row.id,
        other => panic!("{other:?}"),
    };
    let web = network(managers[0].network("web").await.unwrap());
    let own = create_endpoint("own", web, worker.id());
    worker.plane.propose(own, LONG).await.unwrap();
    let serves = |host: &TestAgent| {
        let running = host.plane.inner.running();
        running.is_some_and(|running| running.sessions.count() > 0)
    };
    for round in 0..2 {
        until("it follows one", || managers.iter().any(serves)).await;
        let at = managers.iter().position(serves).unwrap();
        let demoted = managers.remove(at);
        let set = managers[0].plane.set_role(demoted.id(), Role::Worker, LONG);
        assert!(set.await.unwrap());
        until("it is a worker", || role(&demoted) == Some(Role::Worker)).await;
        let name = format!("other{round}");
        let other = create_endpoint(&name, web, managers[0].id());
        let made = managers[0].plane.propose(other, LONG).await.unwrap();
        worker
            .plane
            .wait_revision(made.revision, LONG)
            .await
            .unwrap();
        let known = worker.plane.with_view(|view| view.endpoints.len());
        assert_eq!(known, round + 2);
        until("nobody follows it", || !serves(&demoted)).await;
        shut([demoted]).await;
    }
    shut(managers.into_iter().chain([worker])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn promoted_manager_detects_a_loss() {
    let first = TestAgent::first().await;
    let second = TestAgent::joined(&first, Role::Worker).await;
    let promoted = first.plane.set_role(second.id(), Role::Manager, LONG);
    assert!(promoted.await.unwrap());
    until("both answer", || {
        second.plane.status().managers.reachable == 2
    })
    .await;
    let gone = first.id();
    first.plane.shutdown().await;
    until("it is alone", || {
        let status = second.plane.status();
        let peer = status.peers.iter().find(|peer| peer.node == gone);
        status.managers.reachable == 1 && peer.is_some_and(|peer| !peer.reachable)
    })
    .await;
    second.plane.take_over(None).await.unwrap();
    second.network("after").await.unwrap();
    shut([second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn isolated_leader_gives_no_tokens() {
    let mut managers = Vec::from(three_managers().await);
    let at = leading(&managers).await;
    let leader = managers.remove(at);
    let worker = TestAgent::joined(&leader, Role::Worker).await;
    until("the worker knows it", || {
        worker.plane.status().leader == Some(leader.id())
    })
    .await;
    let id = leader.id();
    for other in &managers {
        other.plane.inner.running().unwrap().stop().await;
    }
    // openraft still reports it as the leader.
    until("it says so", || leader.plane.status().leader.is_none()).await;
    until("and the worker", || worker.plane.status().leader.is_none()).await;
    let running = leader.plane.inner.running().unwrap();
    assert!(running.group().unwrap().leader().is_some());
    let refused = leader.plane.token(Role::Worker).await.unwrap_err();
    assert!(
        matches!(refused, ProposeError::NoLeader(Quorum { reachable: 1, .. })),
        "{id}: {refused}"
    );
    drop(running);
    shut([leader, worker]).await;
}
