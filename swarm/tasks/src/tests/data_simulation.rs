//! Random faults and operations on services with volumes. Each copy of a volume has a generation, which its writer
//! raises. No task may start on an older generation, or beside another writer.

use std::collections::BTreeMap;

use fastrand::Rng;
use serde_json::json;
use weft_model::codec::{decode, encode};
use weft_model::command::Command;
use weft_model::state::State;
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Availability, NodeStatus, ServiceId, TaskId};

use super::machine::{Machine, Phase};
use super::world::*;

const SEEDS: u64 = 30;
const STEPS: usize = 400;
/// Numbers of the hosts with Docker. Host 1 is the manager.
const HOSTS: [u8; 3] = [2, 3, 4];
/// Each service's volume and most replicas. Only service 3 starts first.
const SERVICES: [(u8, &str, u64); 3] =
    [(1, "data", 1), (2, "part-{{.Task.Slot}}", 3), (3, "log", 1)];

/// What keeps the data safe. Without either part, the checks must fail.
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
    /// `weft.home` in the operator's stack file, by service.
    homes: BTreeMap<u8, String>,
    backup: State,
    /// The plan of a former leader.
    delayed: Vec<WorkloadCommand>,
    /// The last number of a node or service.
    number: u8,
}

impl Simulation {
    fn new(seed: u64, protection: Protection) -> Self {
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
        let (service, _, most) = self.random.choice(SERVICES).unwrap();
        let machine = self.machines.get_mut(&host).unwrap();
        let node = machine.node.map(|node| node.bytes()[1]);
        match (self.random.u8(..64), node) {
            (0..=7, _) => {
                let (image, replicas) =
                    (self.random.choice(["a", "b"]), self.random.u64(..=2 * most));
                self.deploy(service, image.unwrap(), replicas.min(most));
            }
            (8 | 9, _) => {
                let removal = self.service(service).map(WorkloadCommand::Remove);
                removal
                    .into_iter()
                    .for_each(|it| drop(self.world.submit(it)));
            }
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
            (29, _) => self.restore(),
            (30..=35, _) if service != 2 => self.move_data(service, host),
            _ => self.world.tick(self.random.u64(..6000)),
        }
    }

    /// Whether the cluster knows where a host's newest data is. After a restore it may not, and then cannot miss a host
    /// that the operator removes.
    fn is_recorded(&self, host: u8) -> bool {
        let mut copies = self.machines[&host].volumes.iter();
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
        self.machines.get_mut(&host).unwrap().leave();
    }

    fn repair(&mut self, host: u8) {
        let machine = self.machines.get_mut(&host).unwrap();
        (machine.is_off, machine.is_cut_off) = (false, false);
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
            .volumes
            .insert(volume.to_owned(), generation);
        self.homes.insert(service, format!("h{host}"));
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

    fn check_start(&self, host: u8, id: TaskId) {
        let machine = &self.machines[&host];
        let started = &machine.containers[&id];
        let volume = &started.volume;
        assert!(
            machine.volumes[volume] >= self.newest.get(volume).copied().unwrap_or(0),
            "a task starts on an older generation of {volume} on h{host}"
        );
        let all = self.machines.values().flat_map(|it| it.containers.values());
        let writers = all.filter(|it| it.phase == Phase::Running && it.volume == *volume);
        assert!(
            started.service == "s3" || writers.count() == 1,
            "{volume} has two writers"
        );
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
            machine.volumes.insert(container.volume.clone(), *newest);
        }
    }

    fn deploy_all(&mut self) {
        for (number, _, most) in SERVICES {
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
        let host_of = |volume: &str| {
            let generation = |host: &u8| self.machines[host].volumes.get(volume);
            format!("h{}", HOSTS.into_iter().max_by_key(generation).unwrap())
        };
        let parts = ["part-1", "part-2", "part-3"].map(host_of).join(",");
        self.homes = [(1, host_of("data")), (2, parts), (3, host_of("log"))].into();
        self.deploy_all();
        let problems = crate::summary::all(self.world.all(), &self.world.versions);
        let problems: Vec<_> = problems
            .values()
            .flat_map(|it| it.problems(self.world.now_ms))
            .collect();
        assert_eq!(
            self.world.serving().matches('z').count(),
            5,
            "{problems:#?}"
        );
        assert_eq!(self.world.plan().commands, []);
    }
}

/// Returns the first seed with a failure, and its message.
fn first_failure(protection: Protection) -> Option<(u64, String)> {
    (0..SEEDS).find_map(|seed| {
        let outcome = std::panic::catch_unwind(|| {
            let mut simulation = Simulation::new(seed, protection);
            for _ in 0..STEPS {
                simulation.disturb();
                simulation.step();
            }
            simulation.finish();
        });
        let message = outcome.err()?.downcast::<String>();
        Some((seed, *message.unwrap_or_default()))
    })
}

#[test]
fn data_is_never_lost_forked_or_shared() {
    assert_eq!(first_failure(Protection::Full), None);
}

#[test]
fn checks_fail_without_protection() {
    for (protection, wanted) in [
        (Protection::NoHomes, "older generation"),
        (Protection::NoLookForWriters, "two writers"),
    ] {
        let (_, message) = first_failure(protection).unwrap();
        assert!(message.contains(wanted), "{message}");
    }
}
