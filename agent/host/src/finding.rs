//! Problems of a host, with their remedies.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

/// How urgent a finding is, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work.
    Error,
    /// Something may fail, or works worse than it could.
    Warning,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Error => "error",
            Self::Warning => "warning",
        })
    }
}

/// A problem and its remedy. Programs rely on the names of the fields and of the checks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// Name of the check, such as `firewall`.
    pub check: Cow<'static, str>,
    /// Name of the node that has the problem; `null` if it is this host's or the cluster's.
    pub node: Option<String>,
    /// The problem, in one line.
    pub message: String,
    /// The remedy, in one line.
    pub remedy: String,
}

impl Finding {
    /// Creates a finding about this host or the cluster.
    pub fn new(
        severity: Severity,
        check: &'static str,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            severity,
            check: check.into(),
            node: None,
            message: message.into(),
            remedy: remedy.into(),
        }
    }

    /// Assigns the finding to another node.
    pub fn of(self, node: &str) -> Self {
        Self {
            node: Some(node.to_owned()),
            ..self
        }
    }
}
