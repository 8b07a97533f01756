//! Labels of a service that extend Swarm's spec.

use std::fmt::Display;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use weft_base::duration;
use weft_model::Labels;

use crate::short_line;
use crate::spec::Mode;

/// The label that names the node of each slot.
pub const HOME: &str = "weft.home";
const HOST_CONFIG: &str = "weft.host-config";
/// The label that says which slots leave their node.
pub const RESCHEDULE: &str = "weft.reschedule";
const STOP_DELAY: &str = "weft.stop-delay";
/// The labels that [`TaskOptions`] reads.
pub const LABELS: [&str; 4] = [HOME, HOST_CONFIG, RESCHEDULE, STOP_DELAY];

const LONGEST_STOP_DELAY: Duration = Duration::from_hours(1);

/// Options that concern tasks.
#[derive(Clone, Debug, Default)]
pub struct TaskOptions {
    /// The label [`HOME`]; empty without it.
    pub homes: String,
    /// Further fields of the container's `HostConfig`.
    pub host_config: Map<String, Value>,
    /// Which slots move when their node is lost or drained.
    pub reschedule: Reschedule,
    /// Time for which a task serves on after the API has stopped listing it.
    pub stop_delay: Duration,
}

/// Which slots leave their node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reschedule {
    /// Those without data on their node. With shared storage, only after their task has stopped.
    #[default]
    Safe,
    /// All, even without their data.
    Always,
    /// None.
    Never,
}

/// Returns the place of a slot in the label [`HOME`].
pub(crate) fn home_index(mode: &Mode, slot: u64) -> usize {
    // The slots of a job begin at 0.
    slot.saturating_sub(u64::from(!mode.is_job())) as usize
}

/// Returns the node that a value of the label [`HOME`] names for a slot.
pub(crate) fn home_of<'l>(label: &'l str, mode: &Mode, slot: u64) -> Option<&'l str> {
    // The only replica may have any number after scaling down.
    let is_single = mode.slots() <= Some(1) && !label.contains(',');
    let index = if is_single { 0 } else { home_index(mode, slot) };
    let name = label.split(',').nth(index)?.trim();
    (!name.is_empty()).then_some(name)
}

/// The accepted fields of Docker's `HostConfig`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct HostConfig {
    privileged: Option<bool>,
    devices: Option<Vec<Value>>,
    device_requests: Option<Vec<Map<String, Value>>>,
    device_cgroup_rules: Option<Vec<String>>,
    shm_size: Option<u64>,
    security_opt: Option<Vec<String>>,
    pid_mode: Option<String>,
    ipc_mode: Option<String>,
    runtime: Option<String>,
}

/// Parses a label, if it is present.
pub fn label<T, E: Display>(
    labels: &Labels,
    key: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, String> {
    let parsed = labels
        .get(key)
        .map(|text| parse(text).map_err(|why| short_line(&format!("Labels: {key}={text}: {why}"))));
    parsed.transpose()
}

impl TaskOptions {
    /// Parses the labels of a service.
    pub fn of(labels: &Labels) -> Result<Self, String> {
        let reschedule = |text: &str| match text {
            "safe" => Ok(Reschedule::Safe),
            "always" => Ok(Reschedule::Always),
            "never" => Ok(Reschedule::Never),
            _ => Err("write safe, always or never, or omit the label"),
        };
        let delay = |text: &str| match duration::parse(text)? {
            delay if delay <= LONGEST_STOP_DELAY => Ok(delay),
            _ => Err(format!(
                "at most {} is accepted",
                duration::text(LONGEST_STOP_DELAY)
            )),
        };
        Ok(Self {
            homes: labels.get(HOME).cloned().unwrap_or_default(),
            host_config: label(labels, HOST_CONFIG, host_config)?.unwrap_or_default(),
            reschedule: label(labels, RESCHEDULE, reschedule)?.unwrap_or_default(),
            stop_delay: label(labels, STOP_DELAY, delay)?.unwrap_or_default(),
        })
    }
}

fn host_config(text: &str) -> Result<Map<String, Value>, String> {
    let mut config: HostConfig = serde_json::from_str(text).map_err(|error| {
        format!(r#"{error}; write JSON such as {{"ShmSize":268435456,"Devices":["/dev/fuse"]}}"#)
    })?;
    for given in config.devices.iter_mut().flatten() {
        *given = device(given)
            .ok_or_else(|| format!("{given} is no device; write /HOST[:/CONTAINER][:rwm]"))?;
    }
    let mut fields = json!(config).as_object().cloned().unwrap_or_default();
    fields.retain(|_, value| !value.is_null());
    Ok(fields)
}

/// Accepts Docker's object, or the form of `docker run --device`.
fn device(given: &Value) -> Option<Value> {
    let parts: Vec<&str> = match given.as_str() {
        Some(text) => text.split(':').collect(),
        None => ["PathOnHost", "PathInContainer", "CgroupPermissions"]
            .iter()
            .filter_map(|key| given[key].as_str())
            .collect(),
    };
    let (host, inside, access) = match parts[..] {
        [host] => (host, host, "rwm"),
        [host, inside] if inside.starts_with('/') => (host, inside, "rwm"),
        [host, access] => (host, host, access),
        [host, inside, access] => (host, inside, access),
        _ => return None,
    };
    let is_valid = host.starts_with('/')
        && inside.starts_with('/')
        && access.chars().all(|c| "rwm".contains(c));
    is_valid.then(
        || json!({"PathOnHost": host, "PathInContainer": inside, "CgroupPermissions": access}),
    )
}
