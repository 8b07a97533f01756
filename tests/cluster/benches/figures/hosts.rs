//! Hosts with weft, with its peers, or with nothing.

use std::env;
use std::net::Ipv4Addr;
use std::ops::Deref;

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_cluster_tests::eventually;
use weft_test_netns::tools;

use crate::docker::DAEMON;

/// Ends a command that keeps running, and prints its process ID. The process ends with the lab.
const DETACHED: &str = ">/dev/null 2>&1 </dev/null & echo $!";

/// Numbers of two hosts.
pub(crate) type Pair = [usize; 2];

/// A network namespace: a process of the lab in it, and its address.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) pid: i32,
    pub(crate) address: Ipv4Addr,
}

/// A lab whose hosts start without agents.
pub(crate) struct Hosts(Cluster);

/// Fails unless these programs are installed.
pub(crate) fn require(programs: &[&str]) -> Result<()> {
    for program in programs {
        ensure!(
            env::split_paths(&tools::path()).any(|dir| dir.join(program).exists()),
            "{program} is not installed; run 'tests/run --install cargo bench'"
        );
    }
    Ok(())
}

impl Hosts {
    /// With `is_wire`, the cards split and merge large packets in software.
    pub(crate) fn up(count: usize, is_wire: bool) -> Result<Self> {
        let hosts = Self(Cluster::with(&options(count)?.without_agents())?);
        // The switch is in the namespace of the lab's first process. Its filter would add the same cost to every path.
        let switch = "nsenter --target 1 --net";
        let unfiltered = format!("{switch} sysctl --ignore net.bridge.bridge-nf-call-iptables=0");
        hosts.script(1, &unfiltered)?;
        for host in (OUTSIDE..=count).filter(|_| is_wire) {
            let script = format!(
                "ethtool -K eth0 tso off tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off gro on
                 {switch} ethtool -K {} tso off",
                hosts.host(host)?.name()
            );
            hosts.script(host, &script)?;
        }
        Ok(hosts)
    }

    /// Runs lines of a shell, all of which must succeed.
    pub(crate) fn script(&self, host: usize, lines: &str) -> Result<String> {
        Ok(self.sh(host, &["sh", "-ec", lines])?.trim().to_owned())
    }

    /// Returns a host's own namespace.
    pub(crate) fn itself(&self, host: usize) -> Result<Place> {
        let pid = self.script(host, &format!("sleep infinity {DETACHED}"))?;
        Ok(Place {
            pid: pid.parse()?,
            address: self.host(host)?.address(),
        })
    }

    /// Starts a process in a new network namespace.
    fn namespace(&self, host: usize) -> Result<i32> {
        let script = format!("unshare --net sh -c 'ip link set lo up; sleep infinity {DETACHED}'");
        Ok(self.script(host, &script)?.parse()?)
    }

    /// Forms a cluster of a manager and a worker.
    pub(crate) fn cluster(&self, [manager, worker]: Pair) -> Result<()> {
        self.start_agent(manager)?;
        self.start_agent(worker)?;
        self.weft(manager, "init")?;
        self.join(worker, "worker", manager)
    }

    /// Attaches a new namespace to a network of weft.
    pub(crate) fn attach(
        &self,
        host: usize,
        network: &str,
        name: &str,
        flags: &str,
    ) -> Result<Place> {
        let pid = self.namespace(host)?;
        let attach = format!("attach {network} --pid {pid} --name {name} {flags}");
        self.weft(host, &attach)?;
        let address = self.address(host, &format!("{name}.{network}"))?.parse()?;
        Ok(Place { pid, address })
    }

    /// Publishes a port of a new backend on this host, in the network `web`.
    pub(crate) fn publish(&self, manager: usize, host: usize, port: u16) -> Result<Place> {
        let create = format!("service create port{port} --network web --publish {port}:{port}");
        self.weft(manager, &create)?;
        self.settle(manager)?;
        let service = format!("--service port{port}");
        let backend = self.attach(host, "web", &format!("backend{port}"), &service)?;
        self.weft(host, &format!("wait {service}"))?;
        Ok(backend)
    }

    /// Measures, and fails unless these networks use the fast path before and afterwards.
    pub(crate) fn on_fast_path<T>(
        &self,
        pair: Pair,
        networks: &[&str],
        measure: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let check = || {
            for host in pair {
                let listed = &self.json(host, "status")?["fast_path"];
                for network in networks {
                    let mut rows = listed.as_array().into_iter().flatten();
                    ensure!(
                        rows.any(|row| row["network"] == *network && row["active"] == true),
                        "network {network} does not use the fast path on h{host}: {listed}"
                    );
                }
            }
            Ok(())
        };
        eventually("the fast path starts", check)?;
        let measured = measure()?;
        check()?;
        Ok(measured)
    }

    pub(crate) fn start_docker(&self, host: usize) -> Result<()> {
        self.sh(host, &["sh", "-c", DAEMON, "docker", "start"])
            .map(drop)
    }

    /// Starts a container of Docker in the network `web`.
    pub(crate) fn docker_run(&self, host: usize, flags: &str) -> Result<Place> {
        let run = format!("docker run --detach --network web {flags} box sleep infinity");
        self.docker_container(host, &run)
    }

    /// Returns the container whose ID a command prints.
    fn docker_container(&self, host: usize, command: &str) -> Result<Place> {
        let format = "{{.State.Pid}} {{.NetworkSettings.Networks.web.IPAddress}}";
        let said = self.script(
            host,
            &format!("docker inspect --format '{format}' $({command})"),
        )?;
        let (pid, address) = said.split_once(' ').context("no container")?;
        Ok(Place {
            pid: pid.parse()?,
            address: address.parse()?,
        })
    }

    /// Forms a Swarm with a container on each host, in one overlay network.
    pub(crate) fn swarm(&self, [manager, worker]: Pair) -> Result<[Place; 2]> {
        for host in [manager, worker] {
            self.start_docker(host)?;
        }
        let init = "docker swarm init --advertise-addr eth0 >/dev/null
                    docker network create --driver overlay --attachable web >/dev/null
                    docker swarm join-token --quiet worker";
        let token = self.script(manager, init)?;
        let join = format!("docker swarm join --token {token} h{manager}");
        self.script(worker, &join)?;
        let [from, to] = [self.docker_run(manager, "")?, self.docker_run(worker, "")?];
        let ping = format!("nsenter -t {} -n ping -c 1 -W 1 {}", from.pid, to.address);
        eventually("Swarm connects its containers", || {
            self.script(manager, &ping)
        })?;
        Ok([from, to])
    }

    /// Adds a service to [`Self::swarm`]. Returns its task on the worker, and its virtual IP.
    pub(crate) fn swarm_service(&self, [manager, worker]: Pair) -> Result<(Place, Ipv4Addr)> {
        let create = "docker service create --quiet --no-resolve-image --name api --network web \
                --constraint node.role==worker box sleep infinity >/dev/null
            docker service inspect --format '{{range .Endpoint.VirtualIPs}}{{.Addr}}{{end}}' api";
        let prefix = self.script(manager, create)?;
        let (address, _) = prefix.split_once('/').context("no virtual IP")?;
        let task = self.docker_container(worker, "docker ps --quiet --filter name=api")?;
        Ok((task, address.parse()?))
    }

    /// Gives each host a container behind a bridge, and the tunnel, routes and rules that flannel would.
    pub(crate) fn routed(&self, [first, second]: Pair) -> Result<[Place; 2]> {
        let side = |own: usize, other: usize| {
            let pid = self.namespace(own)?;
            let (local, remote) = (self.host(own)?.address(), self.host(other)?.address());
            let script = format!(
                "sysctl net.ipv4.ip_forward=1
                 ip link add cni0 up mtu 1450 type bridge
                 ip address add 10.244.{own}.1/24 dev cni0
                 ip link add box up mtu 1450 master cni0 type veth peer name eth0 mtu 1450 netns {pid}
                 nsenter -t {pid} -n ip address add 10.244.{own}.2/24 dev eth0
                 nsenter -t {pid} -n ip link set eth0 up
                 nsenter -t {pid} -n ip route add default via 10.244.{own}.1
                 ip link add flannel.1 up address 02:00:00:00:f1:{own:02x} \
                     type vxlan id 1 dev eth0 local {local} dstport 8472 nolearning
                 ip address add 10.244.{own}.0/32 dev flannel.1
                 ip route add 10.244.{other}.0/24 via 10.244.{other}.0 dev flannel.1 onlink
                 ip neighbour add 10.244.{other}.0 lladdr 02:00:00:00:f1:{other:02x} dev flannel.1 nud permanent
                 bridge fdb add 02:00:00:00:f1:{other:02x} dev flannel.1 dst {remote} self permanent
                 iptables -A FORWARD -s 10.244.0.0/16 -j ACCEPT
                 iptables -A FORWARD -d 10.244.0.0/16 -j ACCEPT
                 iptables -t nat -A POSTROUTING -s 10.244.0.0/16 -d 10.244.0.0/16 -j RETURN
                 iptables -t nat -A POSTROUTING -s 10.244.0.0/16 -j MASQUERADE"
            );
            self.script(own, &script)?;
            let address = Ipv4Addr::new(10, 244, own.try_into()?, 2);
            anyhow::Ok(Place { pid, address })
        };
        Ok([side(first, second)?, side(second, first)?])
    }

    /// Forwards a port to a container of [`Self::routed`].
    pub(crate) fn dnat(&self, host: usize, port: u16, backend: Place) -> Result<()> {
        let script = format!(
            "iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -p tcp --dport {port} -j DNAT --to {}
             iptables -t nat -A POSTROUTING -o flannel.1 -p tcp --dport {port} -j MASQUERADE",
            backend.address
        );
        self.script(host, &script).map(drop)
    }

    /// Starts a proxy for one port, and returns its process ID.
    pub(crate) fn haproxy(&self, host: usize, port: u16, backend: Place) -> Result<i32> {
        let config = format!(
            "global\n nbthread 1\n maxconn 100\n\
             listen port\n mode tcp\n option splice-auto\n \
             timeout connect 30s\n timeout client 30s\n timeout server 30s\n \
             bind :{port}\n server one {}:{port}\n",
            backend.address
        );
        let file = format!("/run/haproxy-{port}.cfg");
        std::fs::write(self.file(host, &file)?, config)?;
        let pid = self.script(host, &format!("haproxy -db -f {file} {DETACHED}"))?;
        eventually("HAProxy listens", || {
            self.script(host, &format!("ss -ltn | grep :{port}"))
        })?;
        Ok(pid.parse()?)
    }
}

impl Deref for Hosts {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}
