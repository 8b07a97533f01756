//! Random faults of a cluster.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use weft_api::types::{NodeUpdateRequest, Role};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::partition::{self, Cuts};
use weft_cluster_tests::random::Random;
use weft_cluster_tests::slow::{self, SlowLinks};
use weft_cluster_tests::{disk, eventually};

use super::HOSTS;
use super::deck::Kind;
use super::roles::{Hosts, Roles};

/// Maximum duration of a short fault and of the pause after a fault, in milliseconds.
const SHORT_MS: u64 = 1_000;
const BETWEEN_MS: u64 = 300;
/// Additional duration of a long fault, which outlasts an election timeout.
const LONG: Duration = Duration::from_millis(1_500);
/// One in this many faults is long. Delays always are.
const LONG_ONE_IN: u64 = 5;
/// One in this many killed or suspended agents is combined with a partition.
const DOUBLE: u64 = 4;
/// Round trips and flush times in milliseconds: below, at and beyond the limits of the default timing.
const ROUND_TRIPS_MS: [u64; 3] = [60, 150, 800];
const FLUSHES_MS: [u64; 3] = [50, 100, 1_000];

/// A temporary fault.
#[derive(Clone, Debug)]
#[expect(
    dead_code,
    reason = "a partition's name is for whoever reads what was done"
)]
pub(super) enum Fault {
    /// Kills agents (SIGKILL).
    Kill(Hosts),
    /// Suspends agents (SIGSTOP).
    Hold(Hosts),
    /// Stops agents (SIGTERM) and restarts them, one after another or all at once.
    Restart(Hosts, Order),
    /// Drops packets between hosts.
    Part(&'static str, Cuts),
    /// Promotes a worker, then demotes the leader.
    Swap(usize, usize),
    /// Sets the round trip to these hosts.
    Delay(Hosts, Duration),
    /// Sets the duration of a flush on these hosts.
    SlowFlush(Hosts, Duration),
    /// Kills a manager and returns its disk to its last [`disk::snapshot`].
    Revert(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    OneByOne,
    AtOnce,
}

/// Chooses a fault of this kind, and sometimes a second one for the same time.
pub(super) fn choose(kind: Kind, random: &mut Random, roles: &Roles) -> Vec<Fault> {
    let first = choose_one(kind, random, roles);
    match kind {
        Kind::Kill | Kind::Hold if random.below(DOUBLE) == 0 => {
            let kinds = [Kind::Partition, Kind::OneWay, Kind::Partial];
            let kind = kinds[random.index(kinds.len())];
            vec![choose_partition(kind, random, roles), first]
        }
        Kind::Delay | Kind::SlowFlush if random.below(2) == 0 => {
            vec![first, Fault::Kill(vec![roles.leader_or_any(random)])]
        }
        _ => vec![first],
    }
}

fn choose_one(kind: Kind, random: &mut Random, roles: &Roles) -> Fault {
    let leader = roles.leader_or_any(random);
    let hosts = match random.below(9) {
        0..4 => vec![leader],
        4..6 => vec![1 + random.index(HOSTS)],
        6 => some(random),
        _ => all(),
    };
    let time = |of: [u64; 3], random: &mut Random| Duration::from_millis(of[random.index(3)]);
    match kind {
        Kind::Kill => Fault::Kill(hosts),
        Kind::Hold => Fault::Hold(hosts),
        Kind::Restart if random.below(2) == 0 => Fault::Restart(hosts, Order::AtOnce),
        Kind::Restart => Fault::Restart(hosts, Order::OneByOne),
        Kind::Swap => Fault::Swap(*random.pick(&roles.workers).unwrap_or(&leader), leader),
        Kind::Partition | Kind::OneWay | Kind::Partial => choose_partition(kind, random, roles),
        Kind::Delay => Fault::Delay(hosts, time(ROUND_TRIPS_MS, random)),
        Kind::SlowFlush => Fault::SlowFlush(hosts, time(FLUSHES_MS, random)),
        Kind::Revert => Fault::Revert(*random.pick(&roles.managers).unwrap_or(&leader)),
    }
}

fn choose_partition(kind: Kind, random: &mut Random, roles: &Roles) -> Fault {
    let leader = roles.leader_or_any(random);
    let followers = roles.managers_except(leader);
    let follower = *random.pick(&followers).unwrap_or(&leader);
    let minority = &some(random)[..HOSTS / 2];
    let inside = |host: usize| minority.contains(&host);
    let (what, is_cut): (_, &dyn Fn(usize, usize) -> bool) = match (kind, random.below(3)) {
        (Kind::OneWay, 0) => ("the leader unheard", &|_, b| b == leader),
        (Kind::OneWay, 1) => ("the leader deaf", &|a, _| a == leader),
        (Kind::OneWay, _) => ("a minority deaf", &|a, b| inside(a) && !inside(b)),
        (Kind::Partial, 0) => ("ring", &|a, b| ![1, HOSTS - 1].contains(&a.abs_diff(b))),
        (Kind::Partial, 1) => ("one link of the leader", &|a, b| {
            [(leader, follower), (follower, leader)].contains(&(a, b))
        }),
        (Kind::Partial, _) => ("star around a follower", &|a, b| {
            a != follower && b != follower
        }),
        (_, 0) => ("whole", &|_, _| true),
        (_, 1) => ("the leader alone", &|a, b| a == leader || b == leader),
        _ => ("minority", &|a, b| inside(a) != inside(b)),
    };
    Fault::Part(what, partition::cuts(HOSTS, is_cut))
}

fn all() -> Hosts {
    (1..=HOSTS).collect()
}

/// Picks at least two hosts, but not all.
fn some(random: &mut Random) -> Hosts {
    let mut hosts = all();
    let count = 2 + random.index(HOSTS - 2);
    while hosts.len() > count {
        hosts.swap_remove(random.index(hosts.len()));
    }
    hosts
}

/// Injects faults into a cluster and ends them.
pub(super) struct Breaker<'a> {
    cluster: &'a Cluster,
    links: SlowLinks<'a>,
}

impl<'a> Breaker<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Result<Self> {
        let links = SlowLinks::new(cluster, HOSTS)?;
        Ok(Self { cluster, links })
    }

    /// Runs faults in parallel, from start to end.
    pub(super) fn inject(&self, faults: &[Fault], random: &mut Random) -> Result<()> {
        let mut duration = Duration::from_millis(random.below(SHORT_MS));
        let is_delay = matches!(faults, [Fault::Delay(..) | Fault::SlowFlush(..), ..]);
        if random.below(LONG_ONE_IN) == 0 || is_delay {
            duration += LONG;
        }
        faults.iter().try_for_each(|fault| self.strike(fault))?;
        std::thread::sleep(duration);
        faults.iter().try_for_each(|fault| self.mend(fault))?;
        std::thread::sleep(Duration::from_millis(random.below(BETWEEN_MS)));
        Ok(())
    }

    fn strike(&self, fault: &Fault) -> Result<()> {
        match fault {
            Fault::Kill(hosts) => self.signal(hosts, Signal::SIGKILL),
            Fault::Hold(hosts) => self.signal(hosts, Signal::SIGSTOP),
            Fault::Restart(hosts, Order::AtOnce) => self.signal(hosts, Signal::SIGTERM),
            Fault::Restart(hosts, Order::OneByOne) => hosts.iter().try_for_each(|host| {
                self.cluster.host(*host)?.stop_agent()?;
                self.start(*host)
            }),
            Fault::Part(_, cuts) => partition::set(self.cluster, HOSTS, cuts),
            Fault::Swap(up, down) => {
                // Either change may be rejected, since not all managers may be available.
                if self.set_role(*down, *up, Role::Manager)? {
                    self.set_role(*up, *down, Role::Worker)?;
                }
                Ok(())
            }
            Fault::Delay(hosts, time) => self.links.set_round_trip(hosts, *time),
            Fault::SlowFlush(hosts, time) => slow::set_flush_time(self.cluster, hosts, *time),
            Fault::Revert(host) => self.revert(*host),
        }
    }

    fn mend(&self, fault: &Fault) -> Result<()> {
        match fault {
            Fault::Kill(hosts) | Fault::Restart(hosts, Order::AtOnce) => {
                hosts.iter().try_for_each(|host| self.start(*host))
            }
            Fault::Hold(hosts) => self.signal(hosts, Signal::SIGCONT),
            Fault::Part(..) => partition::end(self.cluster, HOSTS),
            Fault::Restart(_, Order::OneByOne) | Fault::Swap(..) => Ok(()),
            Fault::Delay(..) => self.links.set_round_trip(&[], Duration::ZERO),
            Fault::SlowFlush(hosts, _) => slow::set_flush_time(self.cluster, hosts, Duration::ZERO),
            Fault::Revert(host) => self.start(*host),
        }
    }

    /// Reverts a disk once all other managers have the changes that it loses. Otherwise, the fault itself
    /// could destroy the majority of an acknowledged change.
    fn revert(&self, host: usize) -> Result<()> {
        let roles = Roles::settled(self.cluster)?;
        self.replicate_change(&roles.managers)?;
        self.cluster.host(host)?.kill_agent()?;
        self.replicate_change(&roles.managers_except(host))?;
        disk::revert(self.cluster, host)
    }

    /// Makes a change and waits until these managers have applied it.
    fn replicate_change(&self, managers: &[usize]) -> Result<()> {
        let asked = *managers.first().context("no manager")?;
        eventually("the cluster takes a change", || {
            self.cluster.weft(asked, "token worker --rotate -q")
        })?;
        let revision = self.cluster.revision(asked)?;
        managers.iter().try_for_each(|host| {
            eventually(&format!("h{host} has revision {revision}"), || {
                let own = self.cluster.api(*host)?.status()?.revision;
                ensure!(own >= revision, "it has {own}");
                Ok(())
            })
        })
    }

    fn signal(&self, hosts: &[usize], signal: Signal) -> Result<()> {
        hosts
            .iter()
            .try_for_each(|host| Ok(self.cluster.host(*host)?.signal_agent(signal)?))
    }

    /// Starts an agent once the previous one has exited.
    fn start(&self, host: usize) -> Result<()> {
        let host = self.cluster.host(host)?;
        eventually("the agent has ended", || {
            let alive = host.agent()?.is_some_and(|agent| agent.is_alive());
            ensure!(!alive, "it is running");
            Ok(())
        })?;
        Ok(host.start_agent()?)
    }

    /// Changes a host's role; returns whether it succeeded.
    fn set_role(&self, asked: usize, host: usize, role: Role) -> Result<bool> {
        let request = NodeUpdateRequest {
            role: Some(role),
            ..Default::default()
        };
        let (api, name) = (self.cluster.api(asked)?, format!("h{host}"));
        let done = api.ask(async |api| api.node_update(&name, &request).await);
        Ok(done.is_ok())
    }
}
