//! The loss of all managers and the restore of an outdated backup, while clients send requests.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use weft_api::types::Endpoint;
use weft_cluster_tests::random::Random;
use weft_cluster_tests::{disk, eventually, power};

use super::client::GIVEN;
use super::roles::Roles;
use super::{Chaos, add_namespaces, state};
use crate::control::witness::Witness;

const BACKUP: &str = "/run/backup";
/// Number of changes before the backup, and between the backup and the loss.
const CHANGES: u64 = 60;
/// Maximum time without a manager, in milliseconds.
const GONE_MS: u64 = 1_500;
/// Number of managers afterwards.
const MANAGERS: usize = 3;

impl Chaos<'_> {
    /// Checks that the workers' containers survive a restore. The managers' hosts are lost with theirs.
    pub(super) fn restore(&mut self, random: &mut Random) -> Result<()> {
        let cluster = self.cluster;
        let roles = self.with_three_managers()?;
        let heir = *random.pick(&roles.managers).context("no manager")?;
        self.note(format!("restore on h{heir} of {roles:?}"));
        let witnesses =
            self.while_clients_ask(random, |chaos, _| chaos.outdate_backup(heir, &roles))?;
        self.check()?;
        let mut survivors = cluster.api(heir)?.endpoints()?;
        survivors.retain(|one| {
            roles
                .workers
                .iter()
                .any(|host| one.node == format!("h{host}"))
        });

        self.note("all managers are lost".to_owned());
        self.while_clients_ask(random, |chaos, random| {
            chaos.lose_hosts(&roles.managers)?;
            std::thread::sleep(Duration::from_millis(random.below(GONE_MS)));
            chaos.rebuild(heir, &roles)
        })?;
        for host in &roles.managers {
            add_namespaces(cluster, *host)?;
        }
        for witness in &witnesses {
            witness.check(cluster, heir)?;
        }
        eventually("the workers' endpoints are registered", || {
            all_listed(&survivors, &cluster.api(heir)?.endpoints()?)
        })?;
        state::until_equal(cluster)?;
        // Changes after the backup are lost.
        self.begin_history()
    }

    /// Completes the swaps of roles that have only promoted a worker.
    fn with_three_managers(&self) -> Result<Roles> {
        let roles = Roles::settled(self.cluster)?;
        for host in roles.managers.iter().skip(MANAGERS) {
            let demote = format!("node demote h{host}");
            eventually(&demote, || self.cluster.weft(roles.managers[0], &demote))?;
        }
        eventually("there are three managers", || {
            let roles = Roles::settled(self.cluster)?;
            ensure!(roles.managers.len() == MANAGERS, "{roles:?}");
            Ok(roles)
        })
    }

    /// Makes a backup, then starts containers on each worker: on an old network and on a new one.
    fn outdate_backup(&self, heir: usize, roles: &Roles) -> Result<Vec<Witness>> {
        let cluster = self.cluster;
        self.wait_for_changes(heir)?;
        cluster.sh(heir, &["rm", "-f", BACKUP])?;
        cluster.weft(heir, &format!("backup {BACKUP}"))?;
        let newer = format!("newer{}", self.round);
        self.history.may_have_come(&newer, self.history.now());
        cluster.weft(heir, &format!("network create {newer}"))?;
        cluster.settle(heir)?;
        let mut witnesses = Vec::new();
        for host in &roles.workers {
            for network in [GIVEN, &newer] {
                witnesses.push(self.witness(*host, network)?);
            }
        }
        self.wait_for_changes(heir)?;
        Ok(witnesses)
    }

    fn wait_for_changes(&self, host: usize) -> Result<()> {
        let api = self.cluster.api(host)?;
        let wanted = api.status()?.revision + CHANGES;
        eventually("clients make changes", || {
            ensure!(api.status()?.revision >= wanted, "too few");
            Ok(())
        })
    }

    /// Replaces hosts with empty ones.
    fn lose_hosts(&self, hosts: &[usize]) -> Result<()> {
        for host in hosts {
            self.cluster.host(*host)?.kill_agent()?;
        }
        for host in hosts {
            power::off(self.cluster, *host, [])?;
            disk::wipe(self.cluster, *host)?;
            self.cluster.start_agent(*host)?;
        }
        Ok(())
    }

    /// Restores the backup and lets the other former managers join as new nodes.
    fn rebuild(&self, heir: usize, roles: &Roles) -> Result<()> {
        self.cluster.weft(heir, &format!("restore {BACKUP}"))?;
        for host in roles.managers_except(heir) {
            self.cluster
                .weft(heir, &format!("node rm --force h{host}"))?;
            self.cluster.join(host, "manager", heir)?;
        }
        Ok(())
    }
}

fn all_listed(wanted: &[Endpoint], listed: &[Endpoint]) -> Result<()> {
    let describe = |one: &Endpoint| {
        format!(
            "{}.{} on {} with {:?}",
            one.name, one.network, one.node, one.ipv4
        )
    };
    let listed: Vec<String> = listed.iter().map(describe).collect();
    let wanted = wanted.iter().map(describe);
    let missing: Vec<String> = wanted.filter(|one| !listed.contains(one)).collect();
    ensure!(missing.is_empty(), "{missing:?} are not among {listed:?}");
    Ok(())
}
