//! The CNI plugin, started as a container runtime starts it.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use weft_cluster_tests::backend::Server;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;

use super::cni_plugin::{Plugin, answers, with_workers};
use super::run::{endpoints, with_web};

cases![
    every_version_attaches_and_detaches,
    containers_are_replaced_and_collected,
    result_describes_the_namespace,
    names_keep_their_spelling,
    plugin_works_without_agent_or_leader,
    pods_keep_their_names,
];

const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

fn names(cluster: &Cluster) -> Result<Vec<String>> {
    let found = endpoints(cluster, 1)?;
    let names = found
        .iter()
        .filter_map(|endpoint| endpoint["name"].as_str());
    Ok(names.map(str::to_owned).collect())
}

fn every_version_attaches_and_detaches() -> Result<()> {
    let cluster = with_web(2)?;
    cluster.container(2, "web", "peer")?;
    for (number, version) in VERSIONS.into_iter().enumerate() {
        let id = format!("k{number}");
        let plugin = Plugin::new(&cluster, &id, version)?;
        let supported = plugin.done("VERSION")?;
        ensure!(
            supported["supportedVersions"] == json!(VERSIONS),
            "{supported}"
        );
        let result = plugin.done("ADD")?;
        let address = format!("{}/24", cluster.address(1, &format!("{id}.web"))?);
        let sandbox = format!("/run/netns/{id}");
        ensure!(
            result["cniVersion"] == version
                && result["interfaces"][0]["sandbox"] == sandbox
                && result["ips"][0]["address"] == address
                && result["ips"][0].get("version").is_some() == (number < 3),
            "{version}: {result}"
        );
        cluster.sh(
            1,
            &["ip", "netns", "exec", &id, "ping", "-c1", "-w9", "10.0.1.2"],
        )?;
        match number {
            0 | 1 => plugin.refused("CHECK", 1, "0.4.0")?,
            _ => ensure!(plugin.done("CHECK")? == Value::Null, "CHECK"),
        }
        match number {
            4 => ensure!(plugin.done("STATUS")? == Value::Null, "STATUS"),
            _ => plugin.refused("STATUS", 1, "1.1.0")?,
        }
        // Runtimes repeat DEL, without the namespace once they have removed it.
        for netns in [sandbox.as_str(), ""] {
            let (status, answer) = plugin.call_with("DEL", netns)?;
            ensure!(status == 0 && answer == Value::Null, "DEL: {answer}");
            ensure!(names(&cluster)? == ["peer"], "{version}: not removed");
        }
        if number > 1 {
            plugin.refused("CHECK", 3, &id)?;
        }
    }
    Ok(())
}

fn containers_are_replaced_and_collected() -> Result<()> {
    let cluster = with_web(2)?;
    cluster.container(2, "web", "api")?;
    let pod = |id, args| {
        let plugin = Plugin::new(&cluster, id, "1.1.0")?;
        anyhow::Ok(Plugin { args, ..plugin })
    };
    let first = pod(
        "p1",
        "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=api",
    )?;
    let second = pod("p2", "K8S_POD_NAMESPACE=test;K8S_POD_NAME=api;IP=10.0.1.77")?;
    // Other hosts and Kubernetes namespaces use the same name. Runtimes repeat ADD after a failure.
    for _ in 0..2 {
        first.done("ADD")?;
        let result = second.done("ADD")?;
        ensure!(result["ips"][0]["address"] == "10.0.1.77/24", "{result}");
        ensure!(
            names(&cluster)? == ["api", "api-h1", "api-test"],
            "{:?}",
            names(&cluster)?
        );
    }
    let shown = cluster.json(2, "endpoint inspect api-test.web")?;
    ensure!(
        shown["aliases"] == json!(["api.test.pod"])
            && shown["labels"]["io.kubernetes.pod.namespace"] == "test",
        "{shown}"
    );

    // Only listed containers of this host remain, besides those that no runtime has attached.
    cluster.sh(1, &["ip", "netns", "add", "own"])?;
    cluster.weft(1, "attach web --netns /run/netns/own --name own")?;
    first.refused("GC", 7, "cni.dev/valid-attachments")?;
    let mut collector = first;
    collector.config["cni.dev/valid-attachments"] =
        json!([{"containerID": "p2", "ifname": "eth0"}]);
    collector.done("GC")?;
    ensure!(
        names(&cluster)? == ["api", "api-test", "own"],
        "{:?}",
        names(&cluster)?
    );

    collector.config = json!({"cniVersion": "1.1.0", "name": "none", "type": "weft"});
    collector.refused("ADD", 7, "no network `none`")?;
    collector.refused("STATUS", 50, "no network `none`")
}

fn result_describes_the_namespace() -> Result<()> {
    let cluster = with_workers(2)?;
    let ran = cluster.try_weft(2, "network cni web /run/web.conflist")?;
    ensure!(ran.stderr.contains("host-access=true"), "{ran:?}");
    let list: Value = serde_json::from_str(&cluster.sh(2, &["cat", "/run/web.conflist"])?)?;
    ensure!(
        list == serde_json::from_str::<Value>(&cluster.weft(2, "network cni web")?)?,
        "{list}"
    );
    cluster.weft(
        2,
        "network create pods --opt host-access=true --subnet 10.78.0.0/29",
    )?;
    let ran = cluster.try_weft(2, "network cni pods")?;
    ensure!(ran.status == 0 && ran.stderr.is_empty(), "{ran:?}");

    cluster.sh(2, &["ip", "netns", "add", "pod"])?;
    let pod = Plugin::on(&cluster, 2, "pod").with_port("", 8080);
    let result = pod.done("ADD")?;
    let way: Value = serde_json::from_str(&pod.inside("ip -json route get 198.18.0.254")?)?;
    let source = result["ips"][1]["address"]
        .as_str()
        .and_then(|it| it.split('/').next());
    ensure!(
        result["ips"][0]["gateway"].is_null()
            && result["interfaces"][1]["name"] == way[0]["dev"]
            && result["routes"][0] == json!({"dst": "0.0.0.0/0", "gw": way[0]["gateway"]})
            && source == way[0]["prefsrc"].as_str(),
        "{result} {way}"
    );
    weft_test_netns::tools::check("/usr/lib/cni/portmap iptables")?;
    let chained = pod.with("prevResult", result.clone());
    for program in ["/usr/lib/cni/sbr", "/usr/lib/cni/firewall"] {
        Plugin {
            program,
            ..chained.with("backend", json!("iptables"))
        }
        .done("ADD")?;
    }
    let rules = cluster.sh(2, &["iptables", "-S", "CNI-FORWARD"])?;
    ensure!(rules.contains(source.context("no address")?), "{rules}");
    // This server listens only at the pod's own address.
    pod.inside("busybox httpd -p 10.0.1.2:80 -h /run")?;
    eventually("the host port answers", || {
        cluster.sh(
            1,
            &[
                "timeout",
                "5",
                "busybox",
                "wget",
                "-qO-",
                "http://198.18.0.2:8080/web.conflist",
            ],
        )
    })?;

    // The interface name is taken, and the runtime cleans up after the failure.
    let other = pod.to("back", "eth0");
    other.refused("ADD", 100, "eth0 is already taken")?;
    other.done("DEL")?;
    other.refused("CHECK", 3, "network back")?;
    chained.done("CHECK")?;
    cluster.sh(2, &["ip", "netns", "add", "empty"])?;
    ensure!(chained.call_with("CHECK", "/run/netns/empty")?.0 == 1);

    let small = Plugin::on(&cluster, 2, "empty").with("cniVersion", json!("1.1.0"));
    for ifname in ["a", "b", "c"] {
        small.to("pods", ifname).done("ADD")?;
    }
    small.to("pods", "d").done("STATUS")?;
    small.to("pods", "d").done("ADD")?;
    small
        .to("pods", "e")
        .refused("STATUS", 50, "no free address")
}

fn plugin_works_without_agent_or_leader() -> Result<()> {
    let cluster = with_workers(2)?;
    let _server = Server::start(&cluster, 2, "pod", 80)?;
    let first = Plugin::on(&cluster, 2, "pod")
        .with_port("", 8080)
        .with("cniVersion", json!("1.1.0"));
    let first = first.with("prevResult", first.done("ADD")?);
    let second = first.to("back", "net1");
    second.done("ADD")?;
    let has_only = |wanted: &str| {
        let links =
            first.inside("ip -brief link | cut -d ' ' -f 1 | cut -d @ -f 1 | sort | xargs")?;
        ensure!(links.trim() == wanted, "{links}");
        Ok(())
    };

    cluster.host(2)?.stop_agent()?;
    first.refused("STATUS", 50, "start 'weft agent'")?;
    first
        .to("back", "eth0")
        .refused("ADD", 11, "start 'weft agent'")?;
    first.to("back", "eth0").done("DEL")?;
    first.done("CHECK")?;
    second.done("DEL")?;
    has_only("eth0 lo wfgw")?;
    second.refused("CHECK", 100, "no interface net1")?;
    answers(&cluster, 1, "198.18.0.2", 8080, "pod")?;

    // As at boot, a container waits for the agent.
    std::thread::scope(|scope| {
        let adding = scope.spawn(|| first.to("back", "net2").done("ADD"));
        cluster.start_agent(2)?;
        adding
            .join()
            .map_err(|_| anyhow::anyhow!("a thread panicked"))?
    })?;
    has_only("eth0 lo net2 wfgw")?;

    // Without a leader, the agent does not bring the interfaces back.
    cluster.host(1)?.stop_agent()?;
    first.done("DEL")?;
    has_only("lo net2 wfgw")?;
    first.inside("ip link delete net2")?;
    eventually("only the other interface is repaired", || {
        has_only("lo net2 wfgw")
    })?;
    first.to("back", "net2").done("DEL")?;
    has_only("lo")?;
    cluster.host(2)?.kill_agent()?;
    // As after a boot, the worker knows no network until a manager returns.
    cluster.sh(2, &["rm", "/run/weft/view"])?;
    cluster.start_agent(2)?;
    first.refused("ADD", 11, "has not received")?;
    cluster.start_agent(1)?;
    eventually("the endpoints and their files are removed", || {
        let files = cluster.sh(2, &["find", "/run/weft", "-path", "*tached/*"])?;
        ensure!(names(&cluster)?.is_empty() && files.is_empty(), "{files}");
        Ok(())
    })?;
    has_only("lo")
}

fn pods_keep_their_names() -> Result<()> {
    let cluster = with_workers(3)?;
    let start = |host, id, args| {
        cluster.sh(host, &["ip", "netns", "add", id])?;
        let pod = Plugin {
            args,
            ..Plugin::on(&cluster, host, id)
        };
        let address = pod.done("ADD")?["ips"][0]["address"]
            .as_str()
            .map(|it| it.replace("/24", ""));
        anyhow::Ok((pod, address.context("no address")?))
    };
    let resolves = |pod: &Plugin<'_>, name: &str, wanted: &str| {
        eventually(
            &format!("{name} is `{wanted}` for {}", pod.container),
            || {
                let found = pod.inside(&format!("dig +short +tries=1 @127.0.0.11 {name}"))?;
                ensure!(found.trim() == wanted, "{found}");
                Ok(())
            },
        )
    };
    let (test, of_test) = start(1, "t1", "K8S_POD_NAMESPACE=test;K8S_POD_NAME=db-0")?;
    let (client, _) = start(1, "c1", "K8S_POD_NAMESPACE=prod;K8S_POD_NAME=client")?;
    resolves(&client, "db-0.test.pod", &of_test)?;
    resolves(&client, "db-0", "")?;
    let (_, first) = start(2, "p1", "K8S_POD_NAMESPACE=prod;K8S_POD_NAME=db-0")?;
    resolves(&client, "db-0", &first)?;
    resolves(&test, "db-0-prod", &first)?;
    resolves(&test, "db-0", &of_test)?;

    // A worker's container takes no name from a stranger, but gets it once it is free.
    let (holder, held) = start(2, "a1", "K8S_POD_NAME=api")?;
    let (_, later) = start(3, "a2", "K8S_POD_NAME=api")?;
    resolves(&client, "api-h3", &later)?;
    resolves(&client, "api", &held)?;
    let is_reported = || {
        anyhow::Ok(
            cluster
                .json(3, "status")?
                .to_string()
                .contains("lacks the name api"),
        )
    };
    ensure!(is_reported()?);
    holder.done("DEL")?;
    resolves(&client, "api", &later)?;
    eventually("the report ends", || {
        (!is_reported()?).then_some(()).context("reported")
    })?;

    // The same pod moves away from a worker that is down.
    cluster.host(2)?.kill_agent()?;
    let (_, moved) = start(3, "p2", "K8S_POD_NAMESPACE=prod;K8S_POD_NAME=db-0")?;
    resolves(&client, "db-0", &moved)
}

fn names_keep_their_spelling() -> Result<()> {
    let cluster = Cluster::up(1)?;
    cluster.weft(1, "network create web")?;
    let attach = |id, args, name: &str| {
        let mut plugin = Plugin::new(&cluster, id, "1.0.0")?;
        plugin.args = args;
        plugin.config["runtimeConfig"] = json!({"aliases": {"web": ["DB.example"]}});
        plugin.done("ADD")?;
        let endpoint = cluster.json(1, &format!("endpoint inspect {name}"))?;
        anyhow::Ok(json!([endpoint["name"], endpoint["aliases"]]))
    };
    let found = attach("k2", "K8S_POD_NAME=Shop_db", "shop_db")?;
    ensure!(found == json!(["Shop_db", ["DB.example"]]), "{found}");
    let found = attach("k3", "K8S_POD_NAME=my.app", "my-app")?;
    ensure!(
        found == json!(["my-app", ["my.app", "DB.example"]]),
        "{found}"
    );
    Ok(())
}
