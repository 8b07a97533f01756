//! The current roles of the hosts, which faults change.

use anyhow::{Context, Result, ensure};
use weft_api::types::{Node, Role};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;
use weft_cluster_tests::random::Random;

use super::HOSTS;

/// Host numbers.
pub(super) type Hosts = Vec<usize>;

/// Roles as an agent reports them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Roles {
    leader: Option<usize>,
    pub(super) managers: Hosts,
    pub(super) workers: Hosts,
}

impl Roles {
    /// Returns the roles that the first agent to answer reports, starting at a random host.
    pub(super) fn reported(cluster: &Cluster, random: &mut Random) -> Result<Self> {
        let mut host = random.index(HOSTS);
        eventually("an agent lists the nodes", || {
            host = host % HOSTS + 1;
            Self::of(cluster, host)
        })
    }

    /// Waits until all agents report the same roles and a leader, and each manager reaches all others.
    pub(super) fn settled(cluster: &Cluster) -> Result<Self> {
        eventually("all nodes agree on their roles", || {
            let roles = Self::of(cluster, 1)?;
            roles.leader.context("no leader")?;
            for host in 2..=HOSTS {
                let other = Self::of(cluster, host)?;
                ensure!(other == roles, "h1 has {roles:?}, h{host} has {other:?}");
            }
            for host in &roles.managers {
                let managers = cluster.api(*host)?.status()?.managers;
                let complete = managers.reachable as usize == roles.managers.len();
                ensure!(complete, "h{host} has {managers:?} of {roles:?}");
            }
            Ok(roles)
        })
    }

    fn of(cluster: &Cluster, host: usize) -> Result<Self> {
        let nodes = cluster.api(host)?.nodes()?;
        ensure!(nodes.len() == HOSTS, "h{host} lists {nodes:?}");
        let hosts = |wanted: fn(&Node) -> bool| -> Hosts {
            let nodes = nodes.iter().filter(|node| wanted(node));
            let numbers = nodes.map(|node| node.name.trim_start_matches('h').parse());
            numbers.flatten().collect()
        };
        Ok(Self {
            leader: hosts(|node| node.leader).pop(),
            managers: hosts(|node| node.role == Role::Manager),
            workers: hosts(|node| node.role == Role::Worker),
        })
    }

    pub(super) fn leader_or_any(&self, random: &mut Random) -> usize {
        self.leader.unwrap_or(1 + random.index(HOSTS))
    }

    pub(super) fn managers_except(&self, host: usize) -> Hosts {
        let managers = self.managers.iter().copied();
        managers.filter(|manager| *manager != host).collect()
    }
}
