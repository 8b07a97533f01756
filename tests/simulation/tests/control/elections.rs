//! Elections, partial partitions and changes of roles on one LAN.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use weft_model::Role;
use weft_simulation::cluster::{COMMAND, Cluster};
use weft_simulation::network::HostIndex;

/// Longer than the leader waits for the followers of a lost manager.
const OBSERVED: Duration = Duration::from_secs(7);
/// Less than the shortest election timeout.
const HAND_OVER: Duration = Duration::from_millis(700);

/// Makes a change through one host, and waits until another has it.
async fn passes_change(cluster: &Cluster, from: HostIndex, to: HostIndex) {
    let network = cluster.write(from, COMMAND).await.unwrap();
    let has_arrived = || match cluster.agent(to).stored_view().networks.get(&network) {
        Some(_) => Ok(()),
        None => Err(format!("h{to} lacks a change")),
    };
    cluster.within(COMMAND, has_arrived).await;
}

pub(super) async fn worker_leaves_isolated_manager() -> Cluster {
    const WORKER: HostIndex = 3;
    let cluster = Cluster::on_lan(3, 1).await;
    let leader = cluster.leader().unwrap();
    let [isolated, third] = [1, 2].map(|step| (leader + step) % 3);
    let is_down = || {
        cluster
            .agent(third)
            .stored_view()
            .is_down(cluster.node(WORKER))
    };
    // Leaves the worker no choice of manager.
    cluster.network.wires().cut(WORKER, leader);
    cluster.network.wires().cut(WORKER, third);
    passes_change(&cluster, third, WORKER).await;
    cluster.pass(OBSERVED).await;
    assert!(!is_down());

    cluster.network.wires().cuts.clear();
    cluster.network.wires().cut(isolated, leader);
    let since = Instant::now();
    passes_change(&cluster, third, WORKER).await;
    while since.elapsed() < OBSERVED {
        assert!(!is_down());
        cluster.pass(Duration::from_millis(1)).await;
    }
    cluster.network.wires().cuts.clear();
    cluster
}

pub(super) async fn worker_without_link_to_leader_makes_changes() -> Cluster {
    const WORKER: HostIndex = 3;
    let cluster = Cluster::on_lan(3, 1).await;
    cluster
        .network
        .wires()
        .cut(WORKER, cluster.leader().unwrap());
    for _ in 0..3 {
        passes_change(&cluster, WORKER, WORKER).await;
    }
    cluster.network.wires().cuts.clear();
    cluster
}

pub(super) async fn connected_majority_elects_a_leader() -> Cluster {
    let mut cluster = Cluster::on_lan(5, 0).await;
    let leader = cluster.leader().unwrap();
    let [down, first, second] = [1, 2, 3].map(|step| (leader + step) % 5);
    cluster.power_off(down).await;
    // The leader still reaches the fifth manager, which these two need.
    cluster.network.wires().cut(leader, first);
    cluster.network.wires().cut(leader, second);
    cluster.write(first, COMMAND).await.unwrap();
    assert_ne!(cluster.leader().unwrap(), leader);
    cluster.network.wires().cuts.clear();
    cluster
}

pub(super) async fn stopping_leader_hands_over() -> Cluster {
    let mut cluster = Cluster::on_lan(3, 0).await;
    let leader = cluster.leader().unwrap();
    let other = (leader + 1) % 3;
    let node = cluster.node(leader);
    cluster
        .agent(other)
        .set_role(node, Role::Worker, COMMAND)
        .await
        .unwrap();
    cluster.write(other, HAND_OVER).await.unwrap();
    cluster.settle().await;
    assert_ne!(cluster.leader().unwrap(), leader);
    cluster
        .agent(other)
        .set_role(node, Role::Manager, COMMAND)
        .await
        .unwrap();
    cluster.settle().await;

    let leader = cluster.leader().unwrap();
    cluster.stop(leader).await;
    cluster.write((leader + 1) % 3, HAND_OVER).await.unwrap();
    cluster
}

/// Slow managers still name the demoted leader when its successor probes them.
pub(super) async fn demoted_leader_is_no_split() -> Cluster {
    let cluster = Cluster::on_lan(5, 0).await;
    cluster.network.wires().delay_ms = 1..=60;
    cluster.network.wires().loss_percent = 5;
    for _ in 0..3 {
        let leader = cluster.leader().unwrap();
        for role in [Role::Worker, Role::Manager] {
            let other = cluster.agent((leader + 1) % 5);
            other
                .set_role(cluster.node(leader), role, COMMAND)
                .await
                .unwrap();
            cluster.settle().await;
        }
    }
    cluster
}

pub(super) async fn worker_follows_a_recovery() -> Cluster {
    let mut cluster = Cluster::on_lan(3, 3).await;
    recover_alone(&mut cluster).await;
    cluster
}

/// All managers but one are lost. The workers' changes must succeed soon after that one has continued alone.
pub(super) async fn recover_alone(cluster: &mut Cluster) {
    let mut managers = cluster.with_role(Role::Manager);
    let survivor = managers.swap_remove(fastrand::usize(..managers.len()));
    for lost in managers {
        cluster.power_off(lost).await;
    }
    cluster.pass(OBSERVED).await;
    let cluster = &*cluster;
    let write = async |worker| {
        // The search for a leader is at any of its steps when the recovery comes.
        tokio::time::sleep(Duration::from_millis(fastrand::u64(..3000))).await;
        cluster.write(worker, 2 * COMMAND).await.unwrap();
        Instant::now()
    };
    let recovery = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.agent(survivor).take_over(None).await.unwrap();
        Instant::now()
    };
    let writes = join_all(cluster.with_role(Role::Worker).into_iter().map(write));
    let (recovered, written) = tokio::join!(recovery, writes);
    let delay = written.into_iter().max().unwrap() - recovered;
    assert!(delay < COMMAND, "a worker needs {delay:?} to follow");
}
