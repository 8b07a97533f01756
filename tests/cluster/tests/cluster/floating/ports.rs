//! Services that share a port number on different addresses.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::floating::FLOATING;

use super::{FLOATING6, hosts};

cases![services_share_a_port_number];

const CLIENTS: [&str; 2] = ["198.18.0.254", "fd00:18::a0"];

fn services_share_a_port_number() -> Result<()> {
    let cluster = hosts()?;
    let publish = |name: &str, address: &str, options: &str| {
        format!(
            "service create {name} --network app --publish published=443,target=80,ip={address}{options}"
        )
    };
    cluster.refused(1, &publish("a", FLOATING, ""), 1, &["floating-ip create"])?;
    cluster.backend(1, "app", "unrelated", 80, "")?;
    // A program that listens on all addresses keeps the port on the host's own address.
    let probe = weft_cluster_tests::weft::probe_exe()?;
    let _program = cluster.spawn(1, &[&probe.to_string_lossy(), "serve", "program", "443"])?;
    let services = [
        (
            "hidden",
            FLOATING,
            ",source=snat,allow-from=198.18.0.254/32",
        ),
        ("open", "198.18.0.101", ""),
        ("six", FLOATING6, ",allow-from=fd00:18::a0/128"),
    ];
    for (name, address, options) in services {
        cluster.weft(1, &format!("floating-ip create {address} --node h1"))?;
        let created = cluster.try_weft(1, &publish(name, address, options))?;
        ensure!(
            created.status == 0 && !created.stderr.contains("warning"),
            "{created:?}"
        );
        cluster.backend(
            2,
            "app",
            &format!("{name}1"),
            80,
            &format!("--service {name}"),
        )?;
    }
    cluster.settle(1)?;
    ensure!(cluster.client(OUTSIDE).tcp("198.18.0.1", 443, 1)?[0].name == "program");

    // The backends are first on another host, then on the holder.
    for holder in [1, 2] {
        for (name, address, options) in services {
            cluster.weft(1, &format!("floating-ip update {address} --node h{holder}"))?;
            for answer in cluster.client(OUTSIDE).tcp(address, 443, 3)? {
                let is_preserved = CLIENTS.contains(&&*answer.peer.to_string());
                ensure!(
                    answer.name == format!("{name}1") && is_preserved != options.contains("snat"),
                    "{answer:?}"
                );
            }
        }
    }
    for (_, address, options) in services {
        ensure!(
            cluster.client(3).is_blocked(address, 443)? == options.contains("allow-from"),
            "{address}"
        );
    }
    ensure!(cluster.client(OUTSIDE).is_blocked("198.18.0.2", 443)?);
    cluster.sh(2, &["nft", "list", "table", "inet", "weft-ingress"])?;
    let trace = cluster.weft(1, "trace unrelated 198.18.0.101:443")?;
    ensure!(trace.contains("open1"), "{trace}");
    cluster.refused(
        1,
        &format!("floating-ip rm {FLOATING}"),
        1,
        &["service hidden"],
    )
}
