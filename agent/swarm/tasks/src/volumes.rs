//! The volumes and bound paths that the spec gives a slot.

use std::borrow::Cow;
use std::path::Path;

use weft_model::workload::{OLD_COPY, Slot, VolumeKey};
use weft_model::{Labels, Node};

use crate::options::RESCHEDULE;
use crate::spec::{Mount, MountKind, Order, Spec};
use crate::storage;
use crate::template::Context;

/// Parts of a name that are known only when the task has a node.
const NODE_ID: &str = "{{.Node.ID}}";
const NODE_NAME: &str = "{{.Node.Hostname}}";
const ARCHITECTURE: &str = "{{.Node.Platform.Architecture}}";
/// Part of a name that changes when the service is created anew.
pub(crate) const SERVICE_ID: &str = "{{.Service.ID}}";
/// Longest name of a volume or a path that has a record. A full plan of such records still fits into a command.
const NAME_BYTES: usize = 512;
/// A local volume is a directory of its name.
const FILE_NAME_BYTES: usize = 255;
/// Names the alternative to waiting for a silent node.
pub(crate) const FAILOVER: &str =
    "weft.reschedule=always fails over without waiting, at the risk of two writers";

/// A volume or a path of one slot.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    /// With the placeholders of the node, if it depends on that.
    pub(crate) name: String,
    pub(crate) source: Source,
    /// The directory that a volume binds.
    pub(crate) device: Option<String>,
    pub(crate) is_writable: bool,
    /// Whether no other replica uses this name.
    pub(crate) is_exclusive: bool,
}

/// Kind of a [`Place`], according to the spec. Only its node knows the actual storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A volume without the settings of network storage.
    Volume,
    /// A volume with a network file system, or with the driver of one.
    Network,
    /// A path of the host.
    Path,
}

/// Whether a volume with this driver and these options may keep its data on one host. An unknown driver may.
pub fn is_local(driver: &str, options: &Labels) -> bool {
    let mut words = driver.split(|character: char| !character.is_ascii_alphanumeric());
    !words.any(storage::is_shared)
        && !storage::is_volatile(options)
        && !options
            .get("type")
            .is_some_and(|kind| storage::is_shared(kind))
}

/// Whether Docker has chosen this name of a volume.
pub fn is_anonymous(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether a node's list of volumes omits this name, so that only a sighting shows it.
pub(crate) fn is_unlisted(name: &str) -> bool {
    is_path(name) || is_anonymous(name)
}

/// Whether successive tasks of a spec share a changed anonymous volume at this path.
pub(crate) fn keeps_anonymous(spec: &Spec, target: &str) -> bool {
    let mut mounts = spec.container().mounts.iter();
    let mount = mounts.find(|mount| Path::new(&mount.target) == Path::new(target));
    !spec.mode.is_job() && mount.is_none_or(is_unnamed)
}

/// Whether Docker creates an anonymous volume for a mount.
pub(crate) fn is_unnamed(mount: &Mount) -> bool {
    mount.kind == Some(MountKind::Volume) && mount.source.is_empty()
}

/// Returns the kind of a mount whose data a task leaves to its successor.
fn lasting_source(mount: &Mount) -> Option<Source> {
    let driver = &mount.volume_options.driver_config;
    let is_per_task = [".Task.ID", ".Task.Name"]
        .iter()
        .any(|field| mount.source.contains(field));
    if mount.source.is_empty() || is_per_task || storage::is_volatile(&driver.options) {
        return None;
    }
    match mount.kind? {
        MountKind::Volume if is_local(&driver.name, &driver.options) => Some(Source::Volume),
        MountKind::Volume => Some(Source::Network),
        MountKind::Bind => Some(Source::Path),
        _ => None,
    }
}

/// Returns a slot's volumes and paths. `replicas` is the service's current number, which changes without new tasks.
pub(crate) fn places(spec: &Spec, slot: Slot, replicas: Option<u64>) -> Vec<Place> {
    let name_in = |slot: String, text: &str| {
        if !text.contains("{{") {
            return Some(text.to_owned());
        }
        let context = Context {
            service_name: spec.name.clone(),
            service_labels: spec.labels.clone(),
            task_slot: slot,
            service_id: SERVICE_ID.to_owned(),
            node_architecture: ARCHITECTURE.to_owned(),
            node_id: NODE_ID.to_owned(),
            node_hostname: NODE_NAME.to_owned(),
            ..Context::default()
        };
        context.expand(text).ok()
    };
    let places = spec.container().mounts.iter().filter_map(|mount| {
        let source = lasting_source(mount)?;
        let mut name =
            name_in(slot.to_string(), &mount.source).filter(|name| name.len() <= NAME_BYTES)?;
        let is_per_slot = name_in(format!("{slot}0"), &mount.source).as_ref() != Some(&name);
        if source == Source::Path {
            if !is_path(&name) || storage::is_system_path(Path::new(&name)) {
                return None;
            }
            name = storage::normalised(&name);
        }
        let device = storage::bound_directory(&mount.volume_options.driver_config.options);
        let device = device.and_then(|it| name_in(slot.to_string(), it.to_str()?));
        Some(Place {
            device: device.filter(|it| is_path(it) && it.len() <= NAME_BYTES),
            is_writable: !mount.read_only,
            is_exclusive: replicas
                .is_some_and(|count| count <= 1 || is_per_slot || is_per_node(&name)),
            source,
            name,
        })
    });
    places.collect()
}

/// Returns the names of a slot's local volumes.
pub(crate) fn names(spec: &Spec, slot: Slot) -> Vec<String> {
    let all = places(spec, slot, None).into_iter();
    all.filter(|it| it.source == Source::Volume)
        .map(|it| it.name)
        .collect()
}

/// Whether a name is a path of the host instead of a volume.
pub fn is_path(name: &str) -> bool {
    name.starts_with('/')
}

/// Returns a name with its kind, for a message.
pub fn describe(name: &str) -> String {
    let kind = if is_path(name) { "path" } else { "volume" };
    format!("{kind} {name}")
}

/// Returns the command that confirms the data on a node, in quotes.
pub fn accept_command(name: &str, node: &str) -> String {
    let mut word = String::new();
    for character in name.chars() {
        if !character.is_alphanumeric() && !"/._-".contains(character) {
            word.push('\\');
        }
        word.push(character);
    }
    format!("'weft volume accept {word} {node}'")
}

pub(crate) fn is_per_node(name: &str) -> bool {
    name.contains(NODE_ID) || name.contains(NODE_NAME)
}

/// Returns the name that a volume has on a node.
pub(crate) fn name_on<'n>(name: &'n str, node: &Node) -> Cow<'n, str> {
    if !is_per_node(name) {
        return name.into();
    }
    name.replace(NODE_ID, &node.id.to_string())
        .replace(NODE_NAME, &node.name)
        .into()
}

/// Returns the places of which a task is the only writer.
fn solely_written(spec: &Spec, replicas: Option<u64>) -> impl Iterator<Item = Place> {
    let all = places(spec, Slot::Number(1), replicas).into_iter();
    all.filter(|place| place.is_exclusive && place.is_writable)
}

/// Whether updates or rollbacks run two tasks of a slot at once.
pub(crate) fn starts_first(spec: &Spec) -> bool {
    let orders = [false, true].map(|is_rollback| spec.rolling(is_rollback).order);
    !spec.mode.is_job() && orders.contains(&Some(Order::StartFirst))
}

pub(crate) fn two_writers(name: &str) -> String {
    format!(
        "with order start-first, two tasks write to {} at once; use stop-first unless the program permits that",
        describe(name)
    )
}

/// Returns a warning if updates or rollbacks start a second writer of an owned volume.
pub fn start_first_warning(spec: &Spec) -> Option<String> {
    // A global service has one task for each copy.
    let mut written = solely_written(spec, spec.mode.slots().or(Some(1)));
    let volume = written.find(|it| it.source == Source::Volume)?;
    starts_first(spec).then(|| two_writers(&volume.name))
}

/// Returns the volumes and paths that may keep a service on a lost node. Only that node knows whether a path is a
/// directory or a changed file.
pub fn possible_data(spec: &Spec) -> Vec<String> {
    let places = places(spec, Slot::Number(1), None).into_iter();
    let local = places.filter(|place| match place.source {
        Source::Volume => true,
        Source::Path => place.is_writable,
        Source::Network => false,
    });
    local.map(|place| place.name).collect()
}

/// Whether no other replica uses a name of [`possible_data`].
pub fn is_exclusive(spec: &Spec, name: &str) -> bool {
    let mut places = places(spec, Slot::Number(1), spec.mode.slots()).into_iter();
    places.any(|place| place.name == name && place.is_exclusive)
}

/// Whether a service seems to have local data, where no node can be asked.
pub fn seems_to_have_data(spec: &Spec) -> bool {
    let mut names = possible_data(spec).into_iter();
    names.any(|name| !is_path(&name) || !storage::looks_like_settings(Path::new(&name)))
}

/// Returns a warning if a service on network storage waits for a lost node where Swarm fails over, unless its label has
/// decided that. `is_shared` knows the external volumes.
pub fn failover_warning(spec: &Spec, is_shared: impl Fn(&str) -> bool) -> Option<String> {
    if spec.labels.contains_key(RESCHEDULE) {
        return None;
    }
    let mut written = solely_written(spec, spec.mode.slots());
    let place = written.find(|place| place.source == Source::Network || is_shared(&place.name))?;
    Some(crate::short_line(&format!(
        "service {} has one replica on the shared {}, and so waits for a lost node; {FAILOVER}; weft.reschedule=safe ends this warning",
        spec.name,
        describe(&place.name)
    )))
}

/// Stands in for a volume of a slot that has only `weft.reschedule=never`. Its record ends with the slot.
pub(crate) const NO_DATA: &str = "";
/// The same for a slot that writes to paths of its host. Its record outlives the service.
pub(crate) const HOST_PATHS: &str = "/";

/// Whether a key names a volume or a path.
pub(crate) fn is_storage(key: &VolumeKey) -> bool {
    ![NO_DATA, HOST_PATHS].contains(&key.volume.as_str())
}

/// Whether a node can look for the data of a key. Other placeholders than its own remain unknown to it.
pub(crate) fn is_examined(key: &VolumeKey) -> bool {
    is_storage(key) && !key.volume.contains(SERVICE_ID) && !key.volume.contains(ARCHITECTURE)
}

/// Whether Docker accepts this name for a local volume.
pub fn is_name(name: &str) -> bool {
    (2..=FILE_NAME_BYTES).contains(&name.len())
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "_.-".contains(it))
}

/// Returns how the names of a volume's old copies begin. It leaves room for a time and a number.
pub fn old_copy_prefix(name: &str) -> String {
    format!("{name:.0$}{OLD_COPY}", FILE_NAME_BYTES - 50)
}
