//! Unusual underlays, without additional configuration.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_cluster_tests::{conform, eventually, kernel};
use weft_lab::{PingSpec, PullSpec};

use crate::encryption::secret::{SERVER, address, server};

cases![transfers_fit_underlay_mtu, vtep_on_loopback_works,];

const PUBLISHED: u16 = 8080;
/// Length of a transfer in bytes.
const TRANSFER: u64 = 10 << 20;

fn pull(cluster: &Cluster, host: usize, to: Option<&str>, from: SocketAddr) -> Result<()> {
    let spec = PullSpec {
        from,
        bytes: TRANSFER,
    };
    eventually("the server answers", || {
        let pulled = cluster.host(host)?.pull(to, &spec)?;
        ensure!(pulled.bytes == TRANSFER, "{pulled:?}");
        Ok(())
    })
}

fn transfers_fit_underlay_mtu() -> Result<()> {
    for underlay in [1400, 9000] {
        let mut options = options(3)?;
        options.underlay_mtu = underlay;
        let cluster = Cluster::with(&options)?;
        cluster.weft(1, "network create web")?;
        cluster.container(1, "web", "client")?;
        let run = "run --network web --name server --detach";
        let publish = format!("--publish {PUBLISHED}:{SERVER}");
        cluster.weft(2, &format!("{run} {publish} -- sleep infinity"))?;
        let _server = server(&cluster, 2, "server")?;
        kernel::until_mtu(&cluster, 1, "client.web", u64::from(underlay) - 50)?;
        let inside = SocketAddr::new(address(&cluster, "server")?, SERVER);
        pull(&cluster, 1, Some("client.web"), inside)?;
        // From outside, through the server's node and through one that forwards.
        for node in [2, 3] {
            let node = SocketAddr::new(IpAddr::from([198, 18, 0, node]), PUBLISHED);
            pull(&cluster, OUTSIDE, None, node)?;
        }
    }
    Ok(())
}

/// Data-path addresses on `lo` with routes between them, as on hosts that are connected by several links.
fn vtep_on_loopback_works() -> Result<()> {
    let cluster = Cluster::with(&options(2)?.without_cluster())?;
    for (host, other) in [(1, 2), (2, 1)] {
        let own = format!("ip address add 10.255.0.{host}/32 dev lo");
        let route =
            format!("ip route add 10.255.0.{other}/32 via 198.18.0.{other} src 10.255.0.{host}");
        for line in [own, route] {
            cluster.sh(host, &line.split(' ').collect::<Vec<_>>())?;
        }
    }
    cluster.weft(
        1,
        "init --advertise-addr 198.18.0.1 --data-path-addr 10.255.0.1",
    )?;
    let token = cluster.weft(1, "token worker -q")?;
    let join = "--advertise-addr 198.18.0.2 --data-path-addr 10.255.0.2 198.18.0.1";
    cluster.weft(2, &format!("join --token {} {join}", token.trim()))?;
    cluster.weft(
        1,
        "network create web --subnet 10.70.0.0/24 --subnet 10.71.0.0/24",
    )?;
    cluster.container(1, "web", "a")?;
    let run = "run --network web --name b --ip 10.71.0.9 --detach -- sleep infinity";
    cluster.weft(2, run)?;
    // The MTU is derived from the link, not from `lo`.
    kernel::until_mtu(&cluster, 1, "a.web", 1450)?;
    cluster.settle(1)?;
    // Between two subnets of the network, too.
    let ping = PingSpec::once(IpAddr::from([10, 71, 0, 9])).unfragmented(1450);
    let report = cluster.host(1)?.ping(Some("a.web"), &ping)?;
    ensure!(report.lost == 0, "{report:?}");
    eventually("the kernels match", || {
        (1..=2).try_for_each(|host| conform::check(&cluster, host))
    })
}
