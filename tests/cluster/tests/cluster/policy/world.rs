//! A manager, a worker and their containers, with every path between them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use anyhow::Result;
use weft_api::types::Endpoint;
use weft_cluster_tests::api::Api;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_cluster_tests::eventually;
use weft_cluster_tests::random::Random;
use weft_cluster_tests::reach::Target;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::weft::probe_exe;

use super::scene::{Clients, Expectations, HOST_PORT, Scene, target};

/// Name, host, networks and further options.
const CONTAINERS: [(&str, usize, &[&str], &str); 6] = [
    ("web1", 1, &["front"], "--service web -l tier=a"),
    ("web2", 2, &["front"], "--service web -l tier=b"),
    ("api", 2, &["front", "back"], "-l tier=a"),
    ("db", 1, &["back"], "-l tier=b"),
    ("job", 2, &["back"], "--alias batch"),
    ("shop", 1, &["front"], "--service shop"),
];
/// Port of the hosts, whether it is UDP, and the containers' port.
const PUBLISHED: [(u16, bool, u16); 4] = [
    (8080, false, 80),
    (8080, true, 80),
    (8081, false, 81),
    (8082, false, 82),
];
const PORTS: [(u16, bool); 3] = [(80, false), (81, false), (80, true)];

/// Starts the manager h1 and the worker h2.
pub(super) fn manager_and_worker() -> Result<Cluster> {
    let mut options = options(2)?;
    options.managers = 1;
    Cluster::with(&options)
}

/// Starts a container that runs a probe.
pub(super) fn run(cluster: &Cluster, host: usize, options: &str, probe: &str) -> Result<()> {
    let command = format!(
        "run {options} --detach -- {} {probe}",
        probe_exe()?.display()
    );
    cluster.weft(host, &command).map(drop)
}

/// Starts a server with the name `outside` in a host's own namespace.
pub(super) fn serve_on(cluster: &Cluster, host: usize, port: u16) -> Result<Talk> {
    Talk::start(cluster, host, &[], &["serve", "outside", &port.to_string()])
}

pub(super) struct World {
    _servers: Vec<Talk>,
    cluster: Cluster,
    /// Addresses of h1, h2 and the host outside.
    addresses: [IpAddr; 3],
}

impl World {
    fn start(&self, index: usize) -> Result<()> {
        let (name, host, networks, options) = CONTAINERS[index];
        let options = format!(
            "--name {name} --network {} {options}",
            networks.join(" --network ")
        );
        run(&self.cluster, host, &options, &format!("serve-all {name}"))?;
        let itself = self
            .cluster
            .client_in(host, &format!("{name}.{}", networks[0]));
        eventually("the container listens", || {
            itself.udp("127.0.0.1", 80, 1)?;
            itself.tcp("127.0.0.1", 81, 1)
        })?;
        Ok(())
    }
}

impl Scene for World {
    const SELECTORS: &[&str] = &[
        "containers",
        "service=web",
        "service=shop",
        "network=front",
        "network=back",
        "label=tier",
        "label=tier=a",
        "label=tier=b,network=front",
        "name=api",
        "name=api,network=back",
        "name=db",
        "name=batch",
    ];
    const PEERS: &[&str] = &[
        "hosts",
        "outside",
        "outside",
        "10.70.0.0/30",
        "10.71.0.0/24",
    ];
    const PUBLISHED: &str = "service=shop";

    fn up() -> Result<Self> {
        let cluster = manager_and_worker()?;
        for command in [
            "network create front --ipv6 --subnet 10.70.0.0/24",
            "network create back --encrypted --subnet 10.71.0.0/24",
            "service create web --network front -p 8080:80 -p 8080:80/udp -p published=8081,target=81,source=snat \
             -p published=8082,target=82,source=proxy-v2",
            "service create shop --network front -p 9080:80",
        ] {
            cluster.weft(1, command)?;
        }
        let servers = [1, 2, OUTSIDE].map(|host| serve_on(&cluster, host, HOST_PORT));
        let [h1, h2, outside] =
            [1, 2, OUTSIDE].map(|host| cluster.host(host).map(|it| it.address().into()));
        let world = Self {
            _servers: servers.into_iter().collect::<Result<_>>()?,
            addresses: [h1?, h2?, outside?],
            cluster,
        };
        (0..CONTAINERS.len()).try_for_each(|index| world.start(index))?;

        Ok(world)
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn relabel(&self, random: &mut Random, tier: &str) -> Result<()> {
        let (name, _, networks, _) = CONTAINERS[random.index(CONTAINERS.len())];
        let command = format!(
            "endpoint update {name}.{} --label-add tier={tier}",
            networks[0]
        );
        self.cluster.weft(1, &command).map(drop)
    }

    fn replace(&mut self, random: &mut Random) -> Result<()> {
        let index = random.index(CONTAINERS.len());
        let (name, host, networks, _) = CONTAINERS[index];
        for network in networks {
            self.cluster
                .weft(host, &format!("detach {name}.{network}"))?;
        }
        self.start(index)
    }

    fn clients(&self) -> Result<Clients> {
        let mut clients = BTreeMap::new();
        for (name, host, networks, _) in CONTAINERS {
            let through = ["weft", "exec", &format!("{name}.{}", networks[0]), "--"];
            clients.insert(
                name,
                Talk::start(&self.cluster, host, &through, &["reach"])?,
            );
        }
        clients.insert(
            "outside",
            Talk::start(&self.cluster, OUTSIDE, &[], &["reach"])?,
        );
        Ok(Clients(clients))
    }

    fn expectations(&self) -> Result<Expectations> {
        let api = self.cluster.api(1)?;
        let oracle = Oracle {
            endpoints: api.endpoints()?,
            api,
        };
        let mut all = Expectations::new();
        for (name, host, ..) in CONTAINERS {
            let mut targets = oracle.within_networks(name)?;
            let paths = self
                .addresses
                .into_iter()
                .flat_map(|it| [(it, false), (it, true)]);
            // Its own host would answer a datagram from the gateway's address.
            for (address, is_udp) in paths.filter(|path| *path != (self.addresses[host - 1], true))
            {
                let address = SocketAddr::new(address, HOST_PORT);
                targets.extend(target(
                    &oracle.api,
                    name,
                    (address, is_udp),
                    &[address.to_string()],
                )?);
            }
            // Its only backend has one verdict.
            for address in self.addresses[..2].iter().filter(|_| name != "shop") {
                let address = SocketAddr::new(*address, 9080);
                targets.extend(target(
                    &oracle.api,
                    name,
                    (address, false),
                    &[address.to_string()],
                )?);
            }
            all.insert(name, targets);
        }
        let (client, targets) = (
            self.addresses[2].to_string(),
            all.entry("outside").or_default(),
        );
        for host in &self.addresses[..2] {
            for (published, is_udp, port) in PUBLISHED {
                let backends = ["web1", "web2"].map(|name| format!("{name}:{port}"));
                targets.extend(target(
                    &oracle.api,
                    &client,
                    ((*host, published).into(), is_udp),
                    &backends,
                )?);
            }
            let address = SocketAddr::new(*host, 9080);
            targets.extend(target(
                &oracle.api,
                &client,
                (address, false),
                &[address.to_string()],
            )?);
        }
        Ok(all)
    }
}

struct Oracle {
    api: Api,
    endpoints: Vec<Endpoint>,
}

impl Oracle {
    /// Lists the addresses of the other containers, and the virtual IPs of `web`.
    fn within_networks(&self, source: &str) -> Result<Vec<Target>> {
        let (own, mut others): (Vec<_>, Vec<_>) =
            self.endpoints.iter().partition(|it| it.name == source);
        others.retain(|other| own.iter().any(|it| it.network == other.network));
        let mut paths = Vec::from_iter(
            others
                .iter()
                .flat_map(|it| addresses(it))
                .map(|it| (it, vec![it])),
        );
        let backends = others
            .iter()
            .filter(|it| it.service.as_deref() == Some("web"));
        let backends = Vec::from_iter(backends.flat_map(|it| addresses(it)));
        let service = self.api.ask(async |client| client.service("web").await)?;
        for vip in service.networks[0]
            .vips()
            .filter(|_| !source.starts_with("web"))
        {
            paths.push((
                vip,
                backends
                    .iter()
                    .copied()
                    .filter(|it| it.is_ipv6() == vip.is_ipv6())
                    .collect(),
            ));
        }
        let mut targets = Vec::new();
        for (address, servers) in paths {
            for (port, is_udp) in PORTS {
                let servers = Vec::from_iter(
                    servers
                        .iter()
                        .map(|it| SocketAddr::new(*it, port).to_string()),
                );
                targets.extend(target(
                    &self.api,
                    source,
                    ((address, port).into(), is_udp),
                    &servers,
                )?);
            }
        }
        Ok(targets)
    }
}

fn addresses(endpoint: &Endpoint) -> Vec<IpAddr> {
    let text = endpoint.address_text();
    let words = text.split([',', ' ', '/']);
    words.filter_map(|word| word.parse().ok()).collect()
}
