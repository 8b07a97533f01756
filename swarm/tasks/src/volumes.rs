//! The local volumes of a slot, and which of them it owns.

use weft_model::workload::{Slot, VolumeKey};
use weft_model::{Labels, Node};

use crate::spec::{Mount, MountKind, Order, Spec};
use crate::template::Context;

/// Parts of a name that are known only when the task has a node.
const NODE_ID: &str = "{{.Node.ID}}";
const NODE_NAME: &str = "{{.Node.Hostname}}";
/// Longest name that Docker can give to a volume's directory.
const NAME_BYTES: usize = 255;
/// Values of the mount option `type` whose data is not on the host's disk. `fuse.` and `nfs` begin further ones.
const REMOTE_TYPES: [&str; 11] = [
    "9p",
    "beegfs",
    "ceph",
    "cifs",
    "davfs",
    "gfs2",
    "glusterfs",
    "lustre",
    "ocfs2",
    "smb3",
    "tmpfs",
];

/// A local volume of one slot.
#[derive(Clone, Debug)]
pub(crate) struct LocalVolume {
    /// With the placeholders of the node, if it depends on that.
    pub(crate) name: String,
    pub(crate) is_writable: bool,
    /// Whether no other replica uses it.
    pub(crate) is_owned: bool,
}

/// Whether a volume with this driver and these options keeps its data on one host.
pub fn is_local(driver: &str, options: &Labels) -> bool {
    let is_remote = |kind: &String| {
        REMOTE_TYPES.contains(&kind.as_str())
            || kind.starts_with("nfs")
            || kind.starts_with("fuse.")
    };
    matches!(driver, "" | "local") && !options.get("type").is_some_and(is_remote)
}

/// Whether Docker has chosen this name of a volume.
pub fn is_anonymous(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether a mount is a local volume that a task leaves to its successor.
fn is_lasting(mount: &Mount) -> bool {
    let driver = &mount.volume_options.driver_config;
    let is_per_task = [".Task.ID", ".Task.Name"]
        .iter()
        .any(|field| mount.source.contains(field));
    mount.kind == Some(MountKind::Volume)
        && !mount.source.is_empty()
        && !is_per_task
        && is_local(&driver.name, &driver.options)
}

/// Returns a slot's local volumes. `replicas` is the service's current number, which changes without new tasks.
pub(crate) fn local(spec: &Spec, slot: Slot, replicas: Option<u64>) -> Vec<LocalVolume> {
    let name_in = |slot: String, mount: &Mount| {
        if !mount.source.contains("{{") {
            return Some(mount.source.clone());
        }
        let context = Context {
            service_name: spec.name.clone(),
            service_labels: spec.labels.clone(),
            task_slot: slot,
            service_id: "{{.Service.ID}}".to_owned(),
            node_id: NODE_ID.to_owned(),
            node_hostname: NODE_NAME.to_owned(),
            ..Context::default()
        };
        context.expand(&mount.source).ok()
    };
    let mounts = spec.container().mounts.iter().filter(|it| is_lasting(it));
    let volumes = mounts.filter_map(|mount| {
        let name = name_in(slot.to_string(), mount).filter(|name| name.len() <= NAME_BYTES)?;
        let is_per_slot = name_in(format!("{slot}0"), mount).as_ref() != Some(&name);
        Some(LocalVolume {
            is_writable: !mount.read_only,
            is_owned: replicas.is_some_and(|count| count <= 1 || is_per_slot || is_per_node(&name)),
            name,
        })
    });
    volumes.collect()
}

/// Returns the names of a slot's local volumes.
pub(crate) fn names(spec: &Spec, slot: Slot) -> Vec<String> {
    let volumes = local(spec, slot, None).into_iter();
    volumes.map(|volume| volume.name).collect()
}

pub(crate) fn is_per_node(name: &str) -> bool {
    name.contains(NODE_ID) || name.contains(NODE_NAME)
}

/// Returns the name that a volume has on a node.
pub(crate) fn name_on(name: &str, node: &Node) -> String {
    name.replace(NODE_ID, &node.id.to_string())
        .replace(NODE_NAME, &node.name)
}

/// Returns a warning if updates or rollbacks start a second writer of an owned volume.
pub fn start_first_warning(spec: &Spec) -> Option<String> {
    let orders = [false, true].map(|is_rollback| spec.rolling(is_rollback).order);
    if spec.mode.is_job() || !orders.contains(&Some(Order::StartFirst)) {
        return None;
    }
    // A global service has one task for each copy.
    let replicas = spec.mode.slots().or(Some(1));
    let mut volumes = local(spec, Slot::Number(1), replicas).into_iter();
    volumes.find(|it| it.is_owned && it.is_writable).map(|it| {
        format!(
            "with order start-first, two tasks write to volume {} at once; use stop-first unless the program permits that",
            it.name
        )
    })
}

/// Stands in for a volume of a slot that has only `weft.reschedule=never`. Its record ends with the slot.
pub(crate) const NO_DATA: &str = "";
/// The same for a slot that writes to paths of its host. Its record outlives the service.
pub(crate) const HOST_PATHS: &str = "/";

/// Whether a key names a volume of Docker.
pub(crate) fn is_docker_volume(key: &VolumeKey) -> bool {
    ![NO_DATA, HOST_PATHS].contains(&key.volume.as_str())
}
