//! Tasks, Compose and `docker run` on a manager and a worker, with every path to and from them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;
use weft_cluster_tests::random::Random;
use weft_cluster_tests::talk::Talk;

use super::scene::{Clients, Expectations, HOST_PORT, Scene, target};
use super::world::{manager_and_worker, serve_on};
use crate::containers::docker_host::daemon;

/// Creates a service without waiting for it.
pub(super) const CREATE: &str =
    "docker -H unix:///run/weft/docker.sock service create --detach --no-resolve-image";
pub(super) const UPDATE: &str =
    "docker -H unix:///run/weft/docker.sock service update --detach --no-resolve-image";
/// Nothing listens on that port, so pulls fail at once.
pub(super) const IMAGE: &str = "localhost:1/box";

/// The probes serve in the containers' namespaces.
const IDLE: &str = "sh -c 'trap exit TERM; sleep infinity & wait'";
const WIKI: &str = "
x-idle: &idle {image: box, command: [sleep, infinity], stop_signal: SIGKILL}
services:
  app: {<<: *idle, networks: [front, default], ports: [8380:80, 8380:80/udp], labels: [tier=b]}
  db: {<<: *idle}
networks:
  front: {external: true}
  default: {enable_ipv6: true, ipam: {config: [subnet: 172.30.0.0/24, subnet: fd00:30::/64]}}";

/// Name, host, and the port that Docker publishes for port 80.
const CONTAINERS: [(&str, usize, Option<u16>); 6] = [
    ("shop_web", 1, Some(8180)),
    ("shop_api", 2, None),
    ("lone", 2, Some(8280)),
    ("wiki-app-1", 2, Some(8380)),
    ("wiki-db-1", 2, None),
    ("plain", 1, Some(8480)),
];
/// Leads to port 81 of `shop_web`.
const INGRESS_PORT: u16 = 8181;
const MACHINES: [(&str, usize); 3] = [("h1", 1), ("h2", 2), ("outside", OUTSIDE)];

/// Runs shell commands in `/run` of a host.
pub(super) fn on(cluster: &Cluster, host: usize, script: &str) -> Result<String> {
    let script = format!("cd /run; export DOCKER_CONFIG=/run/cli; {script}");
    Ok(cluster.sh(host, &["sh", "-ec", &script])?.trim().to_owned())
}

/// Starts a current Docker with its default bridge on h1 and h2, and waits until both offer the new network `front`.
pub(super) fn start_engines(cluster: &mut Cluster) -> Result<()> {
    cluster.use_current_docker()?;
    cluster.weft(1, "network create front --ipv6 --subnet 10.70.0.0/24")?;
    for host in [1, 2] {
        // From version 27 on, the last two are the default.
        daemon(cluster, host, "start --bridge= --experimental --ip6tables")?;
        on(cluster, host, &format!("docker tag box {IMAGE}"))?;
        eventually("Docker offers the network", || {
            on(cluster, host, "docker network inspect front")
        })?;
    }
    Ok(())
}

pub(super) struct DockerWorld {
    containers: BTreeMap<&'static str, Container>,
    _servers: Vec<Talk>,
    cluster: Cluster,
}

struct Container {
    host: usize,
    /// The option of `nsenter` for its namespace.
    netns: String,
    /// Its addresses, by the name of their network.
    addresses: BTreeMap<String, Vec<IpAddr>>,
    _servers: [Talk; 2],
}

impl DockerWorld {
    /// Returns the IPv4 and the IPv6 address of a machine.
    fn addresses(&self, host: usize) -> Result<[IpAddr; 2]> {
        let own = self.cluster.host(host)?.address();
        Ok([
            own.into(),
            Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, own.octets()[3].into()).into(),
        ])
    }

    fn deploy(&self) -> Result<()> {
        let ports = |port| {
            format!(
                "-p mode=host,published={port},target=80 -p mode=host,published={port},target=80,protocol=udp"
            )
        };
        let stack = "--label com.docker.stack.namespace=shop --network front";
        for (name, host, options) in [
            (
                "shop_web",
                1,
                format!("{stack} {} -p {INGRESS_PORT}:81", ports(8180)),
            ),
            (
                "shop_api",
                2,
                format!("{stack} --network back --label tier=a"),
            ),
            ("lone", 2, ports(8280)),
        ] {
            on(
                &self.cluster,
                1,
                &format!(
                    "{CREATE} --name {name} --constraint node.hostname==h{host} {options} {IMAGE} {IDLE}"
                ),
            )?;
        }
        on(
            &self.cluster,
            2,
            &format!("echo '{WIKI}' | compose -p wiki -f - up --detach"),
        )?;
        let options = "--name plain --network front -p 8480:80 -p 8480:80/udp";
        on(
            &self.cluster,
            1,
            &format!("docker run --detach {options} box {IDLE}"),
        )
        .map(drop)
    }

    /// Waits for a container other than the former one, and starts its servers.
    fn find(&mut self, name: &'static str, host: usize, former: &str) -> Result<()> {
        let inspect = format!(
            "docker inspect --format '{{{{json .NetworkSettings}}}}' $(docker ps -qf name=^{name})"
        );
        let (netns, settings) = eventually(&format!("{name} runs"), || {
            let settings: Value = serde_json::from_str(&on(&self.cluster, host, &inspect)?)?;
            let path = settings["SandboxKey"]
                .as_str()
                .filter(|it| !it.is_empty() && !former.ends_with(it));
            let netns = format!("--net={}", path.context("no new namespace")?);
            let checked = self
                .cluster
                .try_weft(1, &format!("policy check {name} 127.0.0.1:80"))?;
            ensure!(checked.status == 0, "{checked:?}");
            Ok((netns, settings))
        })?;
        let networks = settings["Networks"].as_object().into_iter().flatten();
        let addresses = networks.map(|(network, it)| {
            let both = ["IPAddress", "GlobalIPv6Address"].into_iter();
            (
                network.clone(),
                both.filter_map(|key| it[key].as_str()?.parse().ok())
                    .collect(),
            )
        });
        let serve = |port| {
            Talk::start(
                &self.cluster,
                host,
                &["nsenter", &netns],
                &["serve", name, port],
            )
        };
        let container = Container {
            host,
            addresses: addresses.collect(),
            _servers: [serve("80")?, serve("81")?],
            netns,
        };
        self.containers.insert(name, container);
        Ok(())
    }

    fn until_serving(&self) -> Result<()> {
        eventually("all tasks serve", || {
            let listed = on(
                &self.cluster,
                1,
                "docker -H unix:///run/weft/docker.sock service ls",
            )?;
            ensure!(listed.matches("1/1").count() == 3, "{listed}");
            Ok(())
        })
    }

    /// Returns the servers that a client on a host reaches without a policy, each with whether it is UDP.
    fn paths(&self, client: &str, host: usize) -> Result<Vec<(SocketAddr, bool)>> {
        let (own, mut paths) = (self.containers.get(client), Vec::new());
        let has_ipv6 = own.is_none_or(|it| it.addresses.contains_key("wiki_default"));
        for (_, machine) in MACHINES {
            let of_docker = CONTAINERS
                .iter()
                .filter(|it| it.1 == machine)
                .filter_map(|it| it.2);
            let loopback = (own.is_none() && machine == host).then_some(Ipv4Addr::LOCALHOST.into());
            for address in self
                .addresses(machine)?
                .into_iter()
                .filter(|it| it.is_ipv4() || has_ipv6)
                .chain(loopback)
            {
                paths.extend(
                    (machine != OUTSIDE).then_some(((address, INGRESS_PORT).into(), false)),
                );
                for port in of_docker.clone().chain(own.map(|_| HOST_PORT)) {
                    paths.push(((address, port).into(), false));
                    // Its own host would answer a datagram from the gateway's address.
                    paths.extend((machine != host).then_some(((address, port).into(), true)));
                }
            }
        }
        for (_, other) in self.containers.iter().filter(|(name, _)| **name != client) {
            let reachable = other.addresses.iter().filter(|(network, _)| match own {
                Some(own) => own.addresses.contains_key(*network),
                None => {
                    other.host == host && ["bridge", "wiki_default"].contains(&network.as_str())
                }
            });
            for address in reachable.flat_map(|(_, addresses)| addresses) {
                paths.extend([80, 81].map(|port| ((*address, port).into(), false)));
            }
        }
        Ok(paths)
    }
}

impl Scene for DockerWorld {
    const SELECTORS: &[&str] = &[
        "containers",
        "containers",
        "service=shop_web",
        "service=lone",
        "stack=shop",
        "stack=wiki",
        "network=front",
        "label=tier",
        "label=tier=b",
        "name=app",
        "name=plain",
    ];
    const PEERS: &[&str] = &[
        "hosts",
        "outside",
        "internet",
        "own-stack",
        "198.18.0.1",
        "198.18.0.0/24",
        "2001:db8:1::2",
        "2001:db8:1::fe",
        "172.16.0.0/12",
        "10.0.0.0/8",
    ];
    const PUBLISHED: &str = "containers";

    fn up() -> Result<Self> {
        let mut cluster = manager_and_worker()?;
        cluster.weft(1, "network create back")?;
        start_engines(&mut cluster)?;
        let servers = MACHINES
            .into_iter()
            .map(|(_, host)| serve_on(&cluster, host, HOST_PORT));
        let mut world = Self {
            containers: BTreeMap::new(),
            _servers: servers.collect::<Result<_>>()?,
            cluster,
        };
        for (_, host) in MACHINES {
            let [_, address] = world.addresses(host)?;
            on(
                &world.cluster,
                host,
                &format!("ip address add {address}/64 dev eth0 nodad"),
            )?;
        }
        world.deploy()?;
        for (name, host, _) in CONTAINERS {
            world.find(name, host, "")?;
        }
        for host in [1, 2] {
            eventually("the cluster knows the IPv6 address", || {
                on(
                    &world.cluster,
                    1,
                    &format!("weft node inspect h{host} | grep 2001:db8"),
                )
            })?;
        }
        world.until_serving()?;
        Ok(world)
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn clients(&self) -> Result<Clients> {
        let mut clients = BTreeMap::new();
        for (name, it) in &self.containers {
            clients.insert(
                *name,
                Talk::start(&self.cluster, it.host, &["nsenter", &it.netns], &["reach"])?,
            );
        }
        for (name, host) in MACHINES {
            clients.insert(name, Talk::start(&self.cluster, host, &[], &["reach"])?);
        }
        Ok(Clients(clients))
    }

    fn expectations(&self) -> Result<Expectations> {
        let (api, mut all) = (self.cluster.api(1)?, Expectations::new());
        for (name, host) in CONTAINERS
            .map(|(name, host, _)| (name, host))
            .into_iter()
            .chain(MACHINES)
        {
            for (server, is_udp) in self.paths(name, host)? {
                let address = self.addresses(host)?[usize::from(server.is_ipv6())].to_string();
                let source = if host == OUTSIDE { &address } else { name };
                all.entry(name).or_default().extend(target(
                    &api,
                    source,
                    (server, is_udp),
                    &[server.to_string()],
                )?);
            }
        }
        Ok(all)
    }

    fn relabel(&self, random: &mut Random, tier: &str) -> Result<()> {
        let service = ["shop_web", "shop_api", "lone"][random.index(3)];
        on(
            &self.cluster,
            1,
            &format!("{UPDATE} --label-add tier={tier} {service}"),
        )
        .map(drop)
    }

    fn replace(&mut self, random: &mut Random) -> Result<()> {
        let (name, host, _) = CONTAINERS[random.index(CONTAINERS.len())];
        let former = self
            .containers
            .remove(name)
            .context("no such container")?
            .netns;
        if name.starts_with("wiki") || name == "plain" {
            on(&self.cluster, host, &format!("docker restart {name}"))?;
        } else {
            on(&self.cluster, 1, &format!("{UPDATE} --force {name}"))?;
        }
        self.find(name, host, &former)?;
        self.until_serving()
    }
}
