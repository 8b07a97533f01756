//! Hosts whose addresses change, and managers behind NAT.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_model::Role;
use weft_model::command::{Command, NodeChange};
use weft_model::limits::CONTROL_PORT;
use weft_raft::control::DnsTarget;
use weft_simulation::cluster::{COMMAND, Cluster, LISTEN};
use weft_simulation::network::{HostIndex, Router, Uplink};

const NAME: &str = "home.example";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn at(text: &str) -> SocketAddr {
    SocketAddr::new(ip(text), CONTROL_PORT)
}

fn host(address: &str, router: Option<usize>) -> Uplink {
    Uplink {
        address: ip(address),
        router,
        is_plugged: true,
    }
}

fn router(address: &str) -> Router {
    Router::new(ip(address), fastrand::bool())
}

/// The manager h0 is at home with a forwarded port, and the worker h1 behind another router.
async fn two_homes() -> Cluster {
    let mut home = router("203.0.113.1");
    home.forwarded = Some(at("198.19.1.11"));
    let hosts = vec![host("198.19.1.11", Some(0)), host("198.19.2.12", Some(1))];
    let cluster = Cluster::unformed(hosts, vec![home, router("198.51.100.1")]).await;
    redial(&cluster, "203.0.113.1");
    cluster.init(0, at("203.0.113.1")).await;
    cluster
        .join(1, 0, Role::Worker, at("203.0.113.1"))
        .await
        .unwrap();
    cluster
}

/// Gives the home and its name another address.
fn redial(cluster: &Cluster, address: &str) {
    let mut wires = cluster.network.wires();
    wires.routers[0].redial(ip(address));
    wires.names.insert(NAME.to_owned(), ip(address));
}

/// The worker follows the manager while it runs, and after a reboot.
async fn follows_name(cluster: &mut Cluster) {
    cluster.settle().await;
    redial(cluster, "203.0.113.77");
    cluster.write(1, COMMAND).await.unwrap();
    cluster.settle().await;
    cluster.power_off(1).await;
    redial(cluster, "203.0.113.78");
    cluster.start(1).await;
    cluster.settle().await;
}

pub(super) async fn manager_is_found_at_its_advertised_name() -> Cluster {
    let mut cluster = two_homes().await;
    let change = NodeChange {
        dns_name: Some(Some(NAME.to_owned())),
        ..NodeChange::default()
    };
    cluster.report(0, change).await;
    follows_name(&mut cluster).await;
    let is_current = || match cluster.agent(0).status().addr {
        Some(address) if address == at("203.0.113.78") => Ok(()),
        address => Err(format!("the manager advertises {address:?}")),
    };
    cluster.within(2 * COMMAND, is_current).await;
    cluster
}

pub(super) async fn manager_is_found_at_the_name_of_the_join() -> Cluster {
    let mut cluster = two_homes().await;
    cluster.agent(1).remember_names(vec![DnsTarget {
        name: NAME.to_owned(),
        port: CONTROL_PORT,
    }]);
    follows_name(&mut cluster).await;
    cluster
}

pub(super) async fn managers_behind_nat_replace_their_public_server() -> Cluster {
    const NEW: HostIndex = 3;
    let hosts = vec![
        host("192.0.2.1", None),
        host("198.19.1.12", Some(0)),
        host("198.19.1.13", Some(0)),
        host("198.51.100.4", None),
    ];
    let mut cluster = Cluster::unformed(hosts, vec![router("203.0.113.1")]).await;
    cluster.init(0, cluster.address(0)).await;
    for home in [1, 2] {
        cluster
            .join(home, 0, Role::Manager, cluster.address(0))
            .await
            .unwrap();
    }
    cluster.settle().await;
    let id = cluster.node(0);
    cluster.power_off(0).await;
    cluster.settle().await;
    cluster
        .agent(1)
        .propose(Command::RemoveNode { id }, COMMAND)
        .await
        .unwrap();
    assert!(
        cluster
            .join(NEW, 1, Role::Manager, at("203.0.113.1"))
            .await
            .is_err()
    );

    let token = cluster
        .agent(1)
        .token(Role::Manager)
        .await
        .unwrap()
        .parse()
        .unwrap();
    assert!(
        cluster
            .agent(NEW)
            .await_invitation(LISTEN, &token)
            .await
            .is_err()
    );
    cluster.agent(1).invite(cluster.address(NEW)).unwrap();
    let entry = cluster
        .agent(NEW)
        .await_invitation(LISTEN, &token)
        .await
        .unwrap();
    cluster.join(NEW, 1, Role::Manager, entry).await.unwrap();
    cluster.write(NEW, COMMAND).await.unwrap();
    cluster
}

pub(super) async fn worker_follows_its_second_line() -> Cluster {
    let hosts = vec![host("192.0.2.1", None), host("198.19.1.12", Some(0))];
    let routers = vec![router("203.0.113.1"), router("198.51.100.1")];
    let cluster = Cluster::unformed(hosts, routers).await;
    cluster.init(0, cluster.address(0)).await;
    cluster
        .join(1, 0, Role::Worker, cluster.address(0))
        .await
        .unwrap();
    cluster.settle().await;
    cluster.network.wires().hosts[1] = host("198.19.8.100", Some(1));
    cluster.write(1, Duration::from_secs(5)).await.unwrap();
    cluster
}

pub(super) async fn managers_exchange_their_addresses() -> Cluster {
    let cluster = Cluster::on_lan(3, 1).await;
    let first = fastrand::usize(..3);
    let pair = [first, (first + 1) % 3];
    exchange_addresses(&cluster, pair).await;
    cluster
}

pub(super) async fn only_manager_and_worker_boot_with_exchanged_addresses() -> Cluster {
    let mut cluster = Cluster::on_lan(1, 1).await;
    for host in [0, 1] {
        cluster.power_off(host).await;
    }
    cluster.network.wires().hosts.swap(0, 1);
    for host in [0, 1] {
        cluster.start(host).await;
    }
    cluster.write(1, COMMAND).await.unwrap();
    cluster
}

/// Two hosts get each other's lease, and report that as their agents would.
pub(super) async fn exchange_addresses(cluster: &Cluster, [one, other]: [HostIndex; 2]) {
    let former = [one, other].map(|host| cluster.address(host).ip());
    cluster.network.wires().hosts.swap(one, other);
    for (host, former) in [one, other].into_iter().zip(former) {
        let change = NodeChange {
            addresses: Some(vec![cluster.address(host).ip()]),
            interfaces: Some([(former, "eth0".to_owned())].into()),
            ..NodeChange::default()
        };
        cluster.report(host, change).await;
    }
    for host in [one, other] {
        report_address(cluster, host).await;
    }
}

/// Puts a host's current address into its row.
pub(super) async fn report_address(cluster: &Cluster, host: HostIndex) {
    let address = cluster.address(host);
    let change = NodeChange {
        addr: Some(address),
        data_path_addr: Some(address.ip()),
        addresses: Some(vec![address.ip()]),
        interfaces: Some([(address.ip(), "eth0".to_owned())].into()),
        ..NodeChange::default()
    };
    cluster.report(host, change).await;
}
