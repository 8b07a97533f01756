//! Stored network policies. The crate `weft-policy` gives their texts a meaning.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Labels, PolicyId, Revision};
use crate::codec::since::Since;

/// Labels of a service that make a policy for it: its four lists, then its mode.
pub const POLICY_LABELS: [&str; 5] = [
    "weft.allow-from",
    "weft.allow-to",
    "weft.deny-from",
    "weft.deny-to",
    "weft.policy",
];

/// Label of an endpoint or service: hashes of its labels in Docker, for selectors.
pub const LABEL_DIGEST: &str = "weft.digest";

/// Label of a service: [`Policy::covers_bridges`] for the policy of its labels.
pub const LABEL_COVERS_BRIDGES: &str = "weft.covers-bridges";

/// Labels that have no meaning for people.
pub const HIDDEN_LABELS: [&str; 2] = [LABEL_DIGEST, LABEL_COVERS_BRIDGES];

/// Label of a service, network, secret or config: the name of its stack.
pub const LABEL_STACK: &str = "com.docker.stack.namespace";

/// Label of a container: the name of its Compose project.
pub const COMPOSE_PROJECT: &str = "com.docker.compose.project";

/// Restricts the connections of some endpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Chosen by the proposer.
    pub id: PolicyId,
    /// Unique among policies, without case.
    pub name: String,
    /// Its lists.
    pub rules: PolicyRules,
    /// Last change.
    pub revision: Revision,
    /// Always set, because agents of 0.5.0 only audit on Docker's bridges without it. This release ignores it.
    #[serde(default, with = "Since::<14>")]
    pub covers_bridges: bool,
}

/// The lists of a policy. A selector is `service=`, `stack=`, `network=`, `label=`, `name=` or `containers`. A peer is a
/// selector, `own-stack`, a subnet, `hosts`, `outside`, `internet`, `metadata` or `none`, with optional ports:
/// `service=api,port=5432`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PolicyRules {
    /// Selectors of the endpoints that it restricts.
    pub selectors: Vec<String>,
    /// Peers that may connect. With any entry, all unlisted peers may not.
    pub allow_from: Vec<String>,
    /// Peers that the endpoints may connect to. With any entry, all unlisted peers are denied.
    pub allow_to: Vec<String>,
    /// Peers that may not connect, whatever any allow list permits.
    pub deny_from: Vec<String>,
    /// Peers that the endpoints may not connect to, whatever any allow list permits.
    pub deny_to: Vec<String>,
    /// Only record the connections that it would deny.
    pub audit: bool,
}

impl PolicyRules {
    /// Returns its lists with the names of their flags, the selectors first.
    pub fn lists(&self) -> [(&'static str, &Vec<String>); 5] {
        [
            ("for", &self.selectors),
            ("allow-from", &self.allow_from),
            ("allow-to", &self.allow_to),
            ("deny-from", &self.deny_from),
            ("deny-to", &self.deny_to),
        ]
    }
}

/// Returns labels without the [`HIDDEN_LABELS`].
pub fn shown_labels(labels: &Labels) -> Labels {
    let shown = labels
        .iter()
        .filter(|(key, _)| !HIDDEN_LABELS.contains(&key.as_str()));
    shown
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}
