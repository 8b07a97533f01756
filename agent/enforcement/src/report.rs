//! The result of the enforcement, for the reconciler.

use std::collections::BTreeMap;

use weft_model::EndpointId;

/// Result of a pass.
#[derive(Debug, Default)]
pub struct PolicyReport {
    /// Changes of the kernel.
    pub ops: usize,
    /// The changes among them that have reverted external ones.
    pub repairs: usize,
    /// Endpoints whose policies are not in force, with the error.
    pub failed: BTreeMap<EndpointId, String>,
}
