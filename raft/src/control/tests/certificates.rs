use weft_transport::Transport;
use weft_transport::identity::{Authority, Identity, NodeKey};

use super::cluster::shut;
use super::rights::raw;
use super::*;
use crate::identity_files;
use crate::wire::Blob;

impl TestAgent {
    fn running(&self) -> Arc<ActiveMembership> {
        self.plane.inner.running().unwrap()
    }

    fn identity(&self) -> Arc<Identity> {
        self.running().transport.identity().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn renewal_keeps_open_connections() {
    let first = TestAgent::first().await;
    let second = TestAgent::joined(&first, Role::Manager).await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    converged(&[&first, &second, &worker]).await;
    let served = |host: &TestAgent| host.plane.status().transport.streams_served;
    let before = served(&first) + served(&second);
    for host in [&first, &second, &worker] {
        let old = host.identity();
        let new = host.running().obtain_certificate().await.unwrap();
        host.running().use_certificate(new).unwrap();
        let new = host.identity();
        assert_ne!(new.cert_der(), old.cert_der());
        assert_eq!((new.node, new.role), (old.node, old.role));
        let kept = identity_files::load(host.dir.path()).unwrap().unwrap();
        assert_eq!(kept.cert_der(), new.cert_der());
    }
    worker.network("after").await.unwrap();
    converged(&[&first, &second, &worker]).await;
    // The worker keeps its existing watch session.
    assert_eq!(served(&first) + served(&second), before);
    let worker = worker.restarted().await;
    worker.network("restarted").await.unwrap();
    shut([first, second, worker]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn certificate_needs_the_members_key() {
    let first = TestAgent::first().await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    let renew = |csr| Request::Renew(Blob(csr));
    let other = NodeKey::generate().unwrap().csr().unwrap();
    let answer = raw(&worker, &first, &renew(other)).await;
    assert!(
        matches!(&answer, Response::Failed(Failure::Other(reason)) if reason.contains("key of node")),
        "{answer:?}"
    );
    let own = worker.identity().key().csr().unwrap();
    let answer = raw(&worker, &first, &renew(own.clone())).await;
    assert!(matches!(answer, Response::Issued(_)), "{answer:?}");
    // Keep the removed worker from leaving by itself.
    let held = worker.plane.inner.change.lock().await;
    let remove = Command::RemoveNode { id: worker.id() };
    first.plane.propose(remove, LONG).await.unwrap();
    let answer = raw(&worker, &first, &renew(own)).await;
    assert!(
        matches!(answer, Response::Failed(Failure::Removed)),
        "{answer:?}"
    );
    drop(held);
    shut([first, worker]).await;
}

/// Returns the cluster's CA with its key, from a manager's state.
fn authority(manager: &TestAgent) -> Authority {
    let running = manager.running();
    let group = running.group().unwrap();
    group.replica().with(|state| {
        let cluster = state.view().cluster.as_ref().unwrap();
        Authority::from_parts(&cluster.ca_cert, &state.secrets().unwrap().ca_key).unwrap()
    })
}

impl TestAgent {
    /// Stops the agent and replaces its certificate by an expired one.
    async fn off_for_long(self, authority: &Authority) -> tempfile::TempDir {
        self.plane.shutdown().await;
        let own = identity_files::load(self.dir.path()).unwrap().unwrap();
        let minute = Duration::from_secs(60);
        let then = SystemTime::now() - minute * 30;
        let csr = own.key().csr().unwrap();
        let cert = authority.sign(&csr, own.role, minute, then).unwrap();
        let ended = own.renewed(&cert, own.ca_der()).unwrap();
        identity_files::save(&ended, self.dir.path()).unwrap();
        self.dir
    }

    async fn back(dir: tempfile::TempDir) -> Self {
        let plane = reopened(dir.path()).await;
        Self { dir, plane }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_with_expired_certificate_returns() {
    let first = TestAgent::first().await;
    let second = TestAgent::joined(&first, Role::Manager).await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    let authority = authority(&first);
    let worker = TestAgent::back(worker.off_for_long(&authority).await).await;
    worker.network("one").await.unwrap();
    // Also when all certificates have expired, whichever node is first.
    let mut dirs = Vec::new();
    for host in [first, second, worker] {
        dirs.push(host.off_for_long(&authority).await);
    }
    let mut hosts = Vec::new();
    for dir in dirs {
        hosts.push(TestAgent::back(dir).await);
    }
    let [first, second, worker] = &hosts[..] else {
        panic!("three were started")
    };
    worker.network("all").await.unwrap();
    converged(&[first, second, worker]).await;
    for host in &hosts {
        assert!(host.identity().not_after > SystemTime::now());
    }
    shut(hosts).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_node_gets_no_certificate() {
    let first = TestAgent::first().await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    let gone = worker.id();
    let dir = worker.off_for_long(&authority(&first)).await;
    first
        .plane
        .propose(Command::RemoveNode { id: gone }, LONG)
        .await
        .unwrap();
    // Send the request with its key directly; its agent would leave the cluster.
    let own = identity_files::load(dir.path()).unwrap().unwrap();
    let request = Request::Renew(Blob(own.key().csr().unwrap()));
    let asker = Transport::bind(LOOPBACK, weft_transport::TransportLimits::default()).unwrap();
    asker.set_identity(Arc::new(own)).unwrap();
    let request = codec::encode(&request).unwrap();
    let answer = asker
        .call(first.addr(), Some(first.id()), request, LONG)
        .await;
    let answer = codec::decode(&answer.unwrap()).unwrap();
    assert!(
        matches!(answer, Response::Failed(Failure::Removed)),
        "{answer:?}"
    );
    asker.close().await;
    let worker = TestAgent::back(dir).await;
    until("its agent has left", || worker.plane.membership().is_none()).await;
    assert!(worker.plane.status().removed_from.is_some());
    shut([first, worker]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn ca_rotation_waits_for_absent_nodes() {
    let first = TestAgent::first().await;
    let second = TestAgent::joined(&first, Role::Manager).await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    let away = TestAgent::joined(&first, Role::Worker).await;
    let (old_ca, away_id) = (authority(&first), away.id());
    let old_token = first.join_request(Role::Worker).await;
    let dir = away.off_for_long(&old_ca).await;

    second.plane.rotate_ca().await.unwrap();
    let waits_for = |host: &TestAgent| {
        host.plane.with_view(|view| {
            let rotating = view.cluster.as_ref().unwrap().former_ca.is_some();
            rotating.then(|| view.awaited().map(|node| node.id).collect::<Vec<_>>())
        })
    };
    until("all but one", || waits_for(&first) == Some(vec![away_id])).await;
    for host in [&first, &second, &worker] {
        assert_ne!(host.identity().ca_digest(), old_ca.digest());
        // Also loaded from disk, and with the other CAs.
        assert!(identity_files::load(host.dir.path()).unwrap().is_some());
    }
    worker.network("meanwhile").await.unwrap();
    let late = TestAgent::idle().await;
    let refused = late.plane.join(old_token).await.unwrap_err();
    assert!(
        matches!(refused, JoinError::OtherCluster { .. }),
        "{refused}"
    );
    late.plane
        .join(first.join_request(Role::Worker).await)
        .await
        .unwrap();
    let worker = worker.restarted().await;

    let away = TestAgent::back(dir).await;
    let hosts = [first, second, worker, away, late];
    until("done", || {
        hosts.iter().all(|host| waits_for(host).is_none())
    })
    .await;
    until("moved", || {
        let digest = hosts[0].identity().ca_digest();
        let moved = |host: &TestAgent| {
            let own = host.identity();
            own.ca_digest() == digest && own.roots().count() == 1
        };
        digest != old_ca.digest() && hosts.iter().all(moved)
    })
    .await;
    hosts[3].network("back").await.unwrap();
    shut(hosts).await;
}
