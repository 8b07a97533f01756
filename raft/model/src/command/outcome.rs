//! Results and refusals of commands.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cause::{Advice, Explanation};
use crate::codec::since::Since;
use crate::rows::{Endpoint, Network, Node, Revision, Service};

/// Result of applying a proposal.
pub type Outcome = Result<CommandResult, Refusal>;

/// Result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandResult {
    /// Revision of the state that includes the change.
    pub revision: Revision,
    /// Created or changed object.
    pub object: Object,
}

/// Object created or changed by a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Object {
    /// No object with a row in the state.
    None,
    /// A node.
    Node(Arc<Node>),
    /// A network.
    Network(Arc<Network>),
    /// An endpoint.
    Endpoint(Arc<Endpoint>),
    /// A service.
    Service(Arc<Service>),
}

/// Rejected command. The message states in one line the rejected value, the reason and the accepted
/// form. The state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// Machine-readable reason.
    pub kind: RefusalKind,
    /// Human-readable message.
    pub message: String,
    /// Set for refusals that programs tell apart.
    #[serde(with = "Since::<13>")]
    pub explanation: Option<Explanation>,
}

/// Reason for rejecting a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusalKind {
    /// The request is invalid in any state.
    Invalid,
    /// A referenced object does not exist.
    NotFound,
    /// The request conflicts with an existing object.
    Conflict,
    /// The object to remove is in use.
    InUse,
    /// No free address, port or ID is left.
    Exhausted,
    /// The request is based on an outdated revision; read the state again and retry.
    Outdated,
}

impl From<Advice> for Refusal {
    /// Creates a conflict that programs recognise by its cause.
    fn from(advice: Advice) -> Self {
        Self {
            kind: RefusalKind::Conflict,
            message: advice.to_string(),
            explanation: Some(advice.explanation()),
        }
    }
}
