//! The volumes and paths of the fake executors.

use weft_model::NodeId;
use weft_model::state::testing::node_id;
use weft_model::workload::{
    EngineInfo, Found, Sighting, Task, TransferStatus, VolumeTransfer, WorkloadCommand,
};

use super::World;
use crate::plan::inventory::{AcceptError, Inventory};
use crate::plan::upkeep::{TransferError, TransferOrder, Upkeep};
use crate::plan::watched;
use crate::volumes::{self, Source, is_anonymous, is_unlisted};

impl World {
    /// Sets a volume or path of a node. By default, it has local data at each path.
    pub(in crate::tests) fn put(&mut self, node: u8, name: &str, found: Found) {
        let mut engine = EngineInfo::clone(&self.all().engines[&node_id(node)]);
        if found == Found::Missing {
            engine.volumes.remove(name);
        } else if !is_unlisted(name) {
            engine.volumes.insert(name.to_owned());
        }
        self.found.insert((node, name.to_owned()), found);
        self.set_engine(node, engine);
    }

    /// Docker creates missing volumes with the container.
    pub(super) fn create_volumes(&mut self, task: &Task) {
        let Some(node) = task
            .plan
            .node
            .filter(|it| self.all().engines.contains_key(it) && !self.down.contains_key(it))
        else {
            return;
        };
        self.create_anonymous(task, node.bytes()[1]);
        for place in volumes::places(
            &self.versions.of_task(task).unwrap().spec,
            task.plan.slot,
            None,
        ) {
            let name = volumes::name_on(&place.name, &self.state.view().nodes[&node]);
            let found = match place.source {
                _ if self.all().engines[&node].volumes.contains(&*name) => continue,
                Source::Path => continue,
                _ if place.device.is_some() => {
                    self.found[&(node.bytes()[1], place.device.unwrap())]
                }
                Source::Network => Found::Shared,
                Source::Volume => Found::Local(Some(self.all().revision)),
            };
            self.put(node.bytes()[1], &name, found);
        }
    }

    /// Lets each node answer the questions about its storage.
    pub(in crate::tests) fn examine(&mut self) {
        for (id, known) in self.all().engines.clone() {
            let node = id.bytes()[1];
            let find = |name: &String| match self.found.get(&(node, name.clone())) {
                None if is_anonymous(name) => Found::Missing,
                _ if !is_unlisted(name) && !known.volumes.contains(name) => Found::Missing,
                _ if known.remote_volumes.contains(name) => Found::Shared,
                found => found.copied().unwrap_or(Found::Local(Some(0))),
            };
            let asked = watched(self.all(), &self.state.view().nodes[&id]).into_iter();
            let storage = asked
                .map(|(name, asked)| {
                    (
                        name.clone(),
                        Sighting {
                            asked,
                            found: find(&name),
                            details: self.details(node, &name, find(&name)),
                        },
                    )
                })
                .collect();
            if storage != known.storage && known.is_up && !self.down.contains_key(&id) {
                self.set_engine(
                    node,
                    EngineInfo {
                        storage,
                        ..EngineInfo::clone(&known)
                    },
                );
            }
        }
    }

    pub(in crate::tests) fn inventory(&self) -> Inventory<'_> {
        Inventory::new(self.all(), &self.versions, &self.state.view().nodes)
    }

    pub(in crate::tests) fn begin(&mut self, order: &TransferOrder) -> Result<(), TransferError> {
        if let (_, Some(command)) = Upkeep::new(self.input()).begin(order)? {
            self.submit(command).unwrap();
        }
        Ok(())
    }

    pub(in crate::tests) fn report_transfer(
        &mut self,
        node: NodeId,
        transfer: &VolumeTransfer,
        result: Result<(), String>,
    ) {
        let status = TransferStatus {
            result: Some(result),
            ..TransferStatus::default()
        };
        self.submit(WorkloadCommand::ReportTransfer {
            node,
            id: transfer.id,
            phase: transfer.phase,
            status,
        })
        .unwrap();
    }

    pub(in crate::tests) fn accept(
        &mut self,
        name: &str,
        node: Option<u8>,
    ) -> Result<(), AcceptError> {
        let accepted = self.inventory().accept(name, node.map(node_id))?;
        self.submit(accepted.command).unwrap();
        Ok(())
    }
}
