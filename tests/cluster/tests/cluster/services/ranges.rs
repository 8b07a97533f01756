//! The usual range of RTP: 10,001 UDP ports.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;

use crate::services::site::underlay;

cases![every_port_of_a_range_answers];

const PYTHON: [&str; 3] = ["/usr/bin/python3", "-c", include_str!("files/ranges.py")];

fn every_port_of_a_range_answers() -> Result<()> {
    let cluster = Cluster::up(2)?;
    let ask = |from, host, ports: [&str; 2]| {
        cluster.sh(
            from,
            &[&PYTHON[..], &["ask", &underlay(host)], &ports].concat(),
        )
    };
    cluster.weft(1, "network create voice")?;
    let outside = cluster.host(OUTSIDE)?.address();
    let range =
        format!("published=10000-20000,target=10000-20000,protocol=udp,allow-from={outside}/32");
    cluster.weft(
        1,
        &format!("service create rtp --network voice --publish {range}"),
    )?;
    let run = Vec::from_iter(
        "weft run --network voice --service rtp --name server --detach --".split(' '),
    );
    cluster.sh(
        2,
        &[&run[..], &PYTHON, &["serve", "10000", "20000"]].concat(),
    )?;
    cluster.settle(2)?;
    for host in [1, 2] {
        eventually("the last port answers", || ask(OUTSIDE, host, ["20000"; 2]))?;
        let wrong = ask(OUTSIDE, host, ["10000", "20000"])?;
        ensure!(wrong.is_empty(), "h{host}: {wrong}");
    }
    ensure!(
        ask(2, 1, ["15000"; 2]).is_err(),
        "a client outside allow-from is served"
    );
    let listed = cluster.weft(1, "service ls")?;
    ensure!(listed.contains("10000-20000->10000-20000/udp"), "{listed}");

    cluster.weft(2, "service update rtp --publish-rm 10000-19999/udp")?;
    cluster.settle(2)?;
    ensure!(
        ask(OUTSIDE, 1, ["19999"; 2]).is_err(),
        "a removed port answers"
    );
    ensure!(ask(OUTSIDE, 1, ["20000"; 2])?.is_empty());
    Ok(())
}
