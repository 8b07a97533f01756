//! Keeps agents from reading data whose rules they do not know.

use serde::{Deserialize, Serialize};

use crate::codec::since;

/// A protocol that every reader of the cluster's data must support.
///
/// A protocol can change a rule of the state machine without changing an encoding. An older agent would then read the
/// log, and compute another state from it. It cannot decode this value, so it refuses such data instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequiredProtocol(#[serde(serialize_with = "since::itself")] u16);

impl RequiredProtocol {
    /// The protocol that has introduced this type.
    const FIRST: u16 = 15;

    /// Returns the requirement of a cluster with this protocol; `None` if that protocol cannot express one.
    pub fn of(protocol: u16) -> Option<Self> {
        (protocol >= Self::FIRST).then_some(Self(protocol))
    }

    /// Returns the protocol.
    pub fn get(self) -> u16 {
        self.0
    }
}
