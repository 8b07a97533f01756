//! The ingress network grows with the cluster, while its ports answer.

use anyhow::{Result, ensure};
use weft_cluster_tests::backend::spread;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;
use weft_cluster_tests::wiretap::Wiretap;

use crate::encryption::ports::publish;
use crate::encryption::secret::may_make_devices;

cases![
    small_ingress_grows_under_traffic,
    join_without_an_address_is_refused,
];

const ENTRY: &str = "198.18.0.1";
const PLAIN: u16 = 8080;
const ENCRYPTED: u16 = 8081;

fn small_ingress_grows_under_traffic() -> Result<()> {
    may_make_devices()?;
    let cluster = Cluster::unformed(4)?;
    cluster.weft(1, "init")?;
    cluster.weft(1, "network rm ingress")?;
    // The gateway and two reserved addresses leave room for three nodes.
    cluster.weft(
        1,
        "network create ingress --ingress --subnet 172.30.0.0/29 --aux-address a=172.30.0.5 \
         --aux-address b=172.30.0.6",
    )?;
    cluster.join(2, "worker", 1)?;
    publish(&cluster, "plain", "", PLAIN)?;
    publish(&cluster, "secret", "--encrypted", ENCRYPTED)?;
    let client = cluster.client(OUTSIDE);
    let mut loads = Vec::new();
    let mut connections = Vec::new();
    for port in [PLAIN, ENCRYPTED] {
        eventually("the port answers", || client.tcp(ENTRY, port, 1))?;
        loads.push(client.load("tcp", ENTRY, port, 50, None)?);
        loads.push(client.load("udp", ENTRY, port, 50, None)?);
        let mut connection = client.hold(ENTRY, port)?;
        connection.ask()?;
        connections.push(connection);
    }

    cluster.join(3, "worker", 1)?;
    cluster.join(4, "worker", 1)?;
    cluster.settle(1)?;
    let address = cluster.sh(4, &["ip", "-4", "address", "show", "wf-ingress"])?;
    ensure!(address.contains("inet 10.167.0.2/24"), "{address}");

    // h4 has the same offset in the new subnet as h1 in the first, and h2 must tell their replies apart.
    for port in [PLAIN, ENCRYPTED] {
        eventually("h4 forwards", || client.tcp("198.18.0.4", port, 2))?;
        client.udp("198.18.0.4", port, 2)?;
    }
    for connection in &mut connections {
        connection.ask()?;
    }
    for load in loads {
        load.finish()?.none_failed()?;
    }
    backends_in_both_subnets_answer(&cluster)
}

fn backends_in_both_subnets_answer(cluster: &Cluster) -> Result<()> {
    for (name, port) in [("plain", PLAIN), ("secret", ENCRYPTED)] {
        let service = format!("--service {name}");
        cluster.backend(4, name, &format!("{name}-late"), 80, &service)?;
        cluster.settle(1)?;
        for host in 1..=4 {
            let entry = format!("198.18.0.{host}");
            // A host's own connections get another source address on the ingress network.
            for client in [OUTSIDE, 2, 4] {
                eventually("both backends answer", || {
                    let answers = cluster.client(client).tcp(&entry, port, 4)?;
                    ensure!(spread(&answers).len() == 2, "{answers:?}");
                    Ok(())
                })?;
            }
        }
    }
    // With scatter-gather, the receiving kernel decrypts the pages that the capture still refers to.
    cluster.sh(4, &["ethtool", "-K", "eth0", "sg", "off"])?;
    let wiretap = Wiretap::start(cluster, 4, "eth0", &[b"secret-late"])?;
    let answers = cluster.client(OUTSIDE).tcp(ENTRY, ENCRYPTED, 4)?;
    ensure!(spread(&answers).contains_key("secret-late"), "{answers:?}");
    let seen = wiretap.stop()?;
    ensure!(
        seen.patterns == 0,
        "the encrypted port is readable: {:?}",
        seen.shown
    );
    Ok(())
}

fn join_without_an_address_is_refused() -> Result<()> {
    let cluster = Cluster::unformed(2)?;
    cluster.weft(1, "init --default-addr-pool 10.8.0.0/24")?;
    cluster.weft(1, "network rm ingress")?;
    // This network takes the pool's only subnet, and the range has one address besides the gateway.
    cluster.weft(1, "network create app")?;
    cluster.weft(
        1,
        "network create ingress --ingress --subnet 172.30.0.0/29 --ip-range 172.30.0.2/32",
    )?;
    cluster.weft(1, "service create web --network app --publish 8080:80")?;
    cluster.backend(1, "app", "first", 80, "--service web")?;
    let token = cluster.weft(1, "token worker -q")?;
    let join = format!("join --token {} {ENTRY}", token.trim());
    let says = ["network ingress has no free address", "--subnet-add"];
    cluster.refused(2, &join, 1, &says)?;
    ensure!(cluster.weft(1, "node ls -q")?.lines().count() == 1);

    cluster.weft(1, "network update ingress --subnet-add 172.31.0.0/24")?;
    cluster.weft(2, &join)?;
    eventually("h2 forwards", || {
        cluster.client(OUTSIDE).tcp("198.18.0.2", PLAIN, 2)
    })?;
    Ok(())
}
