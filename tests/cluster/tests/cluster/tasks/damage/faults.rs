//! Composes random faults from the objects that a host has, each with the commands that undo it.

use anyhow::{Context, Result};
use weft_cluster_tests::random::Random;

use super::WORKER;
use crate::tasks::swarm::{ENGINE, Swarm};

/// Kinds of faults. Filters have the most forms, and so two turns.
pub(super) const KINDS: usize = 8;
const PREFIXES: &str = "203.0.113.0/24|128.0.0.0/1|198.18.0.128/25|198.18.0.3/32|10.0.0.0/25|172.16.0.0/12|192.168.7.0/24";
const PACKETS: &str = "-p tcp|-p udp|-p icmp|-p tcp --dport 8080|-p tcp --dport 80|-p tcp --dport 81|-p tcp --sport 80|\
    -p tcp --syn|-p udp --dport 4789|! -s 198.18.0.0/24|-d 203.0.113.0/24|-m conntrack --ctstate NEW|-p tcp --dport 22";
const CHAINS: &str = "raw PREROUTING|mangle PREROUTING|mangle FORWARD|mangle POSTROUTING|filter FORWARD|filter DOCKER-USER|\
    filter INPUT|filter OUTPUT";
const SYSCTLS: &str = "ip_forward=0|conf.eth0.forwarding=0|conf.weft-gw.forwarding=0|conf.docker_gwbridge.forwarding=0|\
    conf.all.rp_filter=1|conf.all.arp_ignore=8|conf.docker_gwbridge.arp_ignore=8|conf.all.arp_filter=1|ip_default_ttl=1|tcp_syncookies=0";

#[derive(Debug)]
pub(super) struct Fault {
    pub(super) plant: String,
    pub(super) undo: String,
}

pub(super) struct Faults<'a> {
    pub(super) swarm: &'a Swarm,
    pub(super) random: Random,
}

impl Fault {
    fn new(plant: String, undo: String) -> Self {
        Self { plant, undo }
    }

    /// Replaces `%` by the first word, and for undoing by the second.
    fn of(command: &str, plant: &str, undo: &str) -> Self {
        Self::new(command.replace('%', plant), command.replace('%', undo))
    }
}

impl Faults<'_> {
    pub(super) fn of_kind(&mut self, kind: usize) -> Result<Fault> {
        let adds = self.random.index(2) == 0;
        Ok(match kind % KINDS {
0 if adds => { let route = self.one_of("blackhole @|unreachable @|@ via 198.18.0.77|@ dev docker_gwbridge"); Fault::of(&format!("ip route % {}", route.replace('@', self.one_of(PREFIXES))), "add", "del") }
0 => Fault::of(&format!("ip route % {}", self.line_of("ip -4 route show table all | grep -v 'table local' | sed 's/linkdown//'")?), "del", "replace"),
1 if adds => { let packets = self.one_of("to @|from @|iif eth0|iif weft-gw|iif wf-ingress|iif docker_gwbridge").replace('@', self.one_of(PREFIXES));
Fault::of(&format!("ip rule % {packets} {} priority {}", self.one_of("prohibit|blackhole|table main"), self.one_of("100|20000")), "add", "del") }
1 => { let rule = self.line_of("ip rule | tr -d :")?; let (priority, _) = rule.split_once('\t').context("no priority")?;
// weft restores its own rules.
let undo = if ["0", "32766", "32767"].contains(&priority) { format!("ip rule add priority {rule}") } else { "true".to_owned() };
Fault::new(format!("ip rule del priority {priority}"), undo) }
2 if adds => Fault::of(&format!("ip address % {} dev {}", self.one_of("198.18.0.254/32|198.18.0.3/32|198.18.0.200/25|203.0.113.1/24|192.168.7.1/24"), self.one_of("lo|docker_gwbridge")), "add", "del"),
2 => Fault::of(&format!("ip address % {}", self.line_of(r#"ip -4 -o address | awk '!/metric/ { print $4, "dev", $2 }'"#)?), "del", "replace"),
3 => Fault::of(&format!("ip link set {} %", self.line_of("ip -o link show up | awk -F'[ :@]+' '!/wfprobe/ { print $2 }'")?), "down", "up"),
4 => { let (name, value) = self.one_of(SYSCTLS).split_once('=').context("no value")?; let former = self.swarm.on(WORKER, &format!("sysctl -n net.ipv4.{name}"))?; Fault::of(&format!("sysctl net.ipv4.{name}=%"), value, &former) }
5 => self.process()?,
6 => { let (table, chain) = self.one_of(CHAINS).split_once(' ').context("no chain")?; let verdict = if table == "filter" && adds { "REJECT" } else { "DROP" };
Fault::of(&format!("iptables -t {table} % {chain} {} -j {verdict}", self.one_of(PACKETS)), "-I", "-D") }
_ if adds => Fault::of(&format!("iptables {}", self.one_of("-t nat % PREROUTING -p tcp --dport 8080 -j REDIRECT --to-port 3000|-t nat % PREROUTING -p tcp --dport 81 -j ACCEPT|\
                     -t nat % POSTROUTING -o eth0 -p tcp -j SNAT --to-source 198.18.0.78|-t raw % PREROUTING -p tcp -j NOTRACK")), "-I", "-D"),
_ => { let table = self.one_of("nat|filter"); let rule = self.line_of(&format!("iptables -t {table} -S | sed -n 's/^-A/-D/p'; echo -F"))?;
Fault::new(format!("iptables-save >saved; iptables -t {table} {rule}"), "iptables-restore <saved".to_owned()) } })
    }

    fn process(&mut self) -> Result<Fault> {
        let task = self.line_of(&format!("{ENGINE} ps --format '{{{{.Names}}}}' | sort"))?;
        let [agent, dataplane] = self.swarm.processes(WORKER)?;
        let (name, process) = match self.random.index(5) {
            0 => return Ok(Fault::of(&format!("{ENGINE} % {task}"), "pause", "unpause")),
            1 => ("agent", agent),
            2 => ("data plane", dataplane),
            3 => (
                "Docker",
                self.swarm
                    .on(WORKER, "pgrep --ns $$ --nslist net -x dockerd")?,
            ),
            _ => (
                &*task,
                self.swarm.on(
                    WORKER,
                    &format!(
                        "pgrep -o -P $({ENGINE} inspect -f '{{{{.State.Pid}}}}' {task}) httpd"
                    ),
                )?,
            ),
        };
        Ok(Fault::of(
            &format!("kill -% {process} # {name}"),
            "STOP",
            "CONT",
        ))
    }

    fn one_of(&mut self, choices: &'static str) -> &'static str {
        let all = Vec::from_iter(choices.split('|'));
        all[self.random.index(all.len())]
    }

    fn line_of(&mut self, script: &str) -> Result<String> {
        let output = self.swarm.on(WORKER, script)?;
        Ok((*self
            .random
            .pick(&Vec::from_iter(output.lines()))
            .context("no lines")?)
        .to_owned())
    }
}
