//! Checks commands about workloads, and keeps the services that they own in step.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::refuse::{
    Quoted, conflict, conflict_by, exhausted, in_use, invalid, not_found, outdated,
};
use super::{Change, CommandDecision, NetworkId, NodeId, Object, Revision, State, check};
use crate::cause::Cause;
use crate::command::workload::{
    Definition, FileKind, FileSpec, Hidden, Stamp, Task, TaskStatus, WorkloadCommand,
};
use crate::command::{Command, Refusal, ServiceChange};
use crate::limits;
use crate::rows::{
    EndpointId, FileId, LABEL_TASK, Labels, Service, ServiceId, ServiceSettingsChange,
    aliases_label,
};
use crate::workload::TransferStatus;

impl State {
    pub(super) fn decide_workload(
        &self,
        index: Revision,
        command: &WorkloadCommand,
    ) -> Result<CommandDecision, Refusal> {
        let all = &self.workloads;
        let stamp = |id: &ServiceId| all.services.get(id).map(|row| row.stamp);
        match command {
            WorkloadCommand::Put { base, definition } => {
                check_base("service", stamp(&definition.service.id), *base)?;
                check_count(
                    "services with tasks",
                    all.services.len() + usize::from(base.is_none()),
                    limits::WORKLOADS,
                )?;
                let ports = definition.service.ports.len();
                self.check_port_count(ports)?;
                check_size(
                    "the service's spec",
                    definition.spec.0.len(),
                    limits::SPEC_BYTES
                        + ports.saturating_sub(limits::SOCKETS_PER_SERVICE)
                            * limits::PORT_SPEC_BYTES,
                )?;
                check_size(
                    "X-Registry-Auth",
                    definition.registry_auth.0.len(),
                    limits::REGISTRY_AUTH_BYTES,
                )?;
                self.check_room(definition.bytes())?;
                return self.define_service(index, definition);
            }
            WorkloadCommand::Rollback { id, base } => {
                check_base("service", stamp(id), Some(*base))?;
                let previous = all.previous(*id).ok_or_else(|| {
                    invalid(format_args!(
                        "service {} does not have a previous spec",
                        self.service_name(*id)
                    ))
                })?;
                return self.define_service(index, previous);
            }
            WorkloadCommand::Remove(id) => return self.retire_service(index, *id),
            WorkloadCommand::RetireNetwork(id) => return self.retire_network(index, *id),
            WorkloadCommand::Describe(id, base, labels) => {
                let change = ServiceChange {
                    base: Some(*base),
                    labels_add: labels.clone(),
                    ..ServiceChange::default()
                };
                return self.update_service(index, *id, &change);
            }
            WorkloadCommand::PutFile {
                id,
                base,
                spec,
                data,
            } => self.check_file(*id, *base, spec, data.as_ref())?,
            WorkloadCommand::RemoveFile(id) => self.check_file_unused(*id)?,
            WorkloadCommand::Plan { base, .. } if *base != all.planned => {
                return Err(outdated("another plan came first"));
            }
            WorkloadCommand::Plan { .. }
            | WorkloadCommand::TakeFiles(_)
            | WorkloadCommand::SetImage { .. }
            | WorkloadCommand::ConvertPin { .. } => {}
            WorkloadCommand::Report(_, statuses) => statuses
                .iter()
                .try_for_each(|(_, status)| check_status(status))?,
            WorkloadCommand::ReportTransfer { status, .. } => check_transfer(status)?,
            WorkloadCommand::SetEngine(node, engine) => {
                self.known_node(*node)?;
                check_size(
                    "the description of Docker",
                    engine.bytes() - engine.storage_bytes(),
                    limits::ENGINE_BYTES,
                )?;
                check_size("its storage", engine.storage_bytes(), limits::STORAGE_BYTES)?;
                let before = all.engines.get(node).map_or(0, |old| old.bytes());
                self.check_room(engine.bytes().saturating_sub(before))?;
            }
        }
        Ok(CommandDecision::new(Object::None, Vec::new()))
    }

    /// Creates or changes the service of a definition. It stays on networks that its former tasks still use.
    fn define_service(
        &self,
        index: Revision,
        definition: &Definition,
    ) -> Result<CommandDecision, Refusal> {
        if let Some(id) = definition
            .files
            .keys()
            .find(|id| !self.workloads.files.contains_key(id))
        {
            return Err(invalid(format_args!(
                "secret or config {id} has been removed; use an existing one"
            )));
        }
        let spec = &definition.service;
        let Some(old) = self.view.services.get(&spec.id) else {
            return self.create_service(index, spec);
        };
        let present: Vec<NetworkId> = old.networks.iter().map(|on| on.network).collect();
        let used = self.used_networks(spec.id, &BTreeSet::new());
        let former = present.iter().filter(|id| !spec.networks.contains(id));
        let (kept, networks_remove): (Vec<NetworkId>, _) = former.partition(|id| used.contains(id));
        let kept: Vec<String> = kept.into_iter().map(aliases_label).collect();
        let change = ServiceChange {
            ports: Some(spec.ports.clone()),
            // Docker checks the health of tasks.
            settings: ServiceSettingsChange {
                health: None,
                ..spec.settings.to_change()
            },
            networks_add: spec
                .networks
                .iter()
                .filter(|id| !present.contains(id))
                .copied()
                .collect(),
            networks_remove,
            labels_add: spec.labels.clone(),
            labels_remove: old
                .labels
                .keys()
                .filter(|key| !kept.contains(key))
                .cloned()
                .collect(),
            mode: Some(spec.mode),
            ..ServiceChange::default()
        };
        self.update_service(index, spec.id, &change)
    }

    fn used_networks(
        &self,
        service: ServiceId,
        gone: &BTreeSet<EndpointId>,
    ) -> BTreeSet<NetworkId> {
        let members = self.index.backends(service).filter(|id| !gone.contains(id));
        members
            .filter_map(|id| Some(self.view.endpoints.get(&id)?.network))
            .collect()
    }

    /// Takes services off former networks, if `changes` remove their last endpoints there.
    pub(super) fn settle_workloads(&self, index: Revision, changes: &mut Vec<Change>) {
        let gone = changes.iter().filter_map(|change| match change {
            Change::EndpointGone(id) => Some(*id),
            _ => None,
        });
        let gone: BTreeSet<EndpointId> = gone.collect();
        let services = gone
            .iter()
            .filter_map(|id| self.view.endpoints.get(id)?.service);
        for id in services.collect::<BTreeSet<_>>() {
            let (Some(definition), Some(old)) =
                (self.workloads.current(id), self.view.services.get(&id))
            else {
                continue;
            };
            let mut needed = self.used_networks(id, &gone);
            needed.extend(&definition.service.networks);
            let mut row = Service {
                revision: index,
                ..Service::clone(old)
            };
            for on in row
                .networks
                .extract_if(.., |on| !needed.contains(&on.network))
            {
                row.labels.remove(&aliases_label(on.network));
            }
            if row.networks != old.networks {
                changes.push(Change::Service(Arc::new(row)));
            }
        }
    }

    fn check_file(
        &self,
        id: FileId,
        base: Option<Revision>,
        spec: &FileSpec,
        data: Option<&Hidden>,
    ) -> Result<(), Refusal> {
        let (files, kind) = (&self.workloads.files, spec.kind.to_string());
        check_base(&kind, files.get(&id).map(|file| file.stamp), base)?;
        check_count(
            "secrets and configs",
            files.len() + usize::from(base.is_none()),
            limits::FILES,
        )?;
        check::labels(&spec.labels)?;
        let mut others = files
            .values()
            .filter(|file| file.id != id && file.spec.kind == spec.kind);
        if others.any(|file| file.spec.name.eq_ignore_ascii_case(&spec.name)) {
            let reason = format_args!("{kind} {} already exists", Quoted(&spec.name));
            return Err(conflict_by(Cause::NameTaken, reason, "choose another name"));
        }
        let limit = match spec.kind {
            FileKind::Secret => limits::SECRET_BYTES,
            FileKind::Config => limits::CONFIG_BYTES,
        };
        let bytes = data.map_or(0, |data| data.0.len());
        check_size(&format!("Data of the {kind}"), bytes, limit)?;
        self.check_room(bytes)
    }

    fn check_file_unused(&self, id: FileId) -> Result<(), Refusal> {
        let file = self
            .workloads
            .files
            .get(&id)
            .ok_or_else(|| not_found(format_args!("secret or config {id} not found")))?;
        match self
            .workloads
            .all_current()
            .find(|it| it.files.contains_key(&id))
        {
            None => Ok(()),
            Some(user) => Err(in_use(format_args!(
                "{} {} is in use by service {}; remove it from the service first",
                file.spec.kind,
                Quoted(&file.spec.name),
                user.service.name
            ))),
        }
    }

    /// Refuses to change the service of a workload directly: the two would disagree.
    pub(super) fn check_unowned(&self, command: &Command) -> Result<(), Refusal> {
        let (id, verb) = match command {
            Command::UpdateService { id, .. } => (id, "update"),
            Command::RemoveService { id } => (id, "rm"),
            _ => return Ok(()),
        };
        if !self.workloads.services.contains_key(id) {
            return Ok(());
        }
        Err(conflict(format_args!(
            "service {0} runs tasks; use `docker service {verb} {0}` with weft's Docker socket",
            self.service_name(*id)
        )))
    }

    /// Whether the labels of an endpoint in `service` name a task of that service that the node runs.
    pub(super) fn is_own_task(
        &self,
        node: NodeId,
        labels: &Labels,
        service: Option<ServiceId>,
    ) -> bool {
        self.placed_task(node, labels)
            .is_some_and(|task| Some(task.service) == service && task.is_wanted())
    }

    /// Returns the task that the labels of an endpoint name, if a manager has placed it on the node.
    pub(super) fn placed_task(&self, node: NodeId, labels: &Labels) -> Option<&Task> {
        let id = labels.get(LABEL_TASK)?.parse().ok()?;
        let task = self.workloads.tasks.get(&id)?;
        (task.plan.node == Some(node)).then_some(task)
    }
}

fn check_base(kind: &str, present: Option<Stamp>, base: Option<Revision>) -> Result<(), Refusal> {
    match (present, base) {
        (None, Some(_)) => Err(not_found(format_args!("the {kind} has been removed"))),
        (Some(_), None) => Err(conflict_by(
            Cause::NameTaken,
            format_args!("the {kind} already exists"),
            "choose another name",
        )),
        // Clients of Swarm recognise these words, and try again.
        (Some(present), Some(base)) if present.version != base => Err(outdated(format_args!(
            "update out of sequence: the {kind} is at version {}, not {base}",
            present.version
        ))),
        _ => Ok(()),
    }
}

fn check_count(items: &str, count: usize, limit: usize) -> Result<(), Refusal> {
    if count <= limit {
        return Ok(());
    }
    Err(exhausted(format_args!(
        "the cluster has {limit} of {limit} {items}; remove one first"
    )))
}

fn check_size(what: &str, bytes: usize, limit: usize) -> Result<(), Refusal> {
    if bytes <= limit {
        return Ok(());
    }
    Err(invalid(format_args!(
        "{what} has {bytes} bytes; at most {limit} are accepted"
    )))
}

fn check_status(status: &TaskStatus) -> Result<(), Refusal> {
    check_size(
        "a task's error",
        status.error.len(),
        limits::TASK_TEXT_BYTES,
    )?;
    check_size(
        "a container's ID",
        status.container.len(),
        limits::RUNTIME_ID_BYTES,
    )?;
    check_size(
        "the list of a task's anonymous volumes",
        status.anonymous.iter().map(|path| path.len() + 1).sum(),
        limits::TASK_TEXT_BYTES,
    )?;
    check_size(
        "the list of a task's mounts",
        status.mounts.iter().map(|mount| mount.bytes()).sum(),
        limits::TASK_MOUNTS_BYTES,
    )?;
    if status.error.contains(char::is_control) || status.container.contains(char::is_control) {
        return Err(invalid(
            "a task's status has control characters; remove them",
        ));
    }
    if status.ports.len() > limits::SOCKETS_PER_SERVICE {
        return Err(check::too_many(
            "ports",
            status.ports.len(),
            limits::SOCKETS_PER_SERVICE,
        ));
    }
    Ok(())
}

fn check_transfer(status: &TransferStatus) -> Result<(), Refusal> {
    match &status.result {
        Some(Err(error)) => check_size("a transfer's error", error.len(), limits::TASK_TEXT_BYTES),
        _ => Ok(()),
    }
}
