//! Records of where tasks have used their volumes and bound paths. They outlive tasks, services and nodes.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::codec::since::Since;
use crate::rows::{NodeId, Revision, ServiceId, TaskId};

/// A volume and its owner. Services on different nodes may use one name for different data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VolumeKey {
    /// Name of the volume, or an absolute path of the host.
    pub volume: String,
    /// Name of the service, in lower case. Its ID changes with each creation.
    pub service: String,
    /// The slot, if the volume's name does not identify it. For a global service, the start of its node's ID.
    pub slot: Option<u64>,
}

/// The uses of a volume that decide where its owner starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    /// The last use by a task that has started.
    pub used: Option<VolumeUse>,
    /// A later use by a task that may not have started yet.
    pub reserved: Option<(TaskId, VolumeUse)>,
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
    /// Which data it is.
    #[serde(with = "Since::<14>")]
    pub data: Tracking,
}

/// Distinguishes the data of a use from other data of the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tracking {
    /// The expected data; `None` until the node's first report of it.
    pub identity: Option<Found>,
    /// When the node was last asked to examine it; 0 before that. Earlier sightings do not count.
    pub asked: Revision,
    /// The service for which the node has examined it. Data that was deleted before that service existed is no loss.
    pub owner: Option<ServiceId>,
    /// Whether an operator has chosen this node, and no task has been placed there since.
    pub is_chosen: bool,
    /// Names of the nodes on which the owner has left copies that may still exist.
    pub old_copies: BTreeSet<String>,
    /// The directory that the owner's spec binds as this volume. Nodes without the volume can examine only that.
    pub device: Option<String>,
    /// The mount that had the data.
    #[serde(with = "Since::<15>")]
    pub disk: Option<Disk>,
    /// The owner's last definition for which the data was examined. A later one may confirm a replaced directory.
    #[serde(with = "Since::<15>")]
    pub deployment: Revision,
    /// Whether it is a bound file that a task has changed. Other files hold no data.
    #[serde(with = "Since::<15>")]
    pub is_changed: bool,
    /// Set for an anonymous volume, which no spec names.
    #[serde(with = "Since::<15>")]
    pub anonymous: Option<AnonymousVolume>,
}

/// The place of an anonymous volume in its owner's containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnonymousVolume {
    /// Its path there.
    pub target: String,
    /// Whether the tasks of its slot use it.
    pub role: AnonymousRole,
}

/// Whether the tasks of a slot use an anonymous volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AnonymousRole {
    /// The slot's last task had it.
    Mounted,
    /// The last task had no anonymous volume at that path. It returns with a release that has one, as in a rollback.
    Unmounted,
    /// A later task has started on another one, before the cluster knew of the change.
    Superseded,
}

/// A mount of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Differs for another mount point, and for another file system at the same one.
    pub id: u64,
    /// For a file system in memory, a number that differs after each boot.
    pub boot: Option<u64>,
}

/// What a node has under the name of a volume, or at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// It does not exist.
    Missing,
    /// Its storage fails or hangs.
    Unreadable,
    /// A socket, a device or the like.
    NoData,
    /// Data that other hosts can reach too.
    Shared,
    /// Data of this host, with a number that differs if it is created anew. `None` if the host cannot tell.
    Local(Option<u64>),
    /// A local volume with a marker.
    Marked {
        /// Random, and the same in each copy of Docker's directory.
        number: u64,
        /// How often it has been copied with that directory. The copies that stay behind have a lower count.
        moves: u32,
    },
}

/// A node's answer about a volume or a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    /// The [request](Tracking::asked) after which it has looked.
    pub asked: Revision,
    /// The result.
    pub found: Found,
    /// `None` if it has not read a file system for that.
    #[serde(with = "Since::<15>")]
    pub details: Option<Details>,
}

/// Properties of a volume or a path besides its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details {
    /// The mount that has it, or on which it is missing.
    pub disk: Disk,
    /// Whether it is a single file.
    pub is_file: bool,
    /// Whether it is a directory without entries, or a file without content.
    pub is_empty: bool,
}

/// State of a volume, from good to bad. Later versions may add values.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum VolumeState {
    /// Its node has it.
    #[default]
    Present,
    /// It does not exist yet.
    New,
    /// Another service has left this copy.
    Outdated,
    /// Another node has a copy that may be newer, as after a restore of the cluster.
    Uncertain,
    /// Its node is down, or cannot read it.
    Unreachable,
    /// Its node was removed.
    Orphaned,
    /// Its node has other data of this name.
    Replaced,
    /// Its node no longer has it.
    Missing,
}

impl fmt::Display for VolumeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Found {
    /// Whether it is data of one host.
    pub fn is_local(self) -> bool {
        matches!(self, Self::Local(_) | Self::Marked { .. })
    }

    /// Whether it is the data with this identity.
    pub fn is(self, identity: Self) -> bool {
        match (self, identity) {
            (
                Self::Marked { number, moves },
                Self::Marked {
                    number: wanted,
                    moves: least,
                },
            ) => number == wanted && moves >= least,
            (_, Self::Local(None)) => self.is_local(),
            _ => self == identity,
        }
    }
}

impl VolumeUse {
    /// Returns the role of an anonymous volume; `None` for a named volume or a path.
    pub fn anonymous_role(&self) -> Option<AnonymousRole> {
        self.data.anonymous.as_ref().map(|volume| volume.role)
    }
}

impl Sighting {
    /// Approximate size of a sighting with its name.
    pub fn bytes(name: &str) -> usize {
        // Replicas of all versions apply the same limit, so this is not the size of the type.
        name.len() + 32
    }
}

impl VolumeRecord {
    /// Returns the latest use.
    pub fn current(&self) -> Option<&VolumeUse> {
        let reserved = self.reserved.as_ref().map(|(_, reserved)| reserved);
        reserved.or(self.used.as_ref())
    }

    /// Like [`Self::current`], for a change.
    pub fn current_mut(&mut self) -> Option<&mut VolumeUse> {
        let reserved = self.reserved.as_mut().map(|(_, reserved)| reserved);
        reserved.or(self.used.as_mut())
    }
}
