//! Starts CNI plugins as a container runtime does.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::eventually;

/// Starts manager h1 and workers, with the networks `web` and `back`.
pub(super) fn with_workers(hosts: usize) -> Result<Cluster> {
    let mut options = options(hosts)?;
    options.managers = 1;
    let cluster = Cluster::with(&options)?;
    cluster.weft(1, "network create web")?;
    cluster.weft(1, "network create back")?;
    Ok(cluster)
}

/// Waits until a server with this name answers a client on a host.
pub(super) fn answers(
    cluster: &Cluster,
    host: usize,
    to: &str,
    port: u16,
    name: &str,
) -> Result<()> {
    eventually(&format!("{name} answers h{host} at {to}:{port}"), || {
        let answers = cluster.client(host).tcp(to, port, 1)?;
        ensure!(answers[0].name == name, "{answers:?}");
        Ok(())
    })
}

/// Calls of a plugin for one interface.
#[derive(Clone)]
pub(super) struct Plugin<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) host: usize,
    pub(super) program: &'a str,
    pub(super) config: Value,
    /// Container id, which is also the name of its namespace.
    pub(super) container: &'a str,
    pub(super) ifname: &'a str,
    pub(super) args: &'a str,
}

impl<'a> Plugin<'a> {
    /// Creates the namespace of a container on h1.
    pub(super) fn new(cluster: &'a Cluster, container: &'a str, version: &str) -> Result<Self> {
        cluster.sh(1, &["ip", "netns", "add", container])?;
        Ok(Self::on(cluster, 1, container).with("cniVersion", json!(version)))
    }

    /// For `eth0` of an existing namespace, on network `web`.
    pub(super) fn on(cluster: &'a Cluster, host: usize, container: &'a str) -> Self {
        let config = json!({"cniVersion": "1.0.0", "name": "web", "type": "weft"});
        Self {
            cluster,
            host,
            program: "weft",
            config,
            container,
            ifname: "eth0",
            args: "",
        }
    }

    /// Sets a key of the configuration.
    pub(super) fn with(&self, key: &str, value: Value) -> Self {
        let mut plugin = self.clone();
        plugin.config[key] = value;
        plugin
    }

    /// For another interface of the container.
    pub(super) fn to(&self, network: &str, ifname: &'a str) -> Self {
        Self {
            ifname,
            ..self.with("name", json!(network))
        }
    }

    /// Requests a host port that leads to port 80, over TCP and UDP.
    pub(super) fn with_port(&self, ip: &str, port: u16) -> Self {
        let ports = ["tcp", "udp"]
            .map(|it| json!({"hostIP": ip, "hostPort": port, "containerPort": 80, "protocol": it}));
        self.with("runtimeConfig", json!({"portMappings": ports}))
    }

    /// Runs a script in the container's namespace.
    pub(super) fn inside(&self, script: &str) -> Result<String> {
        let netns = format!("--net=/run/netns/{}", self.container);
        self.cluster
            .sh(self.host, &["nsenter", &netns, "sh", "-c", script])
    }

    /// Starts the plugin without arguments, with its input in the environment and on standard input.
    pub(super) fn call(&self, command: &str) -> Result<(i32, Value)> {
        let container = self.container;
        self.call_with(command, &format!("/run/netns/{container}"))
    }

    pub(super) fn call_with(&self, command: &str, netns: &str) -> Result<(i32, Value)> {
        let config = self.config.to_string();
        let variables = [
            format!("CNI_COMMAND={command}"),
            format!("CNI_CONTAINERID={}", self.container),
            format!("CNI_NETNS={netns}"),
            format!("CNI_ARGS={}", self.args),
            format!("CNI_IFNAME={}", self.ifname),
        ];
        let script = r#"printf %s "$0" | env CNI_PATH=/usr/lib/cni "$@""#;
        let mut argv = vec!["sh", "-c", script, &config];
        argv.extend(variables.iter().map(String::as_str));
        argv.push(self.program);
        let ran = self.cluster.run(self.host, &argv)?;
        ensure!(
            ran.stderr.is_empty() || self.program != "weft",
            "{command}: {}",
            ran.stderr
        );
        let answer = match ran.stdout.as_str() {
            "" => Value::Null,
            text => serde_json::from_str(text).with_context(|| format!("{command}: {text}"))?,
        };
        Ok((ran.status, answer))
    }

    /// Expects success.
    pub(super) fn done(&self, command: &str) -> Result<Value> {
        let (status, answer) = self.call(command)?;
        ensure!(status == 0, "{command} of {}: {answer}", self.container);
        Ok(answer)
    }

    /// Expects an error with this code.
    pub(super) fn refused(&self, command: &str, code: u32, says: &str) -> Result<()> {
        let (status, answer) = self.call(command)?;
        let message = answer["msg"].as_str().unwrap_or_default();
        ensure!(
            status == 1 && answer["code"] == code && message.contains(says),
            "{command}: {status} {answer}"
        );
        Ok(())
    }
}
