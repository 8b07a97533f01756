//! Composes random faults from the objects that a host has, each with the commands that undo it.

use anyhow::{Context, Result};
use weft_cluster_tests::random::Random;

use super::WORKER;
use crate::tasks::swarm::{ENGINE, Swarm};

/// Kinds of faults. Filters have the most forms, and so two turns.
pub(super) const KINDS: usize = 8;
const PREFIXES: &str = "203.0.113.0/24|128.0.0.0/1|198.18.0.128/25|198.18.0.3/32|10.0.0.0/25|172.16.0.0/12|192.168.7.0/24";
const ROUTES: &str = "blackhole @|unreachable @|@ via 198.18.0.77|@ dev docker_gwbridge";
const SELECTORS: &str = "to @|from @|iif eth0|iif weft-gw|iif wf-ingress|iif docker_gwbridge";
const ADDRESSES: &str =
    "198.18.0.254/32|198.18.0.3/32|198.18.0.200/25|203.0.113.1/24|192.168.7.1/24";
const NAT_RULES: &str = "-t nat % PREROUTING -p tcp --dport 8080 -j REDIRECT --to-port 3000|\
    -t nat % PREROUTING -p tcp --dport 81 -j ACCEPT|\
    -t nat % POSTROUTING -o eth0 -p tcp -j SNAT --to-source 198.18.0.78|\
    -t raw % PREROUTING -p tcp -j NOTRACK";
const PACKETS: &str = "-p tcp|-p udp|-p icmp|-p tcp --dport 8080|-p tcp --dport 80|-p tcp --dport 81|-p tcp --sport 80|\
    -p tcp --syn|-p udp --dport 4789|! -s 198.18.0.0/24|-d 203.0.113.0/24|-m conntrack --ctstate NEW|-p tcp --dport 22";
const CHAINS: &str = "raw PREROUTING|mangle PREROUTING|mangle FORWARD|mangle POSTROUTING|filter FORWARD|filter DOCKER-USER|\
    filter INPUT|filter OUTPUT";
const SYSCTLS: &str = "ip_forward=0|conf.eth0.forwarding=0|conf.weft-gw.forwarding=0|conf.docker_gwbridge.forwarding=0|\
    conf.all.rp_filter=1|conf.all.arp_ignore=8|conf.docker_gwbridge.arp_ignore=8|conf.all.arp_filter=1|\
    ip_default_ttl=1|tcp_syncookies=0";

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
        match kind % KINDS {
            0 => self.route(adds),
            1 => self.rule(adds),
            2 => self.address(adds),
            3 => self.link(),
            4 => self.sysctl(),
            5 => self.process(),
            6 => self.filter(adds),
            _ => self.other_rule_of_iptables(adds),
        }
    }

    fn route(&mut self, adds: bool) -> Result<Fault> {
        if adds {
            let route = self.with_prefix(ROUTES);
            return Ok(Fault::of(&format!("ip route % {route}"), "add", "del"));
        }
        let list = "ip -4 route show table all | grep -v 'table local' | sed 's/linkdown//'";
        let route = self.line_of(list)?;
        Ok(Fault::of(&format!("ip route % {route}"), "del", "replace"))
    }

    fn rule(&mut self, adds: bool) -> Result<Fault> {
        if adds {
            let selector = self.with_prefix(SELECTORS);
            let action = self.one_of("prohibit|blackhole|table main");
            let priority = self.one_of("100|20000");
            let command = format!("ip rule % {selector} {action} priority {priority}");
            return Ok(Fault::of(&command, "add", "del"));
        }
        let rule = self.line_of("ip rule | tr -d :")?;
        let (priority, _) = rule.split_once('\t').context("no priority")?;
        // weft restores its own rules.
        let undo = if ["0", "32766", "32767"].contains(&priority) {
            format!("ip rule add priority {rule}")
        } else {
            "true".to_owned()
        };
        Ok(Fault::new(format!("ip rule del priority {priority}"), undo))
    }

    fn address(&mut self, adds: bool) -> Result<Fault> {
        if adds {
            let address = self.one_of(ADDRESSES);
            let link = self.one_of("lo|docker_gwbridge");
            let command = format!("ip address % {address} dev {link}");
            return Ok(Fault::of(&command, "add", "del"));
        }
        let own = self.line_of(r#"ip -4 -o address | awk '!/metric/ { print $4, "dev", $2 }'"#)?;
        Ok(Fault::of(&format!("ip address % {own}"), "del", "replace"))
    }

    fn link(&mut self) -> Result<Fault> {
        let link = self.line_of("ip -o link show up | awk -F'[ :@]+' '!/wfprobe/ { print $2 }'")?;
        Ok(Fault::of(&format!("ip link set {link} %"), "down", "up"))
    }

    fn sysctl(&mut self) -> Result<Fault> {
        let (name, value) = self.one_of(SYSCTLS).split_once('=').context("no value")?;
        let command = format!("sysctl -n net.ipv4.{name}");
        let former = self.swarm.on(WORKER, &command)?;
        Ok(Fault::of(&format!("{command}=%"), value, &former))
    }

    fn filter(&mut self, rejects: bool) -> Result<Fault> {
        let (table, chain) = self.one_of(CHAINS).split_once(' ').context("no chain")?;
        let verdict = if table == "filter" && rejects {
            "REJECT"
        } else {
            "DROP"
        };
        let packets = self.one_of(PACKETS);
        let command = format!("iptables -t {table} % {chain} {packets} -j {verdict}");
        Ok(Fault::of(&command, "-I", "-D"))
    }

    fn other_rule_of_iptables(&mut self, adds: bool) -> Result<Fault> {
        if adds {
            let rule = self.one_of(NAT_RULES);
            return Ok(Fault::of(&format!("iptables {rule}"), "-I", "-D"));
        }
        let table = self.one_of("nat|filter");
        let list = format!("iptables -t {table} -S | sed -n 's/^-A/-D/p'; echo -F");
        let removal = self.line_of(&list)?;
        Ok(Fault::new(
            format!("iptables-save >saved; iptables -t {table} {removal}"),
            "iptables-restore <saved".to_owned(),
        ))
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

    /// Returns a choice with a prefix in place of `@`.
    fn with_prefix(&mut self, choices: &'static str) -> String {
        self.one_of(choices).replace('@', self.one_of(PREFIXES))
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
