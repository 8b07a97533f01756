//! Moves, exports and imports of volumes. As with tasks, the planner writes the phase and a node the status.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Found, Slot, Workloads};
use crate::codec::since::Since;
use crate::{NodeId, Revision, ServiceId, limits};

/// Random, so that no restore repeats one.
pub type TransferId = u64;

/// In the name of an old copy, this follows the name of its volume.
pub const OLD_COPY: &str = ".weft-old-";

/// One command about volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeTransfer {
    /// Chosen by the proposer.
    pub id: TransferId,
    /// The command.
    pub kind: TransferKind,
    /// Their names, with the identity that each must have at the source.
    pub volumes: BTreeMap<String, Found>,
    /// The node whose copy counts so far. An import has none if it replaces nothing on another node.
    pub source: Option<NodeId>,
    /// The node that gets the data. An export has none.
    pub target: Option<NodeId>,
    /// The slots that use the volumes.
    pub slots: BTreeSet<(ServiceId, Slot)>,
    /// Whether the operator permits that tasks are stopped.
    pub may_stop: bool,
    /// The directory of an import's archive that becomes the volume; empty unless the operator has named one.
    pub directory: String,
    /// Start, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// How far it has come.
    pub phase: TransferPhase,
    /// The last change of its phase. The state machine sets it.
    pub revision: Revision,
    /// Why it has failed, or has not set its old copy aside.
    pub error: String,
    /// Whether it has failed on request.
    pub is_cancelled: bool,
    /// The last report in this phase.
    pub status: TransferStatus,
    /// The cause of its failure.
    #[serde(with = "Since::<15>")]
    pub cause: TransferCause,
}

/// Kind of a transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TransferKind {
    /// From one node to another.
    #[default]
    Move,
    /// From a node to a client.
    Export,
    /// From a client to a node.
    Import,
}

/// Phase of a transfer. It only advances.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum TransferPhase {
    /// Tasks run, while nodes check the volumes and copy in advance.
    #[default]
    Preparing,
    /// The users of the volumes stop.
    Stopping,
    /// They have stopped. The target completes and installs its copy, or the source exports.
    Finishing,
    /// The target's copy counts, and the tasks go there.
    Switching,
    /// The source sets its old copy aside.
    Retiring,
    /// It has succeeded.
    Done,
    /// The source's copy still counts. The target sets aside whatever it has installed.
    Undoing,
    /// It has changed nothing.
    Failed,
}

/// A node's report on one phase.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferStatus {
    /// Bytes that are copied or compared.
    pub bytes: u64,
    /// Bytes of all volumes, as far as they are known.
    pub total: u64,
    /// `None` while the node works.
    pub result: Option<Result<(), String>>,
    /// The cause of an error in `result`.
    #[serde(with = "Since::<15>")]
    pub cause: TransferCause,
}

/// Why a transfer has failed. Later versions may add values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TransferCause {
    /// The transfer has not failed, or its failure has no specific code.
    #[default]
    Unspecified,
    /// The target of a move has another volume of the same name.
    UnrelatedVolume,
}

impl fmt::Display for TransferKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl TransferPhase {
    /// Whether it is known which copy counts.
    pub fn is_decided(self) -> bool {
        self > Self::Finishing
    }

    /// Whether the phase is final.
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Failed)
    }

    /// Whether the transfer has failed.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Undoing | Self::Failed)
    }
}

impl VolumeTransfer {
    /// Returns its source and its target.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.source.into_iter().chain(self.target)
    }

    /// Whether it still concerns a node's copy of its volumes.
    pub fn occupies(&self, node: NodeId) -> bool {
        match self.phase {
            TransferPhase::Switching | TransferPhase::Retiring => self.source == Some(node),
            TransferPhase::Undoing => self.target == Some(node),
            phase => !phase.has_ended() && self.nodes().any(|it| it == node),
        }
    }

    /// Returns the node whose report ends the current phase.
    pub fn actor(&self) -> Option<NodeId> {
        match self.phase {
            TransferPhase::Preparing | TransferPhase::Finishing | TransferPhase::Undoing => {
                self.target.or(self.source)
            }
            TransferPhase::Retiring => self.source,
            _ => None,
        }
    }

    /// Whether a node may get the volumes from their source, and the specs and images of their services.
    pub fn moves_to(&self, node: NodeId) -> bool {
        self.kind == TransferKind::Move && self.target == Some(node) && !self.phase.is_decided()
    }

    /// Whether an import may have replaced its volume already, so that only its node can decide it.
    pub fn is_irrevocable(&self) -> bool {
        self.kind == TransferKind::Import && self.phase == TransferPhase::Finishing
    }

    /// Returns the services that follow the volumes.
    pub fn services(&self) -> BTreeSet<ServiceId> {
        let numbered = self
            .slots
            .iter()
            .filter(|(_, slot)| matches!(slot, Slot::Number(_)));
        numbered.map(|(service, _)| *service).collect()
    }

    /// Returns the identity of a volume on the target.
    pub fn new_identity(&self, volume: &str) -> Found {
        match self.volumes.get(volume).copied() {
            Some(Found::Marked { number, moves }) if self.kind == TransferKind::Move => {
                Found::Marked {
                    number,
                    moves: moves.saturating_add(1),
                }
            }
            _ => Found::Marked {
                number: self.id,
                moves: 0,
            },
        }
    }
}

impl Workloads {
    pub(super) fn store_transfer(&mut self, transfer: &VolumeTransfer) {
        transfer.nodes().for_each(|node| self.notify(Some(node)));
        let row = VolumeTransfer {
            revision: self.revision,
            ..transfer.clone()
        };
        self.transfers.insert(row.id, Arc::new(row));

        let ended = self.transfers.values().filter(|it| it.phase.has_ended());
        if ended.clone().count() > limits::ENDED_TRANSFERS
            && let Some(oldest) = ended.min_by_key(|it| it.revision).map(|it| it.id)
        {
            self.transfers.remove(&oldest);
        }
    }

    pub(super) fn report_transfer(
        &mut self,
        node: NodeId,
        id: TransferId,
        phase: TransferPhase,
        status: &TransferStatus,
    ) {
        if let Some(row) = self.transfers.get_mut(&id)
            && row.phase == phase
            && row.actor() == Some(node)
            && row.status.result.is_none()
        {
            Arc::make_mut(row).status = status.clone();
            self.notify(Some(node));
        }
    }
}
