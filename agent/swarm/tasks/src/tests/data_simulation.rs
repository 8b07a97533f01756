//! Random faults and operations on services with every kind of storage. Each copy has a generation, which its writer
//! raises. No task may start on an older generation, or beside another writer.

mod losses;
mod moves;

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde_json::json;
use weft_model::codec::{decode, encode};
use weft_model::command::Command;
use weft_model::state::State;
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Availability, NodeStatus, ServiceId, TaskId};

use super::disk::is_on_share;
use super::machine::{Machine, Phase};
use super::world::*;

const SEEDS: u64 = 30;
const STEPS: usize = 400;
/// Numbers of the hosts with Docker. Host 1 is the manager.
const HOSTS: [u8; 3] = [2, 3, 4];
const DIRECTORY: &str = "/srv/db";
const SHARED_DIRECTORY: &str = "/mnt/nas/db";

/// A service's number, storage and most replicas.
type Service = (u8, &'static str, u64);
/// Only service 3 starts first.
const SERVICES: [Service; 7] = [
    (1, "data", 1),
    (2, "part-{{.Task.Slot}}", 3),
    (3, "log", 1),
    (4, DIRECTORY, 1),
    (5, SHARED_DIRECTORY, 1),
    (6, "nas", 1),
    (7, "nas-driver", 1),
];

/// What keeps the data safe. Without any one part, the checks must fail.
#[derive(Clone, Copy, PartialEq)]
enum Protection {
    Full,
    /// All services have `weft.reschedule=always`.
    NoHomes,
    NoLookForWriters,
}

struct Simulation {
    world: World,
    random: Rng,
    protection: Protection,
    machines: BTreeMap<u8, Machine>,
    /// The newest generation of each volume.
    newest: BTreeMap<String, u64>,
    services: &'static [Service],
    /// Names on which a task has started since the last removal, restore or decision.
    used: BTreeSet<String>,
    /// Names for which the operator has chosen a copy that no task has used yet.
    chosen: BTreeSet<String>,
    /// `weft.home` in the operator's stack file, by service.
    homes: BTreeMap<u8, String>,
    backup: State,
    /// The plan of a former leader.
    delayed: Vec<WorkloadCommand>,
    /// The last number of a node or service.
    number: u8,
}

impl Simulation {
    fn new(seed: u64, protection: Protection, services: &'static [Service]) -> Self {
        let mut world = World::new(4);
        world.set_engine(1, EngineInfo::default());
        let machines = HOSTS.map(|host| {
            let mut machine = Machine::default();
            machine.node = Some(node_id(host));
            machine.is_careless = protection == Protection::NoLookForWriters;
            (host, machine)
        });
        Self {
            backup: world.state.clone(),
            world,
            random: Rng::with_seed(seed),
            protection,
            machines: machines.into(),
            newest: BTreeMap::new(),
            services,
            used: BTreeSet::new(),
            chosen: BTreeSet::new(),
            homes: BTreeMap::new(),
            delayed: Vec::new(),
            number: 10,
        }
    }

    fn service(&self, number: u8) -> Option<ServiceId> {
        let mut all = self.world.all().all_current().map(|it| &it.service);
        all.find(|it| it.name == format!("s{number}"))
            .map(|it| it.id)
    }

    fn deploy(&mut self, number: u8, image: &str, replicas: u64) {
        let (_, volume, _) = SERVICES[usize::from(number) - 1];
        let order = if number == 3 {
            "start-first"
        } else {
            "stop-first"
        };
        let mut fields = vec![
            mount(volume),
            (
                "UpdateConfig",
                json!({"Order": order, "FailureAction": "continue"}),
            ),
        ];
        fields.extend(
            self.homes
                .get(&number)
                .map(|home| ("Labels/weft.home", json!(home))),
        );
        let moves = self.protection == Protection::NoHomes;
        fields.extend(moves.then(|| ("Labels/weft.reschedule", json!("always"))));
        let mut definition = definition(number, &spec(image, replicas, &fields));
        definition.service.id = self.service(number).unwrap_or_else(|| {
            self.number += 1;
            service_id(self.number)
        });
        self.world.define(definition);
    }

    fn disturb(&mut self) {
        let host = self.random.choice(HOSTS).unwrap();
        let (service, _, most) = *self.random.choice(self.services).unwrap();
        let machine = self.machines.get_mut(&host).unwrap();
        let node = machine.node.map(|node| node.bytes()[1]);
        match (self.random.u8(..72), node) {
            (0..=7, _) => {
                let (image, replicas) =
                    (self.random.choice(["a", "b"]), self.random.u64(..=2 * most));
                self.deploy(service, image.unwrap(), replicas.min(most));
            }
            (8 | 9, _) => self.remove(service),
            (10 | 11, _) => machine.power_off(),
            (12, _) => machine.is_cut_off = true,
            (13, Some(node)) => self.world.set_availability(node, Availability::Drain),
            (14, Some(_)) if self.is_recorded(host) => self.leave(host),
            (15..=24, _) => self.repair(host),
            (25, _) => {
                self.delayed = self.world.plan().commands;
                self.world.state = decode(&encode(&self.world.state).unwrap()).unwrap();
            }
            (26 | 27, _) => self
                .delayed
                .drain(..)
                .for_each(|it| drop(self.world.submit(it))),
            (28, _) => self.backup = self.world.state.clone(),
            (29, _) if self.backup_knows_directory() => self.restore(),
            (30..=35, _) if [1, 3, 4].contains(&service) => self.move_data(service, host),
            (36 | 37, _) => self.prune(host),
            (38, _) => self.reinstall(host),
            (39 | 40, _) => self.create_namesakes(host),
            (41, _) => self.boot_without_share(host),
            (42 | 43, _) => self.restore_data(host),
            _ => self.world.tick(self.random.u64(..6000)),
        }
    }

    /// Removing a service gives up its lost data.
    fn remove(&mut self, service: u8) {
        let Some(id) = self.service(service) else {
            return;
        };
        self.world.submit(WorkloadCommand::Remove(id)).unwrap();
        let (_, template, most) = SERVICES[usize::from(service) - 1];
        for slot in 1..=most {
            let name = template.replace("{{.Task.Slot}}", &slot.to_string());
            self.used.remove(&name);
            if self.is_lost(&name) {
                self.give_up(&name);
            }
        }
    }

    /// Whether the cluster knows where a host's newest data is. After a restore it may not, and then cannot miss a host
    /// that the operator removes.
    fn is_recorded(&self, host: u8) -> bool {
        let mut copies = self.machines[&host]
            .disk
            .copies
            .iter()
            .filter(|(name, _)| !is_on_share(name));
        let is_known = |name: &String| {
            let records = self
                .world
                .all()
                .volumes
                .iter()
                .filter(|(key, _)| key.volume == *name);
            let mut uses = records.filter_map(|(_, record)| record.current());
            uses.any(|it| !it.is_doubtful && it.node_name == format!("h{host}"))
        };
        copies.all(|(name, generation)| self.newest.get(name) != Some(generation) || is_known(name))
    }

    fn leave(&mut self, host: u8) {
        let name = format!("h{host}");
        let mut nodes = self.world.state.view().nodes.values();
        if let Some(id) = nodes.find(|node| node.name == name).map(|node| node.id) {
            self.world.done(Command::RemoveNode { id });
            self.world.down.remove(&id);
        }
        let machine = self.machines.get_mut(&host).unwrap();
        machine.leave();
        // The operator stops the writers of the share before removing a node.
        machine.containers.retain(|_, it| !is_on_share(&it.volume));
    }

    fn repair(&mut self, host: u8) {
        let machine = self.machines.get_mut(&host).unwrap();
        (machine.is_off, machine.is_cut_off) = (false, false);
        machine.disk.is_unmounted = false;
        if let Some(node) = machine.node {
            return self
                .world
                .set_availability(node.bytes()[1], Availability::Active);
        }
        self.number += 1;
        self.world.join(self.number, &format!("h{host}"));
        machine.node = Some(node_id(self.number));
        machine.report(&mut self.world, node_id(self.number));
    }

    /// Hosts that the backup does not know as they are now join again.
    fn restore(&mut self) {
        self.delayed.clear();
        self.world.restore(&self.backup);
        self.used.clear();
        self.machines
            .values_mut()
            .for_each(|it| it.disk.is_unmounted = false);
        for host in HOSTS {
            let nodes = &self.world.state.view().nodes;
            if self.machines[&host]
                .node
                .is_none_or(|node| !nodes.contains_key(&node))
            {
                self.leave(host);
                self.repair(host);
            }
        }
    }

    /// Copies the volume of a service without tasks to a host, and makes that its home.
    fn move_data(&mut self, service: u8, host: u8) {
        let (name, volume) = (format!("s{service}"), SERVICES[usize::from(service) - 1].1);
        let is_idle = |machine: &Machine| {
            let mut own = machine.containers.values().filter(|it| it.service == name);
            !machine.is_cut_off && own.all(|it| it.phase == Phase::Exited)
        };
        let has_tasks = !self
            .world
            .tasks(|task| self.world.all().name_of(task).starts_with(&name))
            .is_empty();
        if self.service(service).is_some() || has_tasks || !self.machines.values().all(is_idle) {
            return;
        }
        let generation = *self.newest.entry(volume.to_owned()).or_default();
        self.machines
            .get_mut(&host)
            .unwrap()
            .disk
            .copies
            .insert(volume.to_owned(), generation);
        self.homes.insert(service, format!("h{host}"));
        self.chosen.insert(volume.to_owned());
        self.deploy(service, "a", 1);
    }

    fn step(&mut self) {
        for machine in self.machines.values() {
            let is_down = machine.is_off || machine.is_cut_off;
            let node = machine
                .node
                .filter(|node| self.world.state.view().is_down(*node) != is_down);
            if let Some(node) = node {
                let status = if is_down {
                    NodeStatus::Down
                } else {
                    NodeStatus::Ready
                };
                self.world.set_status(node.bytes()[1], status);
            }
        }
        self.world.lead();
        for host in HOSTS {
            let machine = self.machines.get_mut(&host).unwrap();
            for id in machine.step(&mut self.world, &mut self.random) {
                self.check_start(host, id);
            }
            self.write(host);
        }
    }

    fn check_start(&mut self, host: u8, id: TaskId) {
        let machine = &self.machines[&host];
        let started = &machine.containers[&id];
        let volume = &started.volume;
        assert!(
            machine.disk.find(volume) == Found::Shared
                || machine.disk.copies[volume] >= self.newest.get(volume).copied().unwrap_or(0),
            "a task starts on an older generation of {volume} on h{host}"
        );
        let all = self.machines.values().flat_map(|it| it.containers.values());
        let writers = all.filter(|it| it.phase == Phase::Running && it.volume == *volume);
        assert!(
            started.service == "s3" || writers.count() == 1,
            "{volume} has two writers"
        );
        if self
            .world
            .all()
            .tasks
            .get(&id)
            .is_some_and(|it| it.is_wanted())
            && !machine.is_cut_off
        {
            self.used.insert(volume.clone());
            self.chosen.remove(volume);
        }
    }

    fn write(&mut self, host: u8) {
        let machine = self.machines.get_mut(&host).unwrap();
        for container in machine
            .containers
            .values()
            .filter(|it| it.phase == Phase::Running)
        {
            let newest = self.newest.entry(container.volume.clone()).or_default();
            *newest += 1;
            if !is_on_share(&container.volume) {
                machine
                    .disk
                    .copies
                    .insert(container.volume.clone(), *newest);
            }
        }
    }

    fn deploy_all(&mut self) {
        for (number, _, most) in self.services.iter().copied() {
            self.deploy(number, "z", most);
        }
        for _ in 0..120 {
            self.world.tick(1000);
            self.step();
        }
    }

    /// Repairs all hosts, and answers the tasks that wait for a decision. Then all must run.
    fn finish(&mut self) {
        HOSTS.into_iter().for_each(|host| self.repair(host));
        self.homes.clear();
        self.deploy_all();
        for name in [
            "data",
            "part-1",
            "part-2",
            "part-3",
            "log",
            DIRECTORY,
            SHARED_DIRECTORY,
        ] {
            let generation = |host: &u8| self.machines[host].disk.copies.get(name);
            self.accept(HOSTS.into_iter().max_by_key(generation).unwrap(), name);
        }
        self.deploy_all();
        let problems = crate::summary::all(self.world.all(), &self.world.versions);
        let problems: Vec<_> = problems
            .values()
            .flat_map(|it| it.problems(self.world.now_ms))
            .collect();
        assert_eq!(
            self.world.serving().matches('z').count() as u64,
            self.services.iter().map(|(.., most)| most).sum::<u64>(),
            "{problems:#?}"
        );
        assert_eq!(self.world.plan().commands, []);
    }
}

/// Returns the first seed with a failure, and its message.
fn first_failure(protection: Protection, services: &'static [Service]) -> Option<(u64, String)> {
    (0..SEEDS).find_map(|seed| {
        let outcome = std::panic::catch_unwind(|| {
            let mut simulation = Simulation::new(seed, protection, services);
            for _ in 0..STEPS {
                simulation.disturb();
                simulation.step();
            }
            if protection == Protection::Full {
                simulation.finish();
            }
        });
        let message = outcome.err()?.downcast::<String>();
        Some((seed, *message.unwrap_or_default()))
    })
}

#[test]
fn data_is_never_lost_forked_or_shared() {
    for services in [&SERVICES[..3], &SERVICES[3..]] {
        assert_eq!(first_failure(Protection::Full, services), None);
    }
}

#[test]
fn checks_fail_without_protection() {
    for (protection, wanted) in [
        (Protection::NoHomes, "older generation"),
        (Protection::NoLookForWriters, "two writers"),
    ] {
        let (_, message) = first_failure(protection, &SERVICES[..3]).unwrap();
        assert!(message.contains(wanted), "{message}");
    }
}
