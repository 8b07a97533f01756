//! Traffic statistics. They are not replicated, because they change with every packet.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::EndpointId;

/// Traffic statistics of a backend since it was attached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendNumbers {
    /// Current connections.
    pub connections: u64,
    /// Connections that clients have opened to it.
    pub connections_total: u64,
    /// Packets from clients.
    pub packets_in: u64,
    /// Bytes of the IP packets from clients.
    pub bytes_in: u64,
    /// Packets to clients.
    pub packets_out: u64,
    /// Bytes of the IP packets to clients.
    pub bytes_out: u64,
}

/// Statistics per backend, or the reason why they are unknown, in one line.
pub type NumbersOf = BTreeMap<EndpointId, Result<BackendNumbers, String>>;
