//! Errors as clients see them.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use utoipa::ToSchema;

use crate::cause::{Advice, Cause};
use crate::command::{Refusal, RefusalKind};

/// Why a request failed. Nothing was changed, unless the code is `timed_out` or `failed`; the message then
/// describes the outcome as far as known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, Error)]
#[error("{message}")]
pub struct ApiError {
    /// Machine-readable kind of the error.
    pub code: ErrorCode,
    /// One line for people: the rejected value, the reason and the accepted form.
    pub message: String,
    /// A cause that is more specific than the code, or `other`.
    #[serde(default)]
    pub cause: Cause,
    /// For a specific cause: the remedy, with which the message ends.
    #[serde(default)]
    pub remedy: Option<String>,
}

/// Kind of an [`ApiError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// The request is invalid in any state.
    Invalid,
    /// A named object does not exist.
    NotFound,
    /// The request conflicts with existing objects.
    Conflict,
    /// The object to be removed is in use.
    InUse,
    /// No address or number is left to assign, or the agent has reached its request limit.
    Exhausted,
    /// The node is in no cluster.
    NotMember,
    /// The node is already in a cluster.
    AlreadyMember,
    /// This manager waits for its unlock key.
    Locked,
    /// Too few managers are reachable for a majority.
    NoLeader,
    /// The request was not completed in time; it may still take effect.
    TimedOut,
    /// This version or this kernel does not support the request.
    Unsupported,
    /// Internal failure of the agent.
    Failed,
}

impl ErrorCode {
    /// All error codes.
    pub const ALL: [Self; 12] = [
        Self::Invalid,
        Self::NotFound,
        Self::Conflict,
        Self::InUse,
        Self::Exhausted,
        Self::NotMember,
        Self::AlreadyMember,
        Self::Locked,
        Self::NoLeader,
        Self::TimedOut,
        Self::Unsupported,
        Self::Failed,
    ];

    /// Returns the HTTP status for this code (RFC 9110 section 15).
    pub const fn http_status(self) -> u16 {
        match self {
            Self::Invalid => 400,
            Self::NotFound => 404,
            Self::Conflict | Self::InUse | Self::NotMember | Self::AlreadyMember => 409,
            Self::Locked => 423,
            Self::Failed => 500,
            Self::Unsupported => 501,
            Self::Exhausted | Self::NoLeader => 503,
            Self::TimedOut => 504,
        }
    }
}

impl ApiError {
    /// Creates an error.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            cause: Cause::Other,
            remedy: None,
        }
    }

    /// Creates an error with a cause and a remedy.
    pub fn advised(code: ErrorCode, advice: Advice) -> Self {
        Self {
            code,
            message: advice.to_string(),
            cause: advice.cause,
            remedy: Some(advice.remedy),
        }
    }

    /// Returns the parts of the message.
    pub fn advice(&self) -> Advice {
        Advice::of_message(self.cause, &self.message, self.remedy.as_deref())
    }

    /// Creates an [`ErrorCode::Invalid`] error.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Invalid, message)
    }

    /// Creates an [`ErrorCode::NotFound`] error.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::NotFound, message)
    }

    /// Creates an [`ErrorCode::Failed`] error.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Failed, message)
    }

    /// Error for a request that exceeds the agent's limit of concurrent ones.
    pub fn busy() -> Self {
        let reason = "too many concurrent requests to the agent";
        Self::advised(
            ErrorCode::Exhausted,
            Advice::new(Cause::Busy, reason, "try again"),
        )
    }

    /// Error for an unknown object that may exist, as after a boot.
    pub fn not_current() -> Self {
        Self::new(
            ErrorCode::NoLeader,
            "this node has not received the cluster's state from a leader yet; see 'weft status'",
        )
    }

    /// Error of every command except `init`, `join` and `status` on a node without a cluster.
    pub fn not_member() -> Self {
        let remedy = "create one with 'weft init' or join one with 'weft join'";
        let advice = Advice::new(Cause::Membership, "this node is not in a cluster", remedy);
        Self::advised(ErrorCode::NotMember, advice)
    }

    /// Refuses a request that only managers can answer.
    pub fn not_manager() -> Self {
        Self::new(
            ErrorCode::Conflict,
            "this node is not a manager; run the command on a manager",
        )
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal.kind {
            RefusalKind::Invalid => ErrorCode::Invalid,
            RefusalKind::NotFound => ErrorCode::NotFound,
            RefusalKind::Conflict | RefusalKind::Outdated => ErrorCode::Conflict,
            RefusalKind::InUse => ErrorCode::InUse,
            RefusalKind::Exhausted => ErrorCode::Exhausted,
        };
        let cause = match (&refusal.explanation, refusal.kind) {
            (Some(explanation), _) => explanation.cause,
            (None, RefusalKind::Outdated) => Cause::Outdated,
            (None, _) => Cause::Other,
        };
        Self {
            code,
            message: refusal.message,
            cause,
            remedy: refusal.explanation.map(|explanation| explanation.remedy),
        }
    }
}
