//! Decoded definitions of workloads.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use serde_json::json;
use weft_model::workload::{
    Definition, EngineInfo, Hidden, ImagePin, Release, Task, TaskState, Workload, Workloads,
};
use weft_model::{Node, PublishMode, Revision, ServiceId};

use crate::constraint::{Constraint, Property, architecture};
use crate::decode::decode;
use crate::image::{ImageKey, canonical_name, fits};
use crate::options::{TaskOptions, home_index, home_of};
use crate::spec::{Placement, Platform, STOP_GRACE, Spec};

/// One version of a workload.
#[derive(Default)]
pub struct Version {
    /// Swarm's spec.
    pub spec: Spec,
    /// Options from its labels.
    pub options: TaskOptions,
    /// The image behind the name in its spec.
    pub release: Arc<Release>,
    /// The images that pins or a digest fix, so that nodes can get them from each other.
    pub(crate) images: Vec<ImageKey>,
    constraints: Vec<Constraint>,
    pub(crate) preferences: Vec<Property>,
    /// Equal for versions whose containers are equal. It is never stored.
    pub(crate) fingerprint: u64,
    registry_auth: Hidden,
}

/// Cache of all versions.
#[derive(Clone, Default)]
pub struct Versions(BTreeMap<(ServiceId, Revision), (Arc<Definition>, Arc<Version>)>);

impl Version {
    /// Parses the options and the placement of a spec.
    pub fn new(spec: Spec) -> Result<Self, String> {
        let placement = &spec.task_template.placement;
        let constraints: Result<_, _> = placement
            .constraints
            .iter()
            .map(|text| Constraint::parse(text))
            .collect();
        let descriptors = placement
            .preferences
            .iter()
            .map(|one| &one.spread.spread_descriptor);
        Ok(Self {
            options: TaskOptions::of(&spec.labels)?,
            constraints: constraints
                .map_err(|why| format!("TaskTemplate.Placement.Constraints: {why}"))?,
            preferences: descriptors
                .filter_map(|text| Property::parse(text).ok())
                .collect(),
            release: Arc::default(),
            images: Vec::new(),
            fingerprint: 0,
            registry_auth: Hidden::default(),
            spec,
        })
    }

    /// Returns warnings about preferences without effect, which Swarm accepts too.
    pub fn ignored_preferences(spec: &Spec) -> impl Iterator<Item = String> {
        let all = spec.task_template.placement.preferences.iter();
        all.filter_map(|one| Property::parse(&one.spread.spread_descriptor).err())
            .map(|why| {
                crate::short_line(&format!(
                    "TaskTemplate.Placement.Preferences is ignored: {why}"
                ))
            })
    }

    /// Decodes a stored definition.
    pub fn of(definition: &Definition) -> Result<Self, String> {
        let mut version = Self::new(decode(&definition.spec.0)?.0)?;
        let mut task = version.spec.task_template.clone();
        // Only the planner reads these.
        (task.placement, task.restart_policy) = (Placement::default(), None);
        // Clients reorder lists, and write defaults back.
        task.networks.sort_by_key(|network| network.target.clone());
        let container = &mut task.container_spec;
        container.stop_grace_period.get_or_insert(STOP_GRACE);
        container.mounts.sort_by_key(|mount| mount.target.clone());
        container.ulimits.sort_by_key(|limit| limit.name.clone());
        container.secrets.sort_by_key(|one| one.file.name.clone());
        container.configs.sort_by_key(|one| one.file.name.clone());
        let mut ports: Vec<_> = version.spec.ports(PublishMode::Host).collect();
        ports.sort_by_key(|port| (port.target_port, port.key(), port.protocol));
        let mut networks = definition.service.networks.clone();
        networks.sort();
        let settings = json!([task, ports, version.options.host_config]).to_string();
        let name = &version.spec.container().image;
        version.release = definition.release.clone().unwrap_or_else(|| {
            Arc::new(Release {
                name: canonical_name(name),
                pins: definition.pins().to_vec(),
                ..Release::default()
            })
        });
        version.fingerprint = BuildHasherDefault::<DefaultHasher>::new().hash_one((
            settings,
            networks,
            &definition.files,
            Vec::from_iter(version.release.images().map(|pin| pin.config)),
        ));
        let pins = version.release.images();
        let pinned = pins.map(|pin| ImageKey::pinned(name, pin));
        version.images = pinned.chain(ImageKey::of_registry(name)).collect();
        version.registry_auth = definition.registry_auth.clone();
        Ok(version)
    }

    /// Returns the node that the label `weft.home` names for a slot.
    pub(crate) fn home(&self, slot: u64) -> Option<&str> {
        home_of(&self.options.homes, &self.spec.mode, slot)
    }

    /// Returns the value of that label with another node for one slot.
    pub(crate) fn homes_with(&self, slot: u64, node: &str) -> String {
        if self.spec.mode.slots() <= Some(1) {
            return node.to_owned();
        }
        let index = home_index(&self.spec.mode, slot);
        let mut names: Vec<&str> = self.options.homes.split(',').map(str::trim).collect();
        names.resize(names.len().max(index + 1), "");
        names[index] = node;
        names.join(",")
    }

    /// Returns the first constraint that a node violates.
    pub(crate) fn violated(&self, node: &Node, engine: &EngineInfo) -> Option<&str> {
        let violated = self.constraints.iter().find(|one| !one.holds(node, engine));
        violated.map(|one| one.text.as_str())
    }

    /// Whether the image exists for a node's platform.
    pub(crate) fn runs_on(&self, engine: &EngineInfo) -> bool {
        let platforms = &self.spec.task_template.placement.platforms;
        let fits = |one: &Platform| {
            matches!(one.os.as_str(), "" | "linux")
                && (one.architecture.is_empty()
                    || architecture(&one.architecture) == architecture(&engine.architecture))
        };
        (platforms.is_empty() || platforms.iter().any(fits)) && !self.lacks_build_for(engine)
    }

    /// Whether its image is pinned, but not for a node's architecture.
    pub(crate) fn lacks_build_for(&self, engine: &EngineInfo) -> bool {
        self.release.is_pinned() && self.pin_for(&engine.architecture).is_none()
    }

    /// Returns its pinned image for a host's architecture.
    pub fn pin_for(&self, architecture: &str) -> Option<&Arc<ImagePin>> {
        let mut pins = self.release.images();
        pins.find(|pin| fits(&pin.architecture, architecture))
    }
}

impl Versions {
    /// Decodes all definitions.
    pub fn of(workloads: &Workloads) -> Self {
        Self::default().refreshed(workloads)
    }

    /// Like [`Self::of`], but decodes only new definitions. The planner leaves workloads alone that this release cannot
    /// decode.
    pub fn refreshed(&self, workloads: &Workloads) -> Self {
        let versions = workloads
            .definitions
            .iter()
            .filter_map(|(key, definition)| {
                let version = match self.0.get(key) {
                    Some((known, version)) if Arc::ptr_eq(known, definition) => version.clone(),
                    _ => Arc::new(Version::of(definition).ok()?),
                };
                Some((*key, (definition.clone(), version)))
            });
        Self(versions.collect())
    }

    /// Returns one version of a workload.
    pub fn get(&self, id: ServiceId, definition: Revision) -> Option<&Version> {
        self.0.get(&(id, definition)).map(|(_, version)| &**version)
    }

    /// Returns a workload's current version.
    pub fn current(&self, workload: &Workload) -> Option<&Version> {
        self.get(workload.id, workload.current)
    }

    /// Like [`Self::current`], for a version that must outlast this cache.
    pub fn shared(&self, workload: &Workload) -> Option<Arc<Version>> {
        self.0
            .get(&(workload.id, workload.current))
            .map(|(_, version)| version.clone())
    }

    /// Returns the version that a task runs.
    pub fn of_task(&self, task: &Task) -> Option<&Version> {
        self.get(task.service, task.plan.definition)
    }

    /// Whether a task needs no update. A changed placement counts only if the task's `host` violates it.
    pub fn is_up_to_date(
        &self,
        workload: &Workload,
        task: &Task,
        host: Option<(&Node, &EngineInfo)>,
    ) -> bool {
        let is_equivalent = |(own, current): (&Version, &Version)| {
            let (old, new) = (&own.spec.task_template, &current.spec.task_template);
            let host_fits =
                || host.is_some_and(|(node, engine)| current.violated(node, engine).is_none());
            // Another restart policy may let a finished slot run again, and other credentials a failed one.
            let has_new_credentials = task.status.state >= TaskState::Failed
                && own.registry_auth != current.registry_auth;
            let may_resume = task.plan.is_final
                && (old.restart_policy != new.restart_policy || has_new_credentials);
            own.fingerprint == current.fingerprint
                && (old.placement == new.placement || host_fits())
                // In old data, such a task runs another image.
                && !host.is_some_and(|(_, engine)| current.lacks_build_for(engine))
                && !may_resume
        };
        task.plan.definition == workload.current
            || self
                .of_task(task)
                .zip(self.current(workload))
                .is_some_and(is_equivalent)
    }
}
