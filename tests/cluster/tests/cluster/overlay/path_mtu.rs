//! Paths with a smaller MTU than their devices, and without ICMP errors.

use anyhow::{Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::{eventually, kernel};
use weft_lab::PingSpec;

cases![mtu_follows_narrow_path,];

/// Length of the longest IP packet that reaches h2.
const CARRIED: u32 = 1400;

fn mtu_follows_narrow_path() -> Result<()> {
    crate::encryption::secret::may_make_devices()?;
    let cluster = Cluster::up(3)?;
    for create in ["web", "other", "secret --encrypted"] {
        cluster.weft(1, &format!("network create {create}"))?;
    }
    cluster.container(1, "web", "a")?;
    let second = cluster.container(2, "web", "b")?;
    cluster.container(1, "secret", "s1")?;
    cluster.container(2, "secret", "s2")?;
    cluster.container(1, "other", "c")?;
    cluster.container(3, "other", "d")?;
    let mtu = |endpoint: &str, wanted: u64| kernel::until_mtu(&cluster, 1, endpoint, wanted);
    mtu("a.web", 1450)?;
    mtu("s1.secret", 1408)?;
    swallow(&cluster)?;
    mtu("a.web", 1350)?;
    mtu("s1.secret", 1308)?;
    // Other networks are not affected.
    mtu("c.other", 1450)?;
    // The host's own interfaces change before the cluster knows the path.
    let peer = cluster.json(1, "node inspect h2")?["id"].clone();
    eventually("h1 reports the narrow path", || {
        let shown = cluster.json(1, "node inspect h1")?;
        let path = peer
            .as_str()
            .and_then(|peer| shown["narrow_paths"].get(peer));
        ensure!(path == Some(&Value::from(CARRIED)), "{shown}");
        Ok(())
    })?;
    // The largest packet of a container arrives unfragmented.
    let to = second.parse::<std::net::IpAddr>()?;
    let ping = PingSpec::once(to).unfragmented(1350);
    let report = cluster.host(1)?.ping(Some("a.web"), &ping)?;
    ensure!(report.lost == 0, "{report:?}");

    cluster.sh(2, &["nft", "delete", "table", "netdev", "narrow"])?;
    mtu("a.web", 1450)?;
    mtu("s1.secret", 1408)
}

/// Makes h2 drop long packets silently.
fn swallow(cluster: &Cluster) -> Result<()> {
    let rules = format!(
        "add table netdev narrow; add chain netdev narrow in {{ type filter hook ingress device eth0 \
         priority 0; }}; add rule netdev narrow in meta length > {CARRIED} drop"
    );
    cluster.sh(2, &["nft", &rules])?;
    Ok(())
}
