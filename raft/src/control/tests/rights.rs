use super::cluster::{leading, shut, three_managers, voters};
use super::*;

/// Sends a request that the asking node's own agent would not send.
pub(super) async fn raw(asker: &TestAgent, to: &TestAgent, request: &Request) -> Response {
    let running = asker.plane.inner.running().unwrap();
    running
        .ask(to.addr(), to.id(), request, LONG)
        .await
        .unwrap()
}

fn proposal(command: Command) -> Request {
    Request::Propose(Arc::new(Proposal {
        by: None,
        request: random().unwrap(),
        time_ms: 0,
        command,
    }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn oversized_command_is_rejected() {
    let first = TestAgent::first().await;
    let second = TestAgent::joined(&first, Role::Manager).await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    // The command fits in the frame of the request, but not in the one that replicates it.
    let limits = weft_transport::TransportLimits::default();
    let empty = codec::encode(&proposal(create_network(""))).unwrap().len();
    let name = "n".repeat(limits.max_frame - empty - 16);
    let leader = if first.leads() { &first } else { &second };
    let answer = raw(&worker, leader, &proposal(create_network(&name))).await;
    assert!(
        matches!(&answer, Response::Failed(Failure::Other(reason)) if reason.contains("at most")),
        "{answer:?}"
    );
    worker.network("after").await.unwrap();
    shut([first, second, worker]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_manager_gets_no_secrets() {
    let [first, second, third] = three_managers().await;
    let gone = third.id();
    // Keep the removed manager from leaving by itself.
    let held = third.plane.inner.change.lock().await;
    let remove = Command::RemoveNode { id: gone };
    first.plane.propose(remove, LONG).await.unwrap();
    let heard = |host: &TestAgent| host.plane.with_view(|view| !view.nodes.contains_key(&gone));
    until("removed", || heard(&first) && heard(&second)).await;
    let leader = if first.leads() { &first } else { &second };
    let other = if first.leads() { &second } else { &first };
    let token = raw(&third, leader, &Request::Token(Role::Manager)).await;
    assert!(
        matches!(token, Response::Failed(Failure::Removed)),
        "{token:?}"
    );
    let elsewhere = raw(&third, other, &Request::Token(Role::Manager)).await;
    assert!(!matches!(elsewhere, Response::Token(_)), "{elsewhere:?}");
    // It cannot disturb elections either.
    let metrics = third
        .plane
        .inner
        .running()
        .unwrap()
        .group()
        .unwrap()
        .metrics();
    let vote = crate::log::VoteRequest::new(metrics.vote, metrics.last_applied);
    for to in [leader, other] {
        let answer = raw(&third, to, &Request::Vote(vote.clone().into())).await;
        assert!(
            matches!(answer, Response::Failed(Failure::Removed)),
            "{answer:?}"
        );
    }
    drop(held);
    until("it has done as it was told", || {
        third.plane.membership().is_none()
    })
    .await;
    assert!(third.plane.status().removed_from.is_some());
    shut([first, second, third]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn demoted_manager_cannot_vote() {
    let managers = three_managers().await;
    let leading = leading(&managers).await;
    let [leader, other, former] = [0, 1, 2].map(|next| &managers[(leading + next) % 3]);
    let vote = || {
        let running = former.plane.inner.running().unwrap();
        let metrics = running.group().unwrap().metrics();
        let vote = crate::log::VoteRequest::new(metrics.vote, metrics.last_applied);
        Request::PreVote(vote.into())
    };
    // Keep the demoted manager from becoming a worker by itself.
    let held = former.plane.inner.change.lock().await;
    let set = |role| leader.plane.set_role(former.id(), role, LONG);
    assert!(set(Role::Worker).await.unwrap());
    until("both do without it", || {
        voters(leader) == 2 && voters(other) == 2
    })
    .await;
    for to in [leader, other] {
        let answer = raw(former, to, &vote()).await;
        assert!(
            matches!(answer, Response::Failed(Failure::Unauthorised(_))),
            "{answer:?}"
        );
    }
    // A manager that has not applied the promotion yet recognises it by the certificate.
    let running = other.plane.inner.running().unwrap();
    let at = other
        .plane
        .with_view(|view| view.nodes[&former.id()].demoted);
    let issued = |issued| weft_transport::identity::PeerIdentity::Member {
        node: former.id(),
        role: Role::Manager,
        cluster: running.cluster,
        issued,
    };
    assert!(running.check_former_manager(&issued(at), &vote()).is_err());
    assert!(
        running
            .check_former_manager(&issued(at + 1), &vote())
            .is_ok()
    );
    drop((held, running));
    let role = || former.plane.membership().map(|member| member.role);
    until("it is a worker", || role() == Some(Role::Worker)).await;
    assert!(set(Role::Manager).await.unwrap());
    let answer = raw(former, other, &vote()).await;
    assert!(matches!(answer, Response::Vote(_)), "{answer:?}");
    shut(managers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_node_is_referred_to_the_leader() {
    let managers = three_managers().await;
    let leading = leading(&managers).await;
    let follower = managers[(leading + 1) % 3].plane.inner.running().unwrap();
    // A node that has just joined and is not in the follower's state yet.
    let caller = weft_transport::identity::PeerIdentity::Member {
        node: NodeId::new([7; 10]),
        role: Role::Worker,
        cluster: follower.cluster,
        issued: 0,
    };
    let body = codec::encode(&proposal(create_network("new"))).unwrap();
    let answer = follower.answer(caller, LOOPBACK, &body).await;
    assert!(
        matches!(answer, Response::Failed(Failure::NotLeader(Some(_), _))),
        "{answer:?}"
    );
    drop(follower);
    shut(managers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_session_replaces_the_old_one() {
    let host = TestAgent::first().await;
    let worker = TestAgent::joined(&host, Role::Worker).await;
    let running = worker.plane.inner.running().unwrap();
    // Close the node's own watch session, so that only this test's sessions remain.
    running.cut().await;
    let open = async || {
        let opening = codec::encode(&crate::wire::Opening::Watch { from: None }).unwrap();
        let to = host.addr();
        let mut stream = running
            .transport
            .open(to, None, opening, LONG)
            .await
            .unwrap();
        stream.recv().await.unwrap().unwrap();
        stream
    };
    let mut before = open().await;
    let mut after = open().await;
    let ended = tokio::time::timeout(LONG, async {
        while let Ok(Some(_)) = before.recv().await {}
    });
    ended.await.unwrap();
    after.recv().await.unwrap().unwrap();
    drop((before, after, running));
    shut([host, worker]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn relayed_request_has_the_permissions_of_its_worker() {
    let managers = three_managers().await;
    let leading = leading(&managers).await;
    let [leader, follower] = [0, 1].map(|next| &managers[(leading + next) % 3]);
    let worker = TestAgent::joined(leader, Role::Worker).await;
    let id = worker.id();
    let knows = || {
        follower
            .plane
            .with_view(|view| view.nodes.contains_key(&id))
    };
    until("the follower knows the worker", knows).await;
    let relay = |of, request: &Request| {
        Request::Relay(of, crate::wire::Blob(codec::encode(request).unwrap()))
    };
    let origin = worker.plane.inner.running().unwrap().origin();
    let propose = |command| match proposal(command) {
        Request::Propose(proposal) => Request::ProposeIn(origin, proposal),
        other => other,
    };

    let create = propose(create_network("web"));
    let answer = raw(&worker, follower, &relay(id, &create)).await;
    assert!(matches!(answer, Response::Outcome(Ok(_))), "{answer:?}");
    let remove = propose(Command::RemoveNode { id: follower.id() });
    for (to, of) in [(follower, id), (leader, id), (leader, follower.id())] {
        let answer = raw(&worker, to, &relay(of, &remove)).await;
        assert!(
            matches!(answer, Response::Failed(Failure::Unauthorised(_))),
            "{answer:?}"
        );
    }
    for request in [Request::Token(Role::Manager), relay(id, &create)] {
        let answer = raw(&worker, follower, &relay(id, &request)).await;
        assert!(
            matches!(&answer, Response::Failed(Failure::Other(reason)) if reason.contains("relay")),
            "{answer:?}"
        );
    }

    // A follower that forwards the request of a removed worker stays a member.
    let remove = Command::RemoveNode { id };
    leader.plane.propose(remove, LONG).await.unwrap();
    let answer = raw(follower, leader, &relay(id, &create)).await;
    assert!(
        matches!(answer, Response::Failed(Failure::NotLeader(..))),
        "{answer:?}"
    );
    shut([worker]).await;
    shut(managers).await;
}
