//! Requests and results of `weft policy`.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
pub use weft_model::PolicyRules;

use super::{FlowPeer, Warning};

/// A network policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Policy {
    /// Its id, or the id of its service.
    pub id: String,
    /// Its name; `service/NAME` if the labels of a service make it.
    pub name: String,
    /// Name of that service.
    pub service: Option<String>,
    /// Its lists.
    pub rules: PolicyRules,
    /// Number of endpoints that it selects.
    pub selected: u64,
    /// The first 1,000 of them, as `NAME.NETWORK`; empty in lists.
    pub endpoints: Vec<String>,
    /// Selectors that match nothing, closed published ports, and traffic that it cannot filter; empty in lists.
    pub warnings: Vec<Warning>,
    /// Last change.
    pub revision: u64,
}

/// Result of a change of policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyAnswer {
    /// The new state of the policy, or its last one.
    pub policy: Policy,
    /// In a dry run, the open TCP connections that the change would end.
    pub connections: Vec<String>,
}

/// A policy to create.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyCreateRequest {
    /// Its name.
    pub name: String,
    /// Its lists.
    pub rules: PolicyRules,
    /// Only report the effects.
    #[serde(default)]
    pub dry_run: bool,
}

/// Changes of a policy. A list replaces the present one; `null` keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PolicyUpdateRequest {
    /// See `PolicyRules`.
    pub selectors: Option<Vec<String>>,
    /// See `PolicyRules`.
    pub allow_from: Option<Vec<String>>,
    /// See `PolicyRules`.
    pub allow_to: Option<Vec<String>>,
    /// See `PolicyRules`.
    pub deny_from: Option<Vec<String>>,
    /// See `PolicyRules`.
    pub deny_to: Option<Vec<String>>,
    /// See `PolicyRules`.
    pub audit: Option<bool>,
    /// Only report the effects.
    pub dry_run: bool,
}

impl PolicyUpdateRequest {
    /// Returns the lists after the change.
    pub fn applied_to(self, old: PolicyRules) -> PolicyRules {
        PolicyRules {
            selectors: self.selectors.unwrap_or(old.selectors),
            allow_from: self.allow_from.unwrap_or(old.allow_from),
            allow_to: self.allow_to.unwrap_or(old.allow_to),
            deny_from: self.deny_from.unwrap_or(old.deny_from),
            deny_to: self.deny_to.unwrap_or(old.deny_to),
            audit: self.audit.unwrap_or(old.audit),
        }
    }
}

/// Options of a removal.
#[derive(Clone, Copy, Debug, Default, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct PolicyRemoveQuery {
    /// Only report the effects.
    pub dry_run: bool,
}

/// A connection to compare with the policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyCheckRequest {
    /// A container, service or node; or `outside` or an address, for the client of a published port.
    pub source: String,
    /// `NAME:PORT` or `ADDRESS:PORT`, and `/udp` for a datagram.
    pub destination: String,
    /// Use the IPv6 address of a name.
    #[serde(default)]
    pub ipv6: bool,
}

/// The verdict of the policies on a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyCheck {
    /// The result; the most restrictive one if the destination has several containers.
    pub outcome: PolicyOutcome,
    /// Name of the deciding policy; `null` if none restricts the connection.
    pub policy: Option<String>,
    /// The reason, in one line.
    pub reason: String,
    /// Why weft does not filter this connection, although a policy concerns it. `outcome` is then `allowed`.
    #[serde(default)]
    pub not_enforced: Option<String>,
}

/// Fate of a connection, the least restrictive first.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum PolicyOutcome {
    /// It passes.
    #[default]
    Allowed,
    /// It passes and is recorded, because an audited policy would deny it.
    Audited,
    /// It does not pass.
    Denied,
}

/// Attempts of one client that a policy has denied or audited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Denial {
    /// The client.
    pub from: FlowPeer,
    /// The server.
    pub to: FlowPeer,
    /// Name of the network; `null` for egress and published ports.
    pub network: Option<String>,
    /// `tcp`, `udp`, `icmp`, or the number of another protocol.
    pub protocol: String,
    /// The server's port; 0 if the protocol has none.
    pub port: u16,
    /// Name of the deciding policy.
    pub policy: String,
    /// Whether the connections have passed, because the policy is audited.
    pub audited: bool,
    /// First packets of connections, including repeated ones.
    pub packets: u64,
    /// Seconds since the last one.
    pub idle_s: u64,
}
