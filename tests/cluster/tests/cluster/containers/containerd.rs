//! Pods of containerd, which a kubelet manages over the CRI.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;

use super::cni_plugin::with_workers;
use super::run::endpoints;

cases![pods_are_attached_and_removed];

const DAEMON: &str = include_str!("containerd/daemon.sh");
const CRI: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/cluster/containers/containerd/cri.py"
);

/// Installs the plugin and writes the networks' configurations.
const INSTALL: &str = "ln -s \"$(command -v weft)\" /usr/lib/cni/loopback /run/containerd-test/bin && \
    weft network cni web /etc/cni/net.d/90-weft-web.conflist && weft network cni back /etc/cni/net.d/91-weft-back.conflist";

/// Sends a request over the CRI and returns its output.
fn cri(cluster: &Cluster, words: &[&str]) -> Result<String> {
    weft_test_netns::tools::check("/usr/lib/cni/portmap protoc grpc google.protobuf")?;
    let client = [
        "/usr/bin/python3",
        CRI,
        "/run/containerd-test/containerd.sock",
    ];
    let said = cluster.sh(2, &[&client, words].concat())?;
    Ok(said.trim().to_owned())
}

fn pods_are_attached_and_removed() -> Result<()> {
    let cluster = with_workers(2)?;
    cluster.weft(1, "service create site --network web --network back")?;
    cluster.container(1, "back", "peer")?;
    cluster.sh(2, &["sh", "-c", DAEMON, INSTALL])?;
    cri(&cluster, &["image", "/run/pause.tar"])?;
    let import = "ctr --address /run/containerd-test/containerd.sock --namespace k8s.io images import \
                  --snapshotter native /run/pause.tar";
    cluster.sh(2, &import.split_whitespace().collect::<Vec<_>>())?;
    eventually("containerd has read the configuration", || {
        let ready = cri(&cluster, &["ready"])?;
        ensure!(ready == "NetworkReady", "{ready}");
        Ok(())
    })?;

    let pod = cri(&cluster, &["run", "web-0", "8080:80"])?;
    let shown = cluster.json(1, "endpoint inspect web-0.web")?;
    ensure!(
        shown["service"] == "site" && shown["ipv4"] == cri(&cluster, &["ip", &pod])?,
        "{shown}"
    );
    eventually("the pod's name is known", || {
        cluster.weft(1, "exec peer -- ping -c 1 -w 9 web-0")
    })?;
    let through = ["weft", "exec", "web-0.web", "--"];
    let server = Talk::start(&cluster, 2, &through, &["serve", "web-0", "80"])?;
    let answers = cluster.client(1).tcp("198.18.0.2", 8080, 1)?;
    ensure!(answers[0].name == "web-0", "{answers:?}");
    drop(server);

    cri(&cluster, &["stop", &pod])?;
    let left = endpoints(&cluster, 1)?;
    ensure!(left.len() == 1, "{left:?}");
    cri(&cluster, &["rm", &pod])?;

    // A pod can be removed while the agent is away.
    let pod = cri(&cluster, &["run", "web-1"])?;
    cluster.host(2)?.stop_agent()?;
    cri(&cluster, &["stop", &pod])?;
    cri(&cluster, &["rm", &pod])?;
    cluster.host(2)?.start_agent()?;
    eventually("the agent has noticed the pod's end", || {
        let left = endpoints(&cluster, 1)?;
        ensure!(left.len() == 1, "{left:?}");
        Ok(())
    })
}
