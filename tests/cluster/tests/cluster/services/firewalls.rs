//! Published ports, egress, pods and `host-gw` networks behind the firewall of host h2.

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, Running, options};
use weft_cluster_tests::floating::FLOATING;
use weft_cluster_tests::weft::probe_exe;
use weft_cluster_tests::{PATIENCE, eventually};

cases![
    iptables_nft_is_passed,
    iptables_legacy_is_passed,
    ufw_is_passed,
    firewalld_is_passed,
    disabled_management_is_reported,
    late_docker_stays_isolated,
];

/// Addresses of h1, h2 and the outside host.
const H1: [&str; 2] = ["198.18.0.1", "fd00:18::1"];
const H2: [&str; 2] = ["198.18.0.2", "fd00:18::2"];
const CLIENT: [&str; 2] = ["198.18.0.254", "fd00:18::fe"];
/// Address behind the bridge `custom` of [`DOCKER`].
const UNPUBLISHED: &str = "172.29.0.2";

/// A bridge with a custom name and a container, and the rules of Docker 20.10 without its policy. `$1` is iptables.
const DOCKER: &str = "
ip link add custom type bridge; ip address add 172.29.0.1/24 dev custom; ip link set custom up
unshare --net sleep infinity >/dev/null 2>&1 &
until [ \"$(readlink /proc/$!/ns/net)\" != \"$(readlink /proc/self/ns/net)\" ]; do sleep 0.01; done
ip link add veth0 master custom up type veth peer name eth0 netns $!
nsenter -t $! -n sh -c 'ip address add 172.29.0.2/24 dev eth0; ip link set eth0 up; ip route add default via 172.29.0.1'
$1 -N DOCKER; $1 -N DOCKER-USER; $1 -A FORWARD -j DOCKER-USER
$1 -A FORWARD -o custom -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
$1 -A FORWARD -o custom -j DOCKER
$1 -A FORWARD -i custom ! -o custom -j ACCEPT";

/// Two hosts, each with a backend of a published port, a pod, and a container on a `host-gw` network.
struct Hosts {
    _server: Running,
    cluster: Cluster,
}

impl Hosts {
    fn up() -> Result<Self> {
        let options = options(2)?.without_cluster().without_agents();
        let cluster = Cluster::with(&options)?;
        for (host, [_, address]) in [(1, H1), (2, H2), (OUTSIDE, CLIENT)] {
            let add = format!("ip address add {address}/64 dev eth0 nodad");
            cluster.sh(host, &["sh", "-ec", &add])?;
        }
        for host in 1..=2 {
            cluster.host(host)?.start_agent()?;
            cluster.host(host)?.wait_ready(PATIENCE)?;
        }
        cluster.weft(1, "init --advertise-addr 198.18.0.1")?;
        let token = cluster.weft(1, "token worker -q")?;
        cluster.weft(2, &format!("join --token {} 198.18.0.1", token.trim()))?;
        cluster.weft(1, "network create app --ipv6")?;
        cluster.weft(1, "network create routed --driver host-gw --ipv6")?;
        cluster.weft(1, "network create pods --opt kubernetes=true --ipv6")?;
        for host in 1..=2 {
            let create = format!("service create web{host} --network app --publish 808{host}:80");
            cluster.weft(1, &create)?;
            let service = format!("--service web{host}");
            cluster.backend(host, "app", &format!("b{host}"), 80, &service)?;
            cluster.backend(host, "routed", &format!("r{host}"), 80, "")?;
            cluster.backend(host, "pods", &format!("p{host}"), 80, "")?;
        }
        let probe = probe_exe()?;
        let probe = probe.to_str().context("a path that is not UTF-8")?;
        let hosts = Self {
            _server: cluster.spawn(OUTSIDE, &[probe, "serve", "outside", "80"])?,
            cluster,
        };
        hosts.all_pass()?;
        Ok(hosts)
    }

    fn sh(&self, script: &str) -> Result<String> {
        self.cluster.sh(2, &["sh", "-ec", script])
    }

    fn start_docker(&self, iptables: &str) -> Result<()> {
        self.cluster.sh(2, &["sh", "-ec", DOCKER, "sh", iptables])?;
        let route = ["ip", "route", "add", UNPUBLISHED, "via", H2[0]];
        self.cluster.sh(OUTSIDE, &route).map(drop)
    }

    /// Waits until all of weft's traffic passes h2 over both IP versions, and no warning is left.
    fn all_pass(&self) -> Result<()> {
        let cluster = &self.cluster;
        eventually("all traffic passes", || {
            for to in H1.into_iter().chain(H2) {
                for port in [8081, 8082] {
                    let blocked = cluster.client(OUTSIDE).is_blocked(to, port)?;
                    ensure!(!blocked, "port {port} of {to} is blocked");
                }
            }
            for to in CLIENT {
                for name in ["b2", "p2"] {
                    let blocked = cluster.client_in(2, name).is_blocked(to, 80)?;
                    ensure!(!blocked, "egress of {name} to {to} is blocked");
                }
            }
            let routed = [(1, "r1", "r2"), (2, "r2", "r1")];
            let pods = [(1, "p1", "p2"), (2, "p2", "p1")];
            for (host, from, to) in routed.into_iter().chain(pods) {
                for version in ["-4", "-6"] {
                    cluster.weft(
                        host,
                        &format!("exec {from} -- ping {version} -c 1 -W 1 {to}"),
                    )?;
                }
            }
            let warnings = self.warnings()?;
            ensure!(warnings.is_empty(), "{warnings:?}");
            Ok(())
        })
    }

    /// Moves floating IPs behind the firewall, and lets h1 probe them there.
    fn floating_ips_pass(&self) -> Result<()> {
        let cluster = &self.cluster;
        for address in [FLOATING, "fd00:18::100"] {
            cluster.weft(1, &format!("floating-ip create {address} --node h1"))?;
            cluster.weft(1, &format!("floating-ip update {address} --node h2"))?;
            cluster.weft(1, &format!("floating-ip update {address} --all-nodes"))?;
            cluster.client(OUTSIDE).tcp(address, 8081, 1)?;
        }
        // The election of a further address lasts as long as a false takeover by h1 would.
        cluster.weft(1, "floating-ip create 198.18.0.101")?;
        for address in [FLOATING, "fd00:18::100"] {
            ensure!(cluster.holders(address)? == [2], "{address} has moved");
        }
        Ok(())
    }

    /// `open` permits encrypted networks. Their published ports need no further rule.
    fn encrypted_ports_pass(&self, open: &str) -> Result<()> {
        self.sh(open)?;
        for encrypted in [true, false] {
            self.cluster
                .weft(1, &format!("network update app --encrypted {encrypted}"))?;
            self.cluster.settle(1)?;
            self.all_pass()?;
        }
        Ok(())
    }

    fn warnings(&self) -> Result<Vec<String>> {
        let node = self.cluster.json(1, "node inspect h2")?;
        Ok(serde_json::from_value(node["warnings"].clone())?)
    }

    /// Whether the outside host, and a container of weft, reach Docker's container.
    fn docker_is_reached(&self) -> Result<[bool; 2]> {
        let ping = ["ping", "-c", "1", "-W", "1", UNPUBLISHED];
        let inside = [&["weft", "exec", "b2", "--"], &ping[..]].concat();
        let ran = [
            self.cluster.run(OUTSIDE, &ping)?,
            self.cluster.run(2, &inside)?,
        ];
        Ok(ran.map(|ran| ran.status == 0))
    }

    fn until(&self, what: &str, script: &str) -> Result<()> {
        eventually(what, || self.sh(script)).map(drop)
    }

    fn disable_management(&self) -> Result<()> {
        self.sh("echo 'manage-firewall = false' >/etc/weft/weft.toml")?;
        let host = self.cluster.host(2)?;
        host.stop_agent()?;
        host.start_agent()?;
        Ok(host.wait_ready(PATIENCE)?)
    }

    /// Waits for warnings that name all of these kinds of traffic, and runs their remedies.
    fn follow_remedies(&self, count: usize, traffic: &[&str]) -> Result<()> {
        let warnings = eventually("h2 reports its firewall", || {
            let warnings = self.warnings()?;
            let is_complete = |line: &String| traffic.iter().all(|kind| line.contains(kind));
            let expected = warnings.len() == count && warnings.iter().all(is_complete);
            ensure!(expected, "{warnings:?}");
            Ok(warnings)
        })?;
        for warning in warnings {
            let (_, remedy) = warning.split_once("allow them with: ").context("none")?;
            self.sh(remedy)?;
        }
        self.all_pass()
    }
}

fn iptables_nft_is_passed() -> Result<()> {
    iptables_is_passed("nft")
}

fn iptables_legacy_is_passed() -> Result<()> {
    iptables_is_passed("legacy")
}

fn iptables_is_passed(kind: &str) -> Result<()> {
    let hosts = Hosts::up()?;
    let (four, six) = (format!("iptables-{kind}"), format!("ip6tables-{kind}"));
    let both = |words: &str| format!("for t in {four} {six}; do {words}; done");
    hosts.start_docker(&four)?;
    // A chain that sorts after weft's, a counter, and a rule without a target.
    let own = "$t -N ZONE; $t -A ZONE -i unused -c 7 700 -j DROP; $t -A FORWARD -j ZONE; \
               $t -A FORWARD -i unused; $t -P FORWARD DROP";
    hosts.sh(&both(own))?;
    let theirs = hosts.sh(&both("$t -S | grep -v WEFT"))?;
    hosts.all_pass()?;
    ensure!(hosts.docker_is_reached()? == [false; 2]);
    if kind == "legacy" {
        // weft has replaced the whole table.
        hosts.sh(&both("$t-save -c | grep -F '[7:700] -A ZONE'"))?;
    }

    // The administrator's later rules apply, too.
    let refuse = "FORWARD -i weft-gw -p tcp --dport 80 -j REJECT";
    hosts.sh(&both(&format!("$t -A {refuse}")))?;
    let is_last = both("$t -S FORWARD | tail -n 1 | grep -x -- '-A FORWARD -j WEFT-FORWARD'");
    hosts.until("the jump is last again", &is_last)?;
    for to in CLIENT {
        ensure!(hosts.cluster.client_in(2, "b2").is_blocked(to, 80)?, "{to}");
    }
    hosts.sh(&both(&format!("$t -D {refuse}")))?;

    // Reloads with and without weft's rules.
    for filter in ["cat", "grep -v WEFT"] {
        hosts.sh(&both(&format!(
            "$t-save | {filter} >/run/saved; $t-restore </run/saved"
        )))?;
        hosts.all_pass()?;
        hosts.sh(&both("[ $($t -S FORWARD | grep -c WEFT) = 1 ]"))?;
    }

    hosts.cluster.weft(2, "leave --force")?;
    eventually("only the other rules are left", || {
        let left = hosts.sh(&both("$t -S"))?;
        ensure!(left == theirs, "{left}");
        Ok(())
    })
}

fn ufw_is_passed() -> Result<()> {
    let hosts = Hosts::up()?;
    for script in [
        include_str!("firewalls/ufw.sh"),
        "ufw reload",
        "ufw disable; ufw --force enable",
    ] {
        hosts.sh(script)?;
        hosts.all_pass()?;
    }
    hosts.floating_ips_pass()?;
    hosts.encrypted_ports_pass("ufw allow 4500/udp; ufw allow 4790/udp")?;
    hosts.sh("ufw route deny in on weft-gw to any port 80")?;
    for to in CLIENT {
        ensure!(hosts.cluster.client_in(2, "b2").is_blocked(to, 80)?, "{to}");
    }
    hosts.sh("ufw route delete deny in on weft-gw to any port 80")?;
    hosts.disable_management()?;
    hosts.follow_remedies(2, &["published ports", "egress", "host-gw"])
}

fn firewalld_is_passed() -> Result<()> {
    let hosts = Hosts::up()?;
    let probe = probe_exe()?;
    let probe = probe.to_str().context("a path that is not UTF-8")?;
    let _server = hosts.cluster.spawn(2, &[probe, "serve", "host", "7777"])?;
    let container = hosts.cluster.client_in(2, "b2");
    eventually("the host's port answers", || container.tcp(H2[0], 7777, 1))?;

    let agent = hosts.cluster.host(2)?;
    agent.stop_agent()?;
    hosts.sh(include_str!("firewalls/firewalld.sh"))?;
    hosts.until("firewalld runs", "firewall-cmd --state")?;
    let run_time = "firewall-cmd --add-port 99/tcp; \
                    firewall-cmd --add-rich-rule 'rule family=ipv4 source address=192.0.2.1 drop'; \
                    firewall-cmd --remove-service ssh --remove-service dhcpv6-client; firewall-cmd --remove-forward";
    hosts.sh(run_time)?;
    let public = hosts.sh("firewall-cmd --zone public --list-all")?;
    agent.start_agent()?;
    hosts.all_pass()?;
    let now = hosts.sh("firewall-cmd --zone public --list-all")?;
    ensure!(now.len() == public.len(), "{public} became {now}");
    hosts.sh("firewall-cmd --query-port 99/tcp; ! firewall-cmd --query-service ssh")?;
    for to in H2 {
        ensure!(container.is_blocked(to, 7777)?, "the host's port is open");
    }
    // The manual's rule for Kubernetes' API server.
    hosts.sh("firewall-cmd --permanent --zone=weft --add-port=6443/tcp; firewall-cmd --reload")?;
    hosts.all_pass()?;
    let _api = hosts.cluster.spawn(2, &[probe, "serve", "api", "6443"])?;
    let pod = hosts.cluster.client_in(2, "p2");
    eventually("a pod reaches its node", || pod.tcp(H2[0], 6443, 1))?;
    hosts.floating_ips_pass()?;
    hosts.encrypted_ports_pass("firewall-cmd --add-port 4500/udp --add-port 4790/udp")?;

    hosts.disable_management()?;
    let is_gone = "firewall-cmd --get-zones >/run/left; firewall-cmd --get-policies >>/run/left; \
                   find /etc/firewalld >>/run/left; ! grep weft /run/left";
    hosts.until("the zone is removed", is_gone)?;
    hosts.follow_remedies(1, &["egress", "host-gw"])?;
    ensure!(
        container.is_blocked(H2[0], 7777)?,
        "the host's port is open"
    );
    Ok(())
}

fn disabled_management_is_reported() -> Result<()> {
    let hosts = Hosts::up()?;
    hosts.start_docker("iptables-nft")?;
    hosts.sh("iptables-nft -P FORWARD DROP; ip6tables-legacy -P FORWARD DROP")?;
    hosts.all_pass()?;
    hosts.disable_management()?;
    hosts.follow_remedies(2, &["published ports", "egress", "host-gw"])?;
    hosts.sh("! { iptables-nft -S; ip6tables-legacy -S; } | grep WEFT")?;
    ensure!(hosts.docker_is_reached()? == [false; 2]);
    Ok(())
}

/// Docker sets no policy if weft has enabled forwarding before it.
fn late_docker_stays_isolated() -> Result<()> {
    let hosts = Hosts::up()?;
    let is_reached = |expected: [bool; 2]| {
        eventually("the access to Docker's container changes", || {
            let reached = hosts.docker_is_reached()?;
            ensure!(reached == expected, "{reached:?}");
            Ok(())
        })
    };
    hosts.start_docker("iptables-nft")?;
    is_reached([false; 2])?;
    hosts.all_pass()?;
    hosts.sh("iptables-nft -A DOCKER-USER -i eth0 -j ACCEPT")?;
    is_reached([true, false])?;
    hosts.sh("iptables-nft -F DOCKER-USER")?;

    // Forwarding stays enabled, and so does the protection.
    hosts.cluster.weft(2, "leave --force")?;
    hosts.until("the chain is removed", "! iptables-nft -S | grep WEFT")?;
    is_reached([false; 2])?;
    hosts.sh("echo 1 >/proc/sys/net/ipv4/ip_forward")?;
    is_reached([true, false])
}
