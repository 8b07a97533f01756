//! A Docker Swarm on the cluster's hosts.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The names in a Swarm, as one of its managers reports them. Its workers cannot list them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwarmNames {
    /// Its networks.
    pub networks: BTreeSet<String>,
    /// Its services.
    pub services: BTreeMap<String, SwarmService>,
}

/// State of a service in Swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmService {
    /// It runs tasks, or tries to.
    Active,
    /// It has no replicas, has ended, or is a job.
    Idle,
    /// A migration has stopped it, and is not complete.
    Parked,
    /// weft has taken it over.
    Moved,
}

impl SwarmNames {
    /// Returns all names.
    pub fn all(&self) -> impl Iterator<Item = &String> {
        self.networks.iter().chain(self.services.keys())
    }

    /// Whether it has no names, like the report of a host that manages no Swarm.
    pub fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// Returns the state of a service. Like Swarm, it ignores case.
    pub fn service(&self, name: &str) -> Option<SwarmService> {
        let mut all = self.services.iter();
        all.find_map(|(other, state)| other.eq_ignore_ascii_case(name).then_some(*state))
    }

    /// Approximate size of the encoding.
    pub fn bytes(&self) -> usize {
        self.all().map(|name| name.len() + 2).sum()
    }
}
