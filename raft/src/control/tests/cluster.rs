use weft_model::Change;
use weft_model::command::Object;

use super::*;

pub(super) async fn three_managers() -> [TestAgent; 3] {
    let first = TestAgent::first().await;
    let second = TestAgent::joined(&first, Role::Manager).await;
    let third = TestAgent::joined(&first, Role::Manager).await;
    let hosts = [first, second, third];
    until("three voters", || voters(&hosts[0]) == 3).await;
    hosts
}

pub(super) fn voters(host: &TestAgent) -> usize {
    let running = host.plane.inner.running().unwrap();
    running
        .group()
        .unwrap()
        .metrics()
        .committed_membership_config
        .voter_ids()
        .count()
}

pub(super) async fn shut(hosts: impl IntoIterator<Item = TestAgent>) {
    for host in hosts {
        host.plane.shutdown().await;
    }
}

pub(super) fn leader_of(hosts: &[TestAgent]) -> Option<usize> {
    hosts.iter().position(TestAgent::leads)
}

/// Returns the leader's index. Waits for it, because a busy machine may cause an election at any time.
pub(super) async fn leading(hosts: &[TestAgent]) -> usize {
    let deadline = Instant::now() + LONG;
    loop {
        if let Some(at) = leader_of(hosts) {
            return at;
        }
        assert!(Instant::now() < deadline, "no leader");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn all_nodes_converge() {
    let managers = three_managers().await;
    let workers = [
        TestAgent::joined(&managers[0], Role::Worker).await,
        TestAgent::joined(&managers[1], Role::Worker).await,
    ];
    let all: Vec<&TestAgent> = managers.iter().chain(&workers).collect();
    for (number, host) in all.iter().enumerate() {
        let made = host.network(&format!("from-{number}")).await.unwrap();
        host.plane.wait_revision(made.revision, LONG).await.unwrap();
    }
    converged(&all).await;
    let view = all[0].plane.with_view(View::clone);
    assert_eq!(view.nodes.len(), 5);
    assert_eq!(view.networks.len(), 6);
    let names: std::collections::BTreeSet<_> = view.nodes.values().map(|n| &n.name).collect();
    assert_eq!(names.len(), 5);
    let mut ids: Vec<u64> = view
        .nodes
        .values()
        .map(|n| n.raft_id)
        .filter(|id| *id > 0)
        .collect();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 3);
    drop(all);
    shut(managers.into_iter().chain(workers)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn worker_catches_up_on_request() {
    let first = TestAgent::first().await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    for number in 0..20 {
        let made = first.network(&format!("n{number}")).await.unwrap();
        let deadline = Instant::now() + LONG;
        while !worker.plane.catch_up().await {
            assert!(Instant::now() < deadline, "no response from the leader");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert!(worker.revision() >= made.revision);
    }
    shut([first, worker]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn writes_survive_a_leader_loss() {
    let mut hosts = Vec::from(three_managers().await);
    let worker = TestAgent::joined(&hosts[0], Role::Worker).await;
    let made = hosts[1].network("before").await.unwrap();
    worker
        .plane
        .wait_revision(made.revision, LONG)
        .await
        .unwrap();
    let at = leading(&hosts).await;
    let TestAgent { dir, plane } = hosts.remove(at);
    // No shutdown, so there is no leadership transfer.
    drop(plane);
    let began = Instant::now();
    worker.network("after-by-worker").await.unwrap();
    let by_worker = began.elapsed();
    let made = hosts[0].network("after-by-manager").await.unwrap();
    println!("writes again after {by_worker:?}");
    worker
        .plane
        .wait_revision(made.revision, LONG)
        .await
        .unwrap();

    // The former leader returns and catches up.
    let plane = reopened(dir.path()).await;
    let leader = TestAgent { dir, plane };
    leader
        .plane
        .wait_revision(made.revision, LONG)
        .await
        .unwrap();
    hosts.push(leader);
    let all: Vec<&TestAgent> = hosts.iter().chain([&worker]).collect();
    converged(&all).await;
    drop(all);
    shut(hosts.into_iter().chain([worker])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn missing_quorum_fails_only_changes() {
    let hosts = three_managers().await;
    hosts[0].network("web").await.unwrap();
    converged(&hosts.iter().collect::<Vec<_>>()).await;
    let [first, second, third] = hosts;
    second.plane.shutdown().await;
    third.plane.shutdown().await;
    until("the others are missed", || {
        first.plane.status().managers.reachable == 1
    })
    .await;
    let error = first
        .plane
        .propose(create_network("db"), Duration::from_secs(1))
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "no leader: 1 of 3 managers reachable, 2 needed"
    );
    assert_eq!(first.plane.with_view(|view| view.networks.len()), 2);
    let first = first.restarted().await;
    assert_eq!(
        first.plane.with_view(|view| view.networks.len()),
        2,
        "read without a quorum"
    );
    first.plane.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn invalid_token_changes_nothing() {
    let host = TestAgent::first().await;
    let other = TestAgent::first().await;
    let joiner = TestAgent::idle().await;
    let good = host.join_request(Role::Worker).await;

    let mut wrong = good.clone();
    wrong.token = JoinToken {
        digest: good.token.digest,
        secret: [7; 16],
    };
    let refused = joiner.plane.join(wrong).await.unwrap_err();
    assert!(matches!(refused, JoinError::WrongSecret), "{refused}");

    let mut elsewhere = good.clone();
    elsewhere.remotes = vec![other.addr()];
    let refused = joiner.plane.join(elsewhere).await.unwrap_err();
    assert!(
        matches!(refused, JoinError::OtherCluster { .. }),
        "{refused}"
    );

    let renewed = host.plane.rotate_token(Role::Worker).await.unwrap();
    let refused = joiner.plane.join(good.clone()).await.unwrap_err();
    assert!(matches!(refused, JoinError::WrongSecret), "{refused}");
    assert_eq!(host.plane.with_view(|view| view.nodes.len()), 1);
    // A late answer makes the joiner repeat its request.
    assert!(host.plane.status().requests.bad_tokens >= 2);
    assert_eq!(joiner.plane.membership(), None);
    let left: Vec<_> = std::fs::read_dir(joiner.dir.path()).unwrap().collect();
    assert_eq!(left.len(), 1, "only the lock file: {left:?}");

    let mut request = good;
    request.token = renewed.parse().unwrap();
    let member = joiner.plane.join(request.clone()).await.unwrap();
    assert_eq!(member.role, Role::Worker);
    let twice = joiner.plane.join(request).await.unwrap_err();
    assert!(matches!(twice, JoinError::AlreadyMember { .. }), "{twice}");
    shut([host, other, joiner]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn join_reports_unreachable_managers() {
    let host = TestAgent::first().await;
    let joiner = TestAgent::idle().await;
    let mut request = host.join_request(Role::Manager).await;
    host.plane.shutdown().await;
    request.remotes = vec![request.remotes[0]];
    let refused = joiner.plane.join(request).await.unwrap_err();
    assert!(
        matches!(refused, JoinError::Unreachable { .. }),
        "{refused}"
    );
    joiner.plane.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn worker_cannot_use_manager_commands() {
    let host = TestAgent::first().await;
    let worker = TestAgent::joined(&host, Role::Worker).await;
    let forbidden = |error: ProposeError| assert!(matches!(error, ProposeError::Forbidden { .. }));
    forbidden(worker.plane.token(Role::Worker).await.unwrap_err());
    forbidden(worker.plane.rotate_token(Role::Worker).await.unwrap_err());
    let remove = Command::RemoveNode { id: host.id() };
    forbidden(
        worker
            .plane
            .propose(remove.clone(), LONG)
            .await
            .unwrap_err(),
    );
    // The manager rejects it even if the worker's own agent does not.
    let running = worker.plane.inner.running().unwrap();
    let proposal = Proposal {
        by: None,
        request: [1; 16],
        time_ms: 0,
        command: remove,
    };
    for request in [
        Request::Propose(Arc::new(proposal)),
        Request::Token(Role::Manager),
    ] {
        let response = running
            .ask(host.addr(), host.id(), &request, LONG)
            .await
            .unwrap();
        assert!(
            matches!(response, Response::Failed(Failure::Unauthorised(_))),
            "{response:?}"
        );
    }
    assert_eq!(host.plane.status().requests.unauthorised, 2);
    let garbage = running
        .transport
        .call(host.addr(), None, vec![0, 1, 255, 255], LONG)
        .await;
    let answer: Response = codec::decode(&garbage.unwrap()).unwrap();
    assert!(
        matches!(answer, Response::Failed(Failure::Undecodable(_))),
        "{answer:?}"
    );
    let garbage = running
        .transport
        .call(host.addr(), None, vec![9, 9, 1], LONG)
        .await;
    let answer: Response = codec::decode(&garbage.unwrap()).unwrap();
    assert!(
        matches!(answer, Response::Failed(Failure::Undecodable(_))),
        "{answer:?}"
    );
    assert_eq!(host.plane.status().requests.undecodable, 2);
    host.network("unharmed").await.unwrap();
    drop(running);
    shut([host, worker]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn applied_revisions_reach_every_node() {
    let managers = three_managers().await;
    let worker = TestAgent::joined(&managers[0], Role::Worker).await;
    let all: Vec<&TestAgent> = managers.iter().chain([&worker]).collect();
    let made = worker.network("web").await.unwrap();
    for host in &all {
        host.plane.wait_revision(made.revision, LONG).await.unwrap();
        host.plane.report_applied(made.revision);
    }
    for host in &all {
        let deadline = Instant::now() + LONG;
        loop {
            let applied = host.plane.applied(LONG).await.unwrap();
            if applied.len() == 4 && applied.values().all(|r| *r == made.revision) {
                break;
            }
            assert!(Instant::now() < deadline, "{applied:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    drop(all);
    shut(managers.into_iter().chain([worker])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lost_node_is_marked_down() {
    // Long enough that a busy machine causes no flap.
    const DETECTION: Duration = Duration::from_secs(4);
    let patient = |config: &mut ControlConfig| config.timing.detection = DETECTION;
    let host = TestAgent::first_with(patient).await;
    let worker = TestAgent::idle_with(patient).await;
    let request = host.join_request(Role::Worker).await;
    worker.plane.join(request).await.unwrap();
    let id = worker.id();
    let status = |host: &TestAgent| host.plane.with_view(|view| view.nodes[&id].status);
    until("ready", || status(&host) == NodeStatus::Ready).await;
    let mut changes = host.plane.subscribe();
    changes.next().await.expect("a snapshot");
    assert_eq!(status(&host), NodeStatus::Ready);
    let down = changes.next_that(
        |change| matches!(change, Change::Node(node) if node.status == NodeStatus::Down),
    );
    // The leader's grace period is twice the detection time.
    let flap = tokio::time::timeout(DETECTION * 3, down).await;
    assert!(flap.is_err(), "a running node was marked down");
    worker.plane.shutdown().await;
    let gone = Instant::now();
    until("down", || status(&host) == NodeStatus::Down).await;
    println!("down after {:?}", gone.elapsed());
    let TestAgent { dir, plane } = worker;
    drop(plane);
    let worker = TestAgent {
        plane: reopened(dir.path()).await,
        dir,
    };
    let back = Instant::now();
    until("ready again", || status(&host) == NodeStatus::Ready).await;
    println!("ready after {:?}", back.elapsed());
    shut([host, worker]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodes_leave_without_disruption() {
    let hosts = three_managers().await;
    let worker = TestAgent::joined(&hosts[0], Role::Worker).await;
    worker.plane.leave(false).await.unwrap();
    assert_eq!(worker.plane.membership(), None);
    until("the worker is gone", || {
        hosts[0].plane.with_view(|v| v.nodes.len()) == 3
    })
    .await;
    // The leader leaves, then one of the remaining two.
    let mut hosts = Vec::from(hosts);
    let at = leading(&hosts).await;
    let leader = hosts.remove(at);
    assert!(matches!(
        leader.plane.leave(false).await,
        Err(LeaveError::Manager { left: 2 })
    ));
    leader.plane.leave(true).await.unwrap();
    hosts[0].network("two-left").await.unwrap();
    until("two voters", || hosts.iter().all(|host| voters(host) == 2)).await;
    let second = hosts.remove(1);
    second.plane.leave(true).await.unwrap();
    hosts[0].network("one-left").await.unwrap();
    assert_eq!(hosts[0].plane.with_view(|view| view.nodes.len()), 1);
    until("one voter", || voters(&hosts[0]) == 1).await;
    // One of them joins again as a new node.
    leader
        .plane
        .join(hosts[0].join_request(Role::Manager).await)
        .await
        .unwrap();
    until("two voters again", || voters(&hosts[0]) == 2).await;
    converged(&[&hosts[0], &leader]).await;
    shut(hosts.into_iter().chain([worker, leader, second])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_proposals_stay_unique() {
    let managers = three_managers().await;
    let worker = TestAgent::joined(&managers[0], Role::Worker).await;
    let made = managers[0].network("shared").await.unwrap();
    let Object::Network(network) = made.object else {
        panic!("{made:?}")
    };
    let mut tasks = tokio::task::JoinSet::new();
    let each = 25;
    for (number, host) in managers.iter().chain([&worker]).enumerate() {
        for at in 0..each {
            let (plane, node, id) = (host.plane.clone(), host.id(), network.id);
            tasks.spawn(async move {
                let name = format!("e-{number}-{at}");
                plane
                    .propose(create_endpoint(&name, id, node), LONG)
                    .await
                    .unwrap();
                plane
                    .propose(create_network(&format!("n-{number}-{at}")), LONG)
                    .await
                    .unwrap();
            });
        }
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
    let all: Vec<&TestAgent> = managers.iter().chain([&worker]).collect();
    converged(&all).await;
    let view = worker.plane.with_view(View::clone);
    assert_eq!(view.endpoints.len(), 4 * each);
    assert_eq!(view.networks.len(), 4 * each + 2);
    let addresses: std::collections::BTreeSet<_> = view
        .endpoints
        .values()
        .map(|endpoint| endpoint.ipv4)
        .collect();
    assert_eq!(addresses.len(), 4 * each);
    drop(all);
    shut(managers.into_iter().chain([worker])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_joins_all_succeed() {
    let first = TestAgent::first().await;
    let roles = [
        Role::Manager,
        Role::Worker,
        Role::Manager,
        Role::Worker,
        Role::Worker,
    ];
    let joining = roles.map(|role| TestAgent::joined(&first, role));
    let mut hosts = futures_util::future::join_all(joining).await;
    hosts.push(first);
    let all: Vec<&TestAgent> = hosts.iter().collect();
    converged(&all).await;
    let first = all[all.len() - 1];
    assert_eq!(first.plane.with_view(|view| view.nodes.len()), 6);
    until("three voters", || voters(first) == 3).await;
    drop(all);
    shut(hosts).await;
}
