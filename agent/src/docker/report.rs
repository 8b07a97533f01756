//! State of this host's Docker, for `weft status`.

use std::collections::BTreeMap;

use weft_model::Revision;

/// State of weft's networks and their containers in this host's Docker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DockerReport {
    /// Docker has all networks of this revision, except those with a conflict; `None` if Docker is not running.
    pub(crate) revision: Option<Revision>,
    /// Why networks (by name) are not available in Docker.
    pub(crate) conflicts: BTreeMap<String, String>,
    /// Why Docker cannot use any network.
    pub(crate) error: Option<String>,
    /// Containers with findings, by id.
    pub(crate) containers: BTreeMap<String, Findings>,
}

/// Differences between a container's settings and its endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Name of the container.
    pub(crate) name: String,
    /// Names, services, ports and addresses that it lacks, with the reasons.
    pub(crate) problems: Vec<String>,
    /// Settings that weft ignores on purpose.
    pub(crate) warnings: Vec<String>,
}

impl DockerReport {
    /// Returns the warnings about all containers.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.containers.values().flat_map(|findings| {
            let warnings = findings.warnings.iter();
            warnings.map(|warning| format!("container {}: {warning}", findings.name))
        })
    }
}
