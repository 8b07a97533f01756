//! The conversation between the operator's machine and the package's program on a host. Later versions must
//! understand it: the package may be newer than the command.
//!
//! A step is one line of JSON. Its answer is a line with the connection's mark, a space and JSON; other lines come from
//! the login shell or other programs. Empty lines of the operator show that the connection is alive.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_api::types::{InitRequest, JoinRequest, Role};
use weft_migrate::TaskContainers;

use super::beacon::BeaconSpec;

/// First answer of the program.
pub(super) const READY: &str = "ready";
/// Interval between empty lines, and the silence after which a host ends the conversation.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(5);
pub(super) const SILENCE: Duration = Duration::from_secs(45);
/// Limit for a line in bytes. The report of a host in a large cluster has about 1 MiB.
pub(super) const LINE_MAX: usize = 16 << 20;

/// A step's value, or why it has failed.
pub(super) type Answer = Result<Value, String>;

/// A request to a host. If the connection ends after `Install`, the host reverts it, unless `Init`, `Join` or `Keep`
/// has succeeded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Returns a [`HostReport`](crate::doctor::HostReport).
    Examine,
    /// Returns a [`Survey`](crate::doctor::Survey) of these data-path ports.
    Survey {
        address: Option<IpAddr>,
        ports: Vec<u16>,
        /// Whether the cluster is encrypted as a whole, and so needs other ports.
        #[serde(default)]
        is_encrypted: bool,
        /// The port of ESP; `None` for the default.
        esp_port: Option<u16>,
    },
    /// Installs the package and starts its agent. Returns warnings.
    Install {
        /// Digest of the program that the examination saw.
        replaces: Option<String>,
        /// Limits the agent to this protocol until `Activate`.
        protocol: Option<u16>,
        /// Always set: a package of 0.5.0 needs it to answer with causes and remedies.
        explains: bool,
    },
    Init(InitRequest),
    /// Returns a [`Token`](weft_api::types::Token).
    Token(Role),
    Join(JoinRequest),
    /// Makes the node with this id a manager.
    Promote(String),
    /// Removes the node with this id, whose host has failed to join.
    RemoveNode(String),
    /// Confirms a verified installation.
    Keep,
    /// Undoes this connection's changes. That includes `Init` while no other node has joined.
    Revert {
        /// After an upgrade by an earlier connection: the digest of the program to return to.
        program: Option<String>,
    },
    /// Lifts the limit of the protocol. Returns whether that has restarted the agent.
    Activate,
    /// Moves all of Swarm's services. Returns the output of `weft migrate`, and its error or `null`.
    Migrate,
    /// Returns the host's ID in Swarm with the containers of its tasks, or `null`.
    SurveyTasks,
    /// Like `Migrate`, but only prints the plan, given the answers of all hosts to `SurveyTasks`.
    PreviewMigration(Vec<(String, TaskContainers)>),
    /// Returns the [`RuleChanges`](super::rule_changes::RuleChanges) of the cluster, on a manager.
    PreviewUpgrade,
    /// Returns an [`AddressSurvey`](super::floating::AddressSurvey).
    SurveyAddress(IpAddr),
    /// Creates a floating IP unless it exists. Returns its [`FloatingIp`](weft_api::types::FloatingIp).
    CreateFloatingIp(IpAddr),
    /// Probes addresses, and returns each [`Echo`](super::beacon::Echo). The host answers probes until another step.
    Probe {
        beacon: BeaconSpec,
        addresses: Vec<IpAddr>,
        agents: Vec<IpAddr>,
    },
}

impl Step {
    /// Returns the time limit for the answer.
    pub(super) fn timeout(&self) -> Duration {
        match self {
            // These may wait for another package manager, for systemd and for slow disks.
            Self::Install { .. } | Self::Revert { .. } | Self::Activate => Duration::from_secs(600),
            Self::Migrate => Duration::from_hours(1),
            _ => Duration::from_secs(120),
        }
    }
}
