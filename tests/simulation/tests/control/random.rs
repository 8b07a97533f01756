//! Random faults and commands on a network with random loss and delay.

use std::time::Duration;

use weft_model::Role;
use weft_simulation::cluster::{COMMAND, Cluster, lan_address};
use weft_simulation::network::{Direction, HostIndex};

use super::{elections, sites};

const STEPS_MAX: u8 = 3;
const HOSTS: usize = 5;

/// Each step ends with one leader and equal views, which contain every confirmed change.
pub(super) async fn cluster_recovers_from_faults() -> Cluster {
    let managers = if fastrand::u8(..3) == 0 { 5 } else { 3 };
    let mut cluster = Cluster::on_lan(managers, HOSTS - managers).await;
    cluster.network.wires().loss_percent = fastrand::u8(..=5);
    cluster.network.wires().delay_ms = 1..=fastrand::u64(1..=60);
    let mut confirmed = Vec::new();
    for step in 0..fastrand::u8(1..=STEPS_MAX) {
        confirmed.push(cluster.write(any_host(), COMMAND).await.unwrap());
        // Faults of the leader matter most.
        let host = match cluster.leader() {
            Some(leader) if fastrand::bool() => leader,
            _ => any_host(),
        };
        let other = (host + fastrand::usize(1..HOSTS)) % HOSTS;
        match fastrand::u8(..7) {
            0 => {
                cluster.stop(host).await;
                pause(&cluster).await;
                cluster.start(host).await;
            }
            1 => {
                cluster.power_off(host).await;
                confirmed.push(cluster.write(other, COMMAND).await.unwrap());
                cluster.start(host).await;
            }
            2 => {
                partition(&cluster);
                // A change that is not confirmed may still be committed.
                confirmed.extend(cluster.write(host, COMMAND / 2).await);
                pause(&cluster).await;
                cluster.network.wires().cuts.clear();
            }
            3 => {
                cluster.network.wires().hosts[host].address = lan_address(100 + step);
                sites::report_address(&cluster, host).await;
            }
            4 => sites::exchange_addresses(&cluster, [host, other]).await,
            _ => change_role_twice(&cluster, host).await,
        }
        cluster.settle().await;
        let view = cluster.agent(host).stored_view();
        assert!(
            confirmed
                .iter()
                .all(|network| view.networks.contains_key(network))
        );
    }
    if managers < HOSTS && fastrand::u8(..4) == 0 {
        elections::recover_alone(&mut cluster).await;
    }
    cluster
}

fn any_host() -> HostIndex {
    fastrand::usize(..HOSTS)
}

async fn pause(cluster: &Cluster) {
    cluster
        .pass(Duration::from_millis(fastrand::u64(..3000)))
        .await;
}

/// Cuts a third of all directions.
fn partition(cluster: &Cluster) {
    let all = (0..HOSTS).flat_map(|from| (0..HOSTS).map(move |to| Direction { from, to }));
    cluster.network.wires().cuts = all.filter(|_| fastrand::u8(..3) == 0).collect();
}

async fn change_role_twice(cluster: &Cluster, host: HostIndex) {
    let roles = match cluster.agent(host).member().unwrap().role {
        Role::Manager => [Role::Worker, Role::Manager],
        Role::Worker => [Role::Manager, Role::Worker],
    };
    for role in roles {
        let mut managers = cluster.with_role(Role::Manager).into_iter();
        let manager = managers.find(|manager| *manager != host).unwrap();
        let change = cluster
            .agent(manager)
            .set_role(cluster.node(host), role, COMMAND);
        change.await.unwrap();
        cluster.settle().await;
    }
}
