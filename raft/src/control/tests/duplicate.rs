use super::cluster::shut;
use super::*;
use crate::control::local;
use crate::wire::Request;

/// Starts another host with a copy of `original`'s data directory.
async fn cloned(original: &TestAgent) -> TestAgent {
    let dir = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(original.dir.path()).unwrap() {
        let file = file.unwrap();
        match std::fs::copy(file.path(), dir.path().join(file.file_name())) {
            // A file that was being replaced.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            copied => drop(copied.unwrap()),
        }
    }
    let mut known = local::load(dir.path()).unwrap();
    known.listen = LOOPBACK;
    local::save(dir.path(), &known).unwrap();
    let plane = ControlPlane::open(config(dir.path())).await.unwrap();
    TestAgent { dir, plane }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_leader_is_not_its_own_copy() {
    let first = TestAgent::first().await;
    let running = first.plane.inner.running().unwrap();
    // As in a task that has found this manager to be a follower a moment ago.
    let leader = running.leader().unwrap();
    let asked = running.ask(leader.addr, leader.node, &Request::Probe, LONG);
    let answer = asked.await;
    assert_eq!(conflict(&first.plane), None, "{answer:?}");
    drop(running);
    shut([first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn cloned_member_is_kept_out() {
    let first = TestAgent::first().await;
    for role in [Role::Worker, Role::Manager] {
        let original = TestAgent::idle().await;
        // An address that no interface has, and that leads here.
        let place = SocketAddr::from(([127, 0, 0, 2], 0));
        let request = JoinRequest {
            listen: place,
            advertise: place,
            ..first.join_request(role).await
        };
        original.plane.join(request).await.unwrap();
        let (id, at) = (original.id(), original.addr());

        let copy = cloned(&original).await;
        assert_eq!(copy.plane.membership(), None);
        let said = conflict(&copy.plane).unwrap();
        assert!(said.contains(&at.to_string()), "{said}");
        let said = conflict(&original.plane).unwrap();
        assert!(said.contains("the host at 127.0.0.1:"), "{said}");
        let known = first.plane.with_view(|view| view.nodes[&id].addr);
        assert_eq!(known, at);

        // Nor does it take the original's place while that is away.
        original.plane.shutdown().await;
        let copy = copy.restarted().await;
        assert_eq!(copy.plane.membership(), None);
        let original = original.restarted().await;
        assert_eq!(original.id(), id);

        let request = first.join_request(Role::Worker).await;
        copy.plane.join(request).await.unwrap();
        assert_ne!(copy.id(), id);
        let copy = copy.restarted().await;
        assert_eq!(conflict(&copy.plane), None);
        shut([copy, original]).await;
    }
    shut([first]).await;
}

fn conflict(plane: &ControlPlane) -> Option<String> {
    let mut problems = plane.status().problems.into_iter();
    let found = problems.find(|it| it.subject == weft_model::fault::Subject::Identity)?;
    Some(found.advice.to_string())
}
