//! Records of where tasks have used their local volumes. They outlive tasks, services and nodes.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::rows::{NodeId, TaskId};

/// A volume and its owner. Services on different nodes may use one name for different data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VolumeKey {
    /// Name of the volume.
    pub volume: String,
    /// Name of the service, in lower case. Its ID changes with each creation.
    pub service: String,
    /// The slot, if the volume's name does not identify it.
    pub slot: Option<u64>,
}

/// The uses of a volume that decide where its owner starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    /// The last use by a task that has started.
    pub used: Option<VolumeUse>,
    /// A later use by a task that may not have started yet.
    pub claim: Option<(TaskId, VolumeUse)>,
}

/// A volume on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUse {
    /// The node.
    pub node: NodeId,
    /// Its name, by which it is recognised after it has joined again.
    pub node_name: String,
    /// Its address, which serves if the name is still taken then.
    pub address: IpAddr,
    /// [`EngineInfo::id`](super::EngineInfo::id), once the node has reported the volume.
    pub engine: Option<String>,
    /// The owner's slot.
    pub slot: u64,
    /// The owner's label `weft.home`. Another value overrides this use.
    pub label: String,
    /// Name of the node on which the owner has left the former copy.
    pub left: Option<String>,
    /// Whether another copy may be newer, as after a restore.
    pub is_doubtful: bool,
}

impl VolumeRecord {
    /// Returns the latest use.
    pub fn current(&self) -> Option<&VolumeUse> {
        let claimed = self.claim.as_ref().map(|(_, claimed)| claimed);
        claimed.or(self.used.as_ref())
    }

    /// Like [`Self::current`], for a change.
    pub fn current_mut(&mut self) -> Option<&mut VolumeUse> {
        let claimed = self.claim.as_mut().map(|(_, claimed)| claimed);
        claimed.or(self.used.as_mut())
    }
}
