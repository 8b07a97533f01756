use super::*;
use crate::identity_files;
use crate::store::Store;

async fn locked_first() -> TestAgent {
    let host = TestAgent::idle().await;
    let request = InitRequest {
        autolock: true,
        ..init_request()
    };
    host.plane.init(request).await.unwrap();
    host
}

fn key(host: &TestAgent) -> Option<UnlockKey> {
    host.plane.unlock_key().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locked_manager_waits_for_its_key() {
    let host = locked_first().await;
    let member = host.plane.membership();
    host.network("web").await.unwrap();
    let first = key(&host).unwrap();
    assert!(
        identity_files::load(host.dir.path()).is_err(),
        "the key is readable"
    );

    let host = host.restarted().await;
    assert!(host.plane.status().locked);
    assert_eq!(host.plane.membership(), member);
    assert_eq!(host.plane.with_view(|view| view.networks.len()), 0);
    let refused = host.network("db").await.unwrap_err();
    assert!(matches!(refused, ProposeError::Locked));
    let refused = host.plane.init(init_request()).await.unwrap_err();
    assert!(matches!(refused, InitError::AlreadyMember { .. }));
    let refused = host.plane.leave(false).await.unwrap_err();
    assert!(matches!(refused, LeaveError::Locked));

    let other = UnlockKey {
        cluster: ClusterId::new([1; 10]),
        secret: first.secret,
    };
    let refused = host.plane.unlock(&other).await.unwrap_err();
    assert!(matches!(refused, UnlockError::OtherCluster { .. }));
    let mut wrong = first.clone();
    wrong.secret.0[0] ^= 1;
    let refused = host.plane.unlock(&wrong).await.unwrap_err();
    assert!(matches!(refused, UnlockError::WrongKey));
    host.plane.unlock(&first).await.unwrap();
    until("leads again", || host.leads()).await;
    host.network("db").await.unwrap();
    assert_eq!(host.plane.with_view(|view| view.networks.len()), 3);

    // Once the call returns, the next key is valid and the former one is not.
    host.plane.change_unlock_key(true).await.unwrap();
    let second = key(&host).unwrap();
    let host = host.restarted().await;
    assert!(host.plane.unlock(&first).await.is_err());
    host.plane.unlock(&second).await.unwrap();
    until("leads again", || host.leads()).await;

    host.plane.change_unlock_key(false).await.unwrap();
    assert!(key(&host).is_none());
    let host = host.restarted().await;
    assert!(!host.plane.status().locked);
    until("leads again", || host.leads()).await;
    host.plane.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_managers_are_locked() {
    let first = locked_first().await;
    let second = TestAgent::joined(&first, Role::Manager).await;
    let worker = TestAgent::joined(&first, Role::Worker).await;
    let locked = |host: &TestAgent| identity_files::load(host.dir.path()).is_err();
    until("the second manager is locked", || locked(&second)).await;
    assert!(!locked(&worker));
    let set_role = async |host: &TestAgent, role| {
        let done = first.plane.set_role(host.id(), role, LONG).await;
        done.unwrap();
        until("it is that", || {
            host.plane.membership().unwrap().role == role
        })
        .await;
    };
    set_role(&worker, Role::Manager).await;
    until("a new manager is locked", || locked(&worker)).await;
    set_role(&second, Role::Worker).await;
    until("a worker needs no key", || !locked(&second)).await;
    let second = second.restarted().await;
    assert!(!second.plane.status().locked);

    // Without the key, the operator can only give up the membership.
    let worker = worker.restarted().await;
    assert!(worker.plane.status().locked);
    worker.plane.leave(true).await.unwrap();
    assert_eq!(worker.plane.membership(), None);
    assert!(!Store::is_present(worker.dir.path()));
    for host in [first, second, worker] {
        host.plane.shutdown().await;
    }
}
