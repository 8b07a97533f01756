//! Moves of volumes among the other faults and operations. A host acts on its last assignment, which may be old.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::workload::{TransferId, TransferPhase, VolumeTransfer};

use super::{HOSTS, Protection, SEEDS, SERVICES, STEPS, Simulation};
use crate::plan::upkeep::{TransferOrder, Upkeep};
use crate::tests::machine::Phase;

struct Mover {
    simulation: Simulation,
    /// Without the last pass, the checks must fail.
    copies_again: bool,
    /// The generation of each staged copy.
    staged: BTreeMap<TransferId, u64>,
    sealed: BTreeSet<TransferId>,
    installed: BTreeSet<TransferId>,
    /// The transfers that have reached each phase.
    reached: BTreeSet<(TransferPhase, TransferId)>,
}

impl Mover {
    fn run(seed: u64, copies_again: bool) -> Self {
        let mut mover = Self {
            simulation: Simulation::new(seed, Protection::Full, &SERVICES[..3]),
            copies_again,
            staged: BTreeMap::new(),
            sealed: BTreeSet::new(),
            installed: BTreeSet::new(),
            reached: BTreeSet::new(),
        };
        for _ in 0..STEPS {
            mover.simulation.disturb();
            mover.command();
            (0..2).for_each(|_| mover.step());
        }
        HOSTS
            .into_iter()
            .for_each(|host| mover.simulation.repair(host));
        (0..150).for_each(|_| mover.step());
        let transfers = &mover.simulation.world.all().transfers;
        assert!(
            transfers.values().all(|it| it.phase.has_ended()),
            "{transfers:#?}"
        );
        mover.simulation.finish();
        mover
    }

    /// Many of these are refused.
    fn command(&mut self) {
        let Simulation {
            world,
            random,
            machines,
            used,
            ..
        } = &mut self.simulation;
        let to = machines[&random.choice(HOSTS).unwrap()].node;
        if to.is_some()
            && random.u8(..4) == 0
            && let Some(volume) = random.choice(used.iter()).cloned()
        {
            let _ = world.begin(&TransferOrder {
                volume,
                to,
                ..TransferOrder::default()
            });
        } else if random.u8(..30) == 0
            && let Some(id) = world.all().transfers.keys().next_back()
            && let Ok(command) = Upkeep::new(world.input()).cancel(*id)
        {
            world.submit(command).unwrap();
        }
    }

    fn step(&mut self) {
        self.simulation.step();
        self.reached.extend(
            self.simulation
                .world
                .all()
                .transfers
                .values()
                .map(|it| (it.phase, it.id)),
        );
        for host in HOSTS {
            let machine = &self.simulation.machines[&host];
            let (node, is_connected) = (machine.node, !machine.is_cut_off);
            for transfer in machine.transfers.clone() {
                if transfer.actor() == node
                    && transfer.status.result.is_none()
                    && let Some(result) = self.work(host, &transfer)
                    && is_connected
                    && self.simulation.random.bool()
                {
                    self.simulation
                        .world
                        .report_transfer(node.unwrap(), &transfer, result);
                }
            }
        }
    }

    /// Does one step of a phase. Returns the phase's result after the last.
    fn work(&mut self, host: u8, transfer: &VolumeTransfer) -> Option<Result<(), String>> {
        let (id, name) = (transfer.id, transfer.volumes.keys().next()?);
        if !transfer.phase.is_decided() && !self.sealed.contains(&id) {
            return self.copy(host, transfer);
        }
        let machine = self.simulation.machines.get_mut(&host)?;
        if machine
            .containers
            .values()
            .any(|it| it.volume == *name && it.phase == Phase::Running)
        {
            return Some(Err("it is in use".to_owned()));
        }
        let is_unused = transfer.phase == TransferPhase::Retiring
            || (transfer.phase == TransferPhase::Undoing && self.installed.contains(&id));
        if is_unused {
            machine
                .containers
                .retain(|_, it| it.volume != *name || it.phase == Phase::Exited);
            machine.disk.delete(name);
        } else if transfer.phase == TransferPhase::Finishing && self.installed.insert(id) {
            machine.disk.copies.insert(name.clone(), self.staged[&id]);
            machine
                .disk
                .markers
                .insert(name.clone(), transfer.new_identity(name));
        }
        Some(Ok(()))
    }

    fn copy(&mut self, host: u8, transfer: &VolumeTransfer) -> Option<Result<(), String>> {
        let Simulation {
            machines,
            world,
            random,
            ..
        } = &mut self.simulation;
        let (name, identity) = transfer.volumes.first_key_value()?;
        let source = machines.values().find(|it| {
            it.node == transfer.source && !it.is_cut_off && !machines[&host].is_cut_off
        })?;
        source
            .transfers
            .iter()
            .find(|it| it.id == transfer.id && it.phase == transfer.phase)?;
        // A real source refuses any container. This one relies on the planner for those that it knows.
        let has_stray = source.containers.iter().any(|(id, it)| {
            it.volume == *name && it.phase == Phase::Running && !world.all().tasks.contains_key(id)
        });
        if has_stray || !source.disk.find(name).is(*identity) || random.u8(..30) == 0 {
            return Some(Err("it cannot be copied".to_owned()));
        }
        if transfer.phase == TransferPhase::Preparing || self.copies_again {
            self.staged.insert(transfer.id, source.disk.copies[name]);
        }
        if transfer.phase == TransferPhase::Preparing {
            return Some(Ok(()));
        }
        self.sealed.insert(transfer.id);
        None
    }
}

#[test]
fn moves_lose_no_write() {
    let mut counts: BTreeMap<TransferPhase, u64> = BTreeMap::new();
    for seed in 0..SEEDS {
        println!("seed {seed}");
        for (phase, _) in Mover::run(seed, true).reached {
            *counts.entry(phase).or_default() += 1;
        }
    }
    println!("{counts:?}");
    assert!(counts.len() == 8 && counts.values().all(|count| *count >= 10));
}

#[test]
#[should_panic = "older generation"]
fn checks_fail_without_the_last_pass() {
    (0..SEEDS).for_each(|seed| drop(Mover::run(seed, false)));
}
