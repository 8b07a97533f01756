//! Hosts that follow the contract of [`Step`], with one fault at a chosen step.

use std::cell::RefCell;
use std::rc::Rc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};
use tokio::sync::Notify;
use weft_api::types::Finding;
use weft_api::types::{Node, Role, Token};

use crate::doctor::{HostReport, Survey};
use crate::fleet::plan::tests::{member, report};
use crate::fleet::problems::problem;
use crate::fleet::step::{Answer, Step};
use crate::fleet::transport::{Connection, Transport};

/// Digest of the package's program.
pub(super) const PACKAGE: &str = "new";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The step fails halfway.
    Fails,
    /// The connection ends before or after the step; the host stays reachable.
    LostBefore,
    LostAfter,
    /// The host becomes unreachable after the step.
    Gone,
    /// The operator presses Ctrl-C during the step.
    Interrupted,
}

/// What a host has on its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Disk {
    pub(super) program: Option<&'static str>,
    pub(super) role: Option<Role>,
    pub(super) is_limited: bool,
}

#[derive(Debug, Default)]
pub(super) struct World {
    /// Disks of h0, h1, ...
    pub(super) disks: Vec<Disk>,
    /// Hosts that the cluster has admitted, although their join has failed.
    pub(super) ghosts: Vec<usize>,
    pub(super) gone: Option<usize>,
    /// Number of steps before the fault; `None` once it has occurred.
    pub(super) fault: Option<(usize, Fault)>,
    pub(super) connections: usize,
    pub(super) interruption: Rc<Notify>,
}

#[derive(Clone, Default)]
pub(super) struct Fake(pub(super) Rc<RefCell<World>>);

struct Session {
    world: Fake,
    index: usize,
    /// The disk before `Install`.
    saved: Option<Disk>,
    is_kept: bool,
    has_created: bool,
}

impl Transport for Fake {
    fn targets<'a>(&'a self, _: &'a str) -> LocalBoxFuture<'a, Vec<std::net::IpAddr>> {
        async { Vec::new() }.boxed_local()
    }

    fn connect<'a>(
        &'a self,
        destination: &'a str,
    ) -> LocalBoxFuture<'a, Result<Box<dyn Connection>, Finding>> {
        let index = destination[1..].parse().unwrap();
        let mut world = self.0.borrow_mut();
        world.connections += 1;
        let session = (world.gone != Some(index)).then(|| -> Box<dyn Connection> {
            Box::new(Session {
                world: self.clone(),
                index,
                saved: None,
                is_kept: false,
                has_created: false,
            })
        });
        async move { session.ok_or_else(|| problem("ssh", "no route", "none")) }.boxed_local()
    }
}

impl Connection for Session {
    fn perform<'a>(&'a mut self, step: &'a Step) -> LocalBoxFuture<'a, Result<Answer, String>> {
        let world = self.world.clone();
        let mut world = world.0.borrow_mut();
        let fault = world
            .fault
            .take_if(|(left, _)| *left == 0)
            .map(|(_, fault)| fault);
        world.fault = world.fault.map(|(left, fault)| (left - 1, fault));
        let answer = match (fault, step) {
            (Some(Fault::LostBefore), _) => Err(String::new()),
            (Some(Fault::Fails), Step::Install { .. }) => {
                self.step(&mut world, step).and(Err("no".to_owned()))
            }
            (Some(Fault::Fails), Step::Join(_)) => {
                world.ghosts.push(self.index);
                Err("no".to_owned())
            }
            (Some(Fault::Fails), _) => Err("no".to_owned()),
            _ => self.step(&mut world, step),
        };
        match fault {
            Some(Fault::Gone) => world.gone = Some(self.index),
            Some(Fault::Interrupted) => world.interruption.notify_one(),
            _ => {}
        }
        let is_lost = matches!(
            fault,
            Some(Fault::LostBefore | Fault::LostAfter | Fault::Gone)
        );
        let answered = async move {
            tokio::task::yield_now().await;
            if is_lost {
                Err("reset".to_owned())
            } else {
                Ok(answer)
            }
        };
        answered.boxed_local()
    }

    fn close(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        async move { drop(self) }.boxed_local()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(saved) = self.saved.take().filter(|_| !self.is_kept) {
            self.world.0.borrow_mut().disks[self.index] = saved;
        }
    }
}

impl Session {
    fn step(&mut self, world: &mut World, step: &Step) -> Answer {
        let is_alone = world.nodes().len() == 1;
        let disk = &mut world.disks[self.index];
        match step {
            Step::Examine => return Ok(json!(world.report(self.index))),
            Step::Survey { .. } => return Ok(json!(Survey::default())),
            Step::Install {
                replaces, protocol, ..
            } => {
                if replaces.as_deref() != disk.program {
                    return Err("changed".to_owned());
                }
                self.saved = Some(disk.clone());
                (disk.program, disk.is_limited) = (Some(PACKAGE), protocol.is_some());
                return Ok(json!([]));
            }
            Step::Token(role) => {
                let (token, managers) = (role.to_string(), Vec::new());
                return Ok(json!(Token {
                    dns_name: None,
                    is_behind_nat: false,
                    role: *role,
                    token,
                    managers
                }));
            }
            Step::Migrate
            | Step::Probe { .. }
            | Step::SurveyAddress(_)
            | Step::CreateFloatingIp(_)
            | Step::SurveyTasks
            | Step::PreviewMigration(_) => {
                return Err("no Swarm".to_owned());
            }
            Step::PreviewUpgrade => {
                return Ok(json!(crate::fleet::rule_changes::RuleChanges::default()));
            }
            Step::Activate => return Ok(json!(std::mem::take(&mut disk.is_limited))),
            Step::Init(_) | Step::Join(_) if self.saved.is_none() || disk.role.is_some() => {
                return Err("not installed, or a member".to_owned());
            }
            Step::Init(_) => {
                (disk.role, self.is_kept, self.has_created) = (Some(Role::Manager), true, true)
            }
            Step::Join(request) => {
                (disk.role, self.is_kept) =
                    (serde_json::from_value(json!(request.token)).ok(), true)
            }
            Step::Promote(node) => {
                world.disks[node[1..].parse::<usize>().unwrap()].role = Some(Role::Manager)
            }
            Step::RemoveNode(node) => {
                let index: usize = node[1..].parse().unwrap();
                assert_eq!(world.disks[index].role, None, "a member is removed");
                world.ghosts.retain(|ghost| *ghost != index);
            }
            Step::Keep if self.saved.is_none() => return Err("lost".to_owned()),
            Step::Keep => self.is_kept = true,
            Step::Revert { .. } => {
                let has_entered = self
                    .saved
                    .as_ref()
                    .is_some_and(|saved| saved.role.is_none())
                    && disk.role.is_some();
                if has_entered && !(self.has_created && is_alone) {
                    return Err("a member".to_owned());
                }
                *disk = self.saved.take().unwrap_or_else(|| disk.clone());
            }
        }
        Ok(Value::Null)
    }
}

impl World {
    fn nodes(&self) -> Vec<Node> {
        let nodes = self.disks.iter().enumerate().filter_map(|(index, disk)| {
            let ghost = self.ghosts.contains(&index).then_some(Role::Worker);
            let id = format!("n{index}");
            Some(Node {
                role: disk.role.or(ghost)?,
                addr: ([10, 0, 0, index as u8 + 1], 2377).into(),
                data_path_addr: [10, 0, 0, index as u8 + 1].into(),
                tunnel_alias: None,
                protocol: if disk.program == Some(PACKAGE) && !disk.is_limited {
                    15
                } else {
                    14
                },
                ..member(&id, &[&id]).nodes.remove(0)
            })
        });
        nodes.collect()
    }

    fn report(&self, index: usize) -> HostReport {
        let (disk, id) = (&self.disks[index], format!("n{index}"));
        let mut found = report();
        if let Some(role) = disk.role {
            found = member(&id, &[]);
            found.nodes = self.nodes();
            found
                .nodes
                .iter_mut()
                .for_each(|node| node.is_self = node.id == id);
            found.status.as_mut().unwrap().role = Some(role);
        }
        found.protocol = 15;
        found.addresses = vec![format!("10.0.0.{}/24", index + 1).parse().unwrap()];
        found.interfaces = vec![("eth0".to_owned(), found.addresses[0])];
        found.is_current = disk.program == Some(PACKAGE);
        found.installed.program = disk.program.map(str::to_owned);
        found.installed.is_member = disk.role.is_some();
        found
    }
}
