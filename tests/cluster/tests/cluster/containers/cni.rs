//! The CNI plugin, started as a container runtime starts it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use weft_cluster_tests::backend::Server;
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::{PATIENCE, eventually};

use super::run::{endpoints, with_web};

cases![
    every_version_attaches_and_detaches,
    containers_are_replaced_and_collected,
    host_ports_lead_to_container,
    names_are_converted_until_upgrade,
    absent_agent_is_reported_quickly,
];

const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// Longest time for an answer without an agent.
const QUICK: Duration = Duration::from_secs(5);

/// A plugin call on host h1.
struct Plugin<'a> {
    cluster: &'a Cluster,
    config: Value,
    /// Container id, which is also the name of its namespace.
    container: &'a str,
    args: &'a str,
}

impl<'a> Plugin<'a> {
    /// Creates the namespace of a container.
    fn new(cluster: &'a Cluster, container: &'a str, version: &str) -> Result<Self> {
        cluster.sh(1, &["ip", "netns", "add", container])?;
        Ok(Self {
            cluster,
            config: json!({"cniVersion": version, "name": "web", "type": "weft"}),
            container,
            args: "",
        })
    }

    /// Starts the plugin by name only, with its input in the environment and on standard input.
    fn call(&self, command: &str) -> Result<(i32, Value)> {
        let container = self.container;
        self.call_with(command, &format!("/run/netns/{container}"))
    }

    fn call_with(&self, command: &str, netns: &str) -> Result<(i32, Value)> {
        let config = self.config.to_string();
        let variables = [
            format!("CNI_COMMAND={command}"),
            format!("CNI_CONTAINERID={}", self.container),
            format!("CNI_NETNS={netns}"),
            format!("CNI_ARGS={}", self.args),
        ];
        let script = r#"printf %s "$0" | env CNI_IFNAME=eth0 CNI_PATH=/usr/lib/cni "$@" weft"#;
        let mut argv = vec!["sh", "-c", script, &config];
        argv.extend(variables.iter().map(String::as_str));
        let ran = self.cluster.run(1, &argv)?;
        ensure!(ran.stderr.is_empty(), "{command}: {}", ran.stderr);
        let answer = match ran.stdout.as_str() {
            "" => Value::Null,
            text => serde_json::from_str(text).with_context(|| format!("{command}: {text}"))?,
        };
        Ok((ran.status, answer))
    }

    /// Expects success.
    fn done(&self, command: &str) -> Result<Value> {
        let (status, answer) = self.call(command)?;
        ensure!(status == 0, "{command} of {}: {answer}", self.container);
        Ok(answer)
    }

    /// Expects an error with this code.
    fn refused(&self, command: &str, code: u32, says: &str) -> Result<()> {
        let (status, answer) = self.call(command)?;
        let message = answer["msg"].as_str().unwrap_or_default();
        ensure!(
            status == 1 && answer["code"] == code && message.contains(says),
            "{command}: {status} {answer}"
        );
        Ok(())
    }
}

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
            names(&cluster)? == ["api", "api-h1", "api-p2"],
            "{:?}",
            names(&cluster)?
        );
    }
    let shown = cluster.json(2, "endpoint inspect api-p2.web")?;
    ensure!(
        shown["aliases"] == json!(["api"])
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
        names(&cluster)? == ["api", "api-p2", "own"],
        "{:?}",
        names(&cluster)?
    );

    collector.config = json!({"cniVersion": "1.1.0", "name": "none", "type": "weft"});
    collector.refused("ADD", 7, "no network `none`")?;
    collector.refused("STATUS", 50, "no network `none`")
}

fn host_ports_lead_to_container() -> Result<()> {
    weft_test_netns::tools::check("/usr/lib/cni/portmap iptables")?;
    let cluster = with_web(2)?;
    // As the documentation describes it; the directory may be the machine's.
    cluster.sh(
        1,
        &["sh", "-c", "rm -f /etc/cni && mkdir -p /etc/cni/net.d"],
    )?;
    let file = "/etc/cni/net.d/90-weft-web.conflist";
    cluster.weft(1, &format!("network cni web {file}"))?;
    let list: Value = serde_json::from_str(&cluster.sh(1, &["cat", file])?)?;
    ensure!(
        list == serde_json::from_str::<Value>(&cluster.weft(1, "network cni web")?)?,
        "{list}"
    );

    let _server = Server::start(&cluster, 1, "site", 80)?;
    let mut config = list["plugins"][0].clone();
    config["name"] = list["name"].clone();
    config["cniVersion"] = list["cniVersion"].clone();
    let port = json!({"HostPort": 8080, "ContainerPort": 80, "Protocol": "tcp", "HostIP": ""});
    config["runtimeConfig"] = json!({"portMappings": [port]});
    let mut plugin = Plugin {
        cluster: &cluster,
        config,
        container: "site",
        args: "",
    };
    plugin.done("ADD")?;
    plugin.done("ADD")?;
    for (host, to) in [(1, "127.0.0.1"), (1, "198.18.0.1"), (2, "198.18.0.1")] {
        let answers = cluster.client(host).tcp(to, 8080, 1)?;
        ensure!(answers[0].name == "site", "h{host} to {to}: {answers:?}");
    }
    plugin.done("DEL")?;
    ensure!(
        cluster.client(2).is_blocked("198.18.0.1", 8080),
        "the port remains"
    );
    let rules = cluster.sh(1, &["iptables", "-t", "nat", "-S"])?;
    ensure!(!rules.contains("8080"), "{rules}");

    // A container without a path to its host is refused, and nothing remains.
    cluster.weft(1, "network create inner --internal")?;
    plugin.config["network"] = json!("inner");
    plugin.refused("ADD", 7, "--internal")?;
    ensure!(names(&cluster)?.is_empty(), "an endpoint remains");
    Ok(())
}

fn absent_agent_is_reported_quickly() -> Result<()> {
    let cluster = with_web(1)?;
    let plugin = Plugin::new(&cluster, "k1", "1.1.0")?;
    plugin.done("ADD")?;
    cluster.host(1)?.stop_agent()?;
    plugin.refused("ADD", 11, "start 'weft agent'")?;
    plugin.refused("STATUS", 50, "start 'weft agent'")?;
    plugin.done("DEL")?;
    // A busy machine may delay some calls, but not all.
    eventually("calls end quickly", || {
        let started = Instant::now();
        plugin.refused("ADD", 11, "start 'weft agent'")?;
        plugin.refused("STATUS", 50, "start 'weft agent'")?;
        plugin.done("DEL")?;
        ensure!(started.elapsed() < QUICK, "{:?}", started.elapsed());
        Ok(())
    })
}

fn names_are_converted_until_upgrade() -> Result<()> {
    const CONFIG: &str = "/etc/weft/weft.toml";
    let mut options = options(1)?.without_cluster();
    options.agent_args = vec!["--config".to_owned(), CONFIG.to_owned()];
    options.agents = false;
    let cluster = Cluster::with(&options)?;
    let start = |config: &str| {
        cluster.sh(1, &["sh", "-c", &format!("echo '{config}' >{CONFIG}")])?;
        cluster.host(1)?.start_agent()?;
        anyhow::Ok(cluster.host(1)?.wait_ready(PATIENCE)?)
    };
    let attach = |id, args, name: &str| {
        let mut plugin = Plugin::new(&cluster, id, "1.0.0")?;
        plugin.args = args;
        plugin.config["runtimeConfig"] = json!({"aliases": {"web": ["DB.example"]}});
        plugin.done("ADD")?;
        let endpoint = cluster.json(1, &format!("endpoint inspect {name}"))?;
        anyhow::Ok(json!([endpoint["name"], endpoint["aliases"]]))
    };
    start("protocol = 11")?;
    cluster.weft(1, "init")?;
    cluster.weft(1, "network create web")?;
    cluster.refused(1, "network create My_Net", 1, &["upgrade h1"])?;
    let found = attach("k1", "K8S_POD_NAME=Shop_db", "shop-db")?;
    ensure!(found == json!(["shop-db", ["db-example"]]), "{found}");

    cluster.host(1)?.kill_agent()?;
    start("")?;
    eventually("the protocol is raised", || {
        cluster.weft(1, "network create My_Net")
    })?;
    let found = attach("k2", "K8S_POD_NAME=Shop_db", "shop_db")?;
    ensure!(found == json!(["Shop_db", ["DB.example"]]), "{found}");
    let found = attach("k3", "K8S_POD_NAME=my.app", "my-app")?;
    ensure!(
        found == json!(["my-app", ["my.app", "DB.example"]]),
        "{found}"
    );
    Ok(())
}
