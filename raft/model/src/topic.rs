//! Topics of calls and streams between the agents of two nodes.

use serde::{Deserialize, Serialize};

/// Purpose of a call or stream. The control plane authorises it; only the agents read its bodies.
///
/// Variants are only ever appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Topic {
    /// Statistics of a service's backends on the receiving node.
    OwnNumbers,
    /// Statistics of a service's backends on all nodes except the caller, from a manager.
    ServiceNumbers,
    /// Keeps the positions of the later variants.
    Unused,
    /// Stream of the caller's tasks, from a manager.
    Assignments,
    /// Spec, credentials or a file of one of the caller's tasks, from a manager.
    TaskDetails,
    /// Stream of the output of tasks on the receiving node.
    TaskLogs,
    /// Stream of requests and responses for a trace, flows or a capture on the receiving node.
    Observe,
    /// Reasons of recent events of the receiving node's endpoints.
    EventReasons,
    /// Containers of the tasks on the receiving node, including Swarm's.
    TaskContainers,
    /// The caller's problems, for a manager.
    ReportFindings,
    /// The problems of the receiving node.
    OwnFindings,
    /// Test packets through the receiver's plain or encrypted tunnel to the caller, whether the caller's arrive, and
    /// the age of the receiver's device.
    TestPath,
    /// Asks the receiver's segment for an address that is to become a floating IP.
    ProbeAddress,
    /// One request of Docker's API about a task's container on the receiving node.
    Container,
    /// Stream of an image that the receiving node has.
    Image,
    /// Which nodes need, may get or may have an image, from a manager.
    ImageUse,
    /// The recorded volumes and paths of the caller, from a manager.
    Volumes,
    /// Sizes of volumes and paths on the receiving node.
    VolumeSizes,
    /// How well the receiver serves the ports of a floating IP, for its holder.
    Fitness,
    /// The verdict of the policies on a connection, from a manager.
    PolicyCheck,
    /// The paths from the receiving node to the others.
    Paths,
    /// Stream of a volume that moves to the caller.
    VolumeCopy,
    /// Stream of the archive of an export or import on the receiving node.
    VolumeArchive,
}

impl Topic {
    /// Whether its streams advance only as fast as an operator's program reads.
    pub fn is_paced_by_client(self) -> bool {
        matches!(self, Self::TaskLogs | Self::Observe)
    }

    /// Whether the agents limit the unread bytes of its streams themselves, in both directions.
    pub fn is_paced_by_agents(self) -> bool {
        matches!(
            self,
            Self::Container | Self::Image | Self::VolumeCopy | Self::VolumeArchive
        )
    }

    /// Whether its calls are too rare to keep a connection, whose keep-alives would cost more.
    pub fn is_rare(self) -> bool {
        matches!(
            self,
            Self::ReportFindings
                | Self::OwnFindings
                | Self::TestPath
                | Self::ProbeAddress
                | Self::VolumeSizes
                | Self::Fitness
                | Self::Paths
        )
    }

    /// Whether workers may use it. Managers always may.
    pub fn is_open_to_workers(self) -> bool {
        match self {
            // One worker could make all nodes work.
            Self::OwnNumbers
            | Self::EventReasons
            | Self::TaskContainers
            | Self::OwnFindings
            | Self::Paths
            | Self::VolumeSizes => false,
            // Only managers create floating IPs.
            Self::ProbeAddress => false,
            // Output, packets and volumes may contain secrets.
            Self::TaskLogs | Self::Observe | Self::Container | Self::VolumeArchive => false,
            // The receiver knows from a manager whether that volume moves to the caller.
            Self::VolumeCopy => true,
            // The receiver asks a manager whether the caller has a task with that image.
            Self::Image => true,
            // Workers hold floating IPs too. The receiver runs one round of probes at a time.
            Self::Fitness => true,
            // The caller must know the image's digest already.
            Self::ImageUse => true,
            // Workers know all policies, and nodes answer the manager from a cache.
            Self::PolicyCheck => true,
            // The answers concern only the caller.
            Self::Assignments | Self::TaskDetails | Self::ReportFindings | Self::Volumes => true,
            // A manager limits its gatherings, and a test costs only a few packets to the caller.
            Self::ServiceNumbers | Self::TestPath => true,
            Self::Unused => false,
        }
    }
}
