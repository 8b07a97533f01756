use std::task::{Context, Wake, Waker};

use super::cluster::{leading, shut, three_managers};
use super::*;
use crate::consensus::RaftGroup;

fn group(host: &TestAgent) -> Arc<RaftGroup> {
    host.plane.inner.running().unwrap().group().unwrap()
}

/// Sets an election timeout that no test waits for.
fn without_timeouts(config: &mut ControlConfig) {
    config.timing.election_min = LONG * 2;
    config.timing.election_max = LONG * 3;
}

async fn joined_without_timeouts(to: &TestAgent) -> TestAgent {
    let host = TestAgent::idle_with(without_timeouts).await;
    let request = to.join_request(Role::Manager).await;
    host.plane.join(request).await.unwrap();
    host
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_manager_leads_without_a_timeout() {
    let mut host = TestAgent::first().await;
    // The start races with openraft's first metrics.
    for _ in 0..5 {
        host = host.restarted_with(without_timeouts).await;
        until("it leads", || host.leads()).await;
    }
    shut([host]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn failed_hand_over_ends_with_an_election() {
    let managers = three_managers().await;
    let leading = leading(&managers).await;
    let [leader, other, gone] = [0, 1, 2].map(|next| &managers[(leading + next) % 3]);
    let successor = group(gone).id();
    gone.plane.shutdown().await;
    // The leader refuses writes from now on.
    group(leader).hand_over(successor).await;
    other.network("later").await.unwrap();
    shut(managers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn demoted_manager_notices_without_a_timeout() {
    let leader = TestAgent::first_with(without_timeouts).await;
    let _other = joined_without_timeouts(&leader).await;
    // Those two commit without the third, so its replication races with its removal.
    for _ in 0..5 {
        let third = joined_without_timeouts(&leader).await;
        let demoted = leader.plane.set_role(third.id(), Role::Worker, LONG);
        assert!(demoted.await.unwrap());
        let running = third.plane.inner.running().unwrap();
        until("it is a worker", || running.role() == Role::Worker).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn paused_leader_replicates_to_a_returning_follower() {
    const LEASE: Duration = Duration::from_secs(3);
    let timing = |config: &mut ControlConfig| {
        config.timing.election_min = LEASE;
        config.timing.election_max = LEASE * 2;
    };
    let leader = TestAgent::first_with(timing).await;
    let follower = joined_without_timeouts(&leader).await;
    // The first allocation waits for reports of all nodes, and would not reach the log.
    leader.network("first").await.unwrap();
    follower.plane.shutdown().await;
    let returning = async {
        until("the leader has lost its quorum", || !leader.leads()).await;
        let follower = follower.restarted_with(without_timeouts).await;
        (follower, std::time::Instant::now())
    };
    let (created, (_follower, returned)) = tokio::join!(leader.network("pending"), returning);
    created.unwrap();
    // The pause lasts for four leases.
    assert!(returned.elapsed() < LEASE * 2, "{:?}", returned.elapsed());
}

#[derive(Default)]
struct WakeCount(AtomicU64);

impl Wake for WakeCount {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_a_new_leader_wakes_those_who_wait_for_one() {
    let first = TestAgent::first_with(without_timeouts).await;
    let second = joined_without_timeouts(&first).await;
    let (leader, follower) = (group(&first), group(&second));
    let count = Arc::new(WakeCount::default());
    let wakes = || count.0.load(Ordering::Relaxed);
    let waker = Waker::from(Arc::clone(&count));
    let mut waiting = Box::pin(follower.leader_other_than(Some(leader.id())));
    for number in 0..10 {
        let polled = waiting.as_mut().poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        second.network(&format!("n{number}")).await.unwrap();
    }
    // The news of the first leader may have been on its way.
    assert!(wakes() <= 1, "{} wakes", wakes());

    // The successor needs the vote of the leader, whose lease is still valid.
    leader.hand_over(follower.id()).await;
    tokio::time::timeout(LONG, waiting).await.unwrap();
    until("the successor leads", || second.leads()).await;
    // A shutdown would wait for a hand-over to the manager that has stopped first.
    drop([first, second]);
}
