//! Begins and cancels transfers of volumes.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::workload::{
    Found, TransferId, TransferKind, TransferPhase, VolumeTransfer, WorkloadCommand,
};
use weft_model::{NodeId, limits};

use super::{Recovery, TransferError, Upkeep};
use crate::plan::transfers::failed;
use crate::volumes::{self, Source};

/// What an operator asks for.
#[derive(Clone, Debug, Default)]
pub struct TransferOrder {
    /// The command.
    pub kind: TransferKind,
    /// Name of the volume.
    pub volume: String,
    /// Selects one of several volumes of that name.
    pub from: Option<NodeId>,
    /// The target. By default, an import goes to the volume's node.
    pub to: Option<NodeId>,
    /// Whether an export or import may stop tasks.
    pub may_stop: bool,
    /// See [`VolumeTransfer::directory`].
    pub directory: String,
}

impl Upkeep<'_> {
    /// Returns the ID of a transfer, and the command that begins it. A move that is under way needs none.
    pub fn begin(
        &mut self,
        order: &TransferOrder,
    ) -> Result<(TransferId, Option<WorkloadCommand>), TransferError> {
        let mut transfer = self.draft(order)?;
        let is_same = |it: &&VolumeTransfer| {
            it.kind == order.kind
                && it.source == transfer.source
                && it.volumes.contains_key(&order.volume)
                && order.to.is_some_and(|node| it.moves_to(node))
        };
        if let Some(open) = self.round.transfers.iter().find(is_same) {
            return Ok((open.id, None));
        }
        if transfer.source == transfer.target {
            transfer.phase = TransferPhase::Done;
        } else {
            self.check_idle(&transfer)?;
            self.round.check_move(&transfer)?;
            self.round.check_stoppable(&transfer)?;
        }
        Ok((transfer.id, Some(self.command(Vec::new(), vec![transfer]))))
    }

    /// Returns the command that ends an undecided transfer.
    pub fn cancel(&self, id: TransferId) -> Result<WorkloadCommand, TransferError> {
        match self.round.transfers.iter().find(|it| it.id == id) {
            Some(open) if !open.phase.is_decided() && !open.is_irrevocable() => {
                Ok(self.command(Vec::new(), vec![failed(open, &TransferError::Cancelled)]))
            }
            _ => Err(TransferError::Decided),
        }
    }

    /// Returns the slots that use a transfer's volumes, by their names.
    pub fn users(&self, transfer: &VolumeTransfer) -> BTreeMap<String, Recovery> {
        let input = self.round.input;
        let users = transfer.slots.iter().filter_map(|(service, key)| {
            let slot = self.slots.get(service)?.iter().find(|it| it.key == *key)?;
            let name = &input.workloads.current(*service)?.service.name;
            let recovery = Recovery::of(slot, input.now_ms, transfer.revision);
            Some((format!("{name}.{key}"), recovery))
        });
        users.collect()
    }

    /// Finds the nodes, volumes and slots of an order.
    pub(super) fn draft(&self, order: &TransferOrder) -> Result<VolumeTransfer, TransferError> {
        let name = &order.volume;
        if volumes::is_path(name) {
            return Err(TransferError::Path(name.clone()));
        } else if !volumes::is_name(name) {
            return Err(TransferError::Name(name.clone()));
        }
        let mut transfer = VolumeTransfer {
            id: self.round.input.seed,
            kind: order.kind,
            volumes: [(name.clone(), Found::Local(None))].into(),
            target: order.to,
            directory: order.directory.clone(),
            may_stop: order.may_stop || order.kind == TransferKind::Move,
            started_ms: self.round.input.now_ms,
            ..VolumeTransfer::default()
        };
        let recorded = self.recorded_nodes(&transfer);
        transfer.source = self.source(order, &recorded)?;
        if transfer
            .nodes()
            .any(|node| self.round.is_shared(name, node))
        {
            return Err(TransferError::Shared(name.clone()));
        }
        if order.kind == TransferKind::Import {
            // A fresh host may have taken the name of a lost one.
            let former = transfer
                .source
                .and_then(|node| Some(self.round.hosts.named(recorded.get(&node)?)?.node.id));
            let usual = former
                .or(transfer.source)
                .filter(|node| self.round.hosts.by_id.contains_key(node));
            let target = order
                .to
                .or(usual)
                .ok_or_else(|| TransferError::NoTarget(name.clone()))?;
            transfer.target = Some(target);
            transfer.source.take_if(|source| *source == target);
        } else {
            let source = transfer
                .source
                .ok_or_else(|| TransferError::Unknown(name.clone()))?;
            if !self.round.hosts.is_up(source) {
                let name = recorded.get(&source).cloned();
                return Err(TransferError::Down(
                    name.unwrap_or_else(|| self.round.hosts.name_of(source)),
                ));
            }
            self.add_volumes(&mut transfer, source)?;
        }
        if let Some(target) = transfer.target
            && !self.round.hosts.is_up(target)
        {
            return Err(TransferError::Down(self.round.hosts.name_of(target)));
        }
        let members = transfer.nodes().flat_map(|node| self.round.members(node));
        transfer.slots = members
            .filter(|it| it.uses(&transfer))
            .map(|it| (it.workload.id, it.slot))
            .collect();
        Ok(transfer)
    }

    /// Returns the nodes on which a volume was last used, with their names. Existing services take precedence.
    fn recorded_nodes(&self, transfer: &VolumeTransfer) -> BTreeMap<NodeId, String> {
        let mut uses = Vec::from_iter(self.round.records_of(transfer));
        if uses.iter().any(|(_, used)| used.data.owner.is_some()) {
            uses.retain(|(_, used)| used.data.owner.is_some());
        }
        // Replicas elsewhere may have copies of their own.
        if uses.iter().any(|(key, _)| key.slot.is_none()) {
            uses.retain(|(key, _)| key.slot.is_none());
        }
        uses.iter()
            .map(|(_, used)| (used.node, used.node_name.clone()))
            .collect()
    }

    fn source(
        &self,
        order: &TransferOrder,
        recorded: &BTreeMap<NodeId, String>,
    ) -> Result<Option<NodeId>, TransferError> {
        if order.from.is_some() {
            return Ok(order.from);
        }
        let mut nodes = BTreeSet::from_iter(recorded.keys().copied());
        // An import leaves the volumes of other nodes alone, unless a service would return to one.
        if order.kind == TransferKind::Import
            && order
                .to
                .is_some_and(|node| nodes.is_empty() || nodes.contains(&node))
        {
            return Ok(None);
        }
        if nodes.is_empty() {
            nodes = self.round.holders(&order.volume);
        }
        // `--from` cannot name a removed node.
        let is_removed = |node: &NodeId| !self.round.hosts.by_id.contains_key(node);
        if order.kind == TransferKind::Import && nodes.iter().any(is_removed) {
            nodes.retain(is_removed);
        }
        if nodes.len() > 1 {
            let names = Vec::from_iter(nodes.iter().map(|node| self.round.hosts.name_of(*node)));
            return Err(TransferError::Ambiguous {
                volume: order.volume.clone(),
                nodes: names.join(", "),
            });
        }
        Ok(nodes.first().copied())
    }

    /// Adds the other volumes of a move's slots, then those of their further users, and the identities of all.
    fn add_volumes(
        &self,
        transfer: &mut VolumeTransfer,
        source: NodeId,
    ) -> Result<(), TransferError> {
        let mut known = 0;
        while transfer.kind == TransferKind::Move && known < transfer.volumes.len() {
            known = transfer.volumes.len();
            for member in self.round.followers(transfer) {
                for (name, place) in self.round.local_places(&member, source) {
                    if place.source == Source::Volume {
                        transfer.volumes.insert(name.clone(), Found::Local(None));
                    }
                }
            }
        }
        if known > limits::TRANSFER_VOLUMES {
            return Err(TransferError::TooMany(known));
        }
        for (name, identity) in &mut transfer.volumes {
            *identity = self.round.identity(name, source, transfer.kind)?;
        }
        Ok(())
    }

    fn check_idle(&self, transfer: &VolumeTransfer) -> Result<(), TransferError> {
        for node in transfer.nodes() {
            let open = Vec::from_iter(self.round.transfers.iter().filter(|it| it.occupies(node)));
            // The imports that replace a lost node stay open until it returns or is removed.
            if open.len() >= limits::NODE_TRANSFERS && self.round.hosts.is_up(node) {
                return Err(TransferError::Crowded(self.round.hosts.name_of(node)));
            }
            for other in open {
                if let Some(volume) = other
                    .volumes
                    .keys()
                    .find(|name| transfer.volumes.contains_key(*name))
                {
                    return Err(TransferError::Busy {
                        kind: other.kind,
                        volume: volume.clone(),
                    });
                }
            }
        }
        Ok(())
    }
}
