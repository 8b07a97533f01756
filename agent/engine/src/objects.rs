//! Objects of Docker's API, reduced to the fields that weft reads.
#![expect(missing_docs, reason = "Docker documents the fields")]

mod image;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use weft_model::name::SHORT_ID;
use weft_model::{Labels, Protocol};

pub use self::image::{Descriptor, Image, ListedImage, Metadata, RootFs};

/// A network of Docker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Network {
    pub id: String,
    pub name: String,
    pub driver: String,
    #[serde(default)]
    pub internal: bool,
    #[serde(default, deserialize_with = "or_default")]
    pub options: BTreeMap<String, String>,
    /// Connected containers by id; `ep-` and the endpoint's id while one connects. Only when inspected.
    #[serde(default, deserialize_with = "or_default")]
    pub containers: BTreeMap<String, Connected>,
}

/// A container on a network.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Connected {
    #[serde(rename = "Name")]
    pub name: String,
    #[serde(rename = "EndpointID")]
    pub endpoint: String,
    /// With the length of its subnet; it may be empty.
    #[serde(rename = "IPv4Address", default)]
    pub ipv4: String,
    #[serde(rename = "IPv6Address", default)]
    pub ipv6: String,
}

/// A container in a list.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Listed {
    pub id: String,
    /// With leading slashes.
    #[serde(default, deserialize_with = "or_default")]
    pub names: Vec<String>,
    /// `running`, `exited`, ..
    #[serde(default)]
    pub state: String,
    #[serde(default, deserialize_with = "or_default")]
    pub labels: Labels,
    #[serde(rename = "ImageID", default)]
    pub image: String,
    #[serde(default, deserialize_with = "or_default")]
    pub host_config: HostConfig,
    #[serde(default, deserialize_with = "or_default")]
    pub network_settings: NetworkSettings,
    #[serde(default, deserialize_with = "or_default")]
    pub mounts: Vec<MountPoint>,
}

impl MountPoint {
    /// Whether it mounts this file of the host. Compares only paths, because the file system may hang.
    pub fn has_source(&self, file: &Path) -> bool {
        // `/var/run` is a link to `/run`.
        let resolved = |path: &Path| match path.strip_prefix("/var/run") {
            Ok(rest) => Path::new("/run").join(rest),
            Err(_) => path.to_owned(),
        };
        resolved(&self.source) == resolved(file)
    }
}

/// Storage that a container mounts.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MountPoint {
    /// Only volumes have one.
    #[serde(default)]
    pub name: String,
    /// Path on the host. It may be empty.
    #[serde(default)]
    pub source: PathBuf,
    pub destination: String,
    #[serde(rename = "RW")]
    pub is_writable: bool,
}

/// The answer of `/volumes`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volumes {
    #[serde(deserialize_with = "or_default")]
    pub volumes: Vec<Volume>,
    /// Drivers that have not answered.
    #[serde(default, deserialize_with = "or_default")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volume {
    pub name: String,
    pub driver: String,
    #[serde(default, deserialize_with = "or_default")]
    pub options: Labels,
    #[serde(default, deserialize_with = "or_default")]
    pub labels: Labels,
    #[serde(default)]
    pub mountpoint: PathBuf,
    /// `global` if its driver declares that all hosts reach it.
    #[serde(default)]
    pub scope: String,
}

/// Information about the engine.
#[derive(Clone, Debug, Deserialize)]
pub struct Info {
    /// As `uname -m` prints it.
    #[serde(rename = "Architecture", default)]
    pub architecture: String,
    #[serde(rename = "DockerRootDir", default)]
    pub root: PathBuf,
    #[serde(rename = "Swarm", default)]
    pub swarm: Membership,
    #[serde(rename = "SecurityOptions", default, deserialize_with = "or_default")]
    pub security_options: Vec<String>,
    #[serde(rename = "DriverStatus", default, deserialize_with = "or_default")]
    pub driver_status: Vec<[String; 2]>,
}

/// The engine's part in a Swarm.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Membership {
    #[serde(rename = "NodeID")]
    pub node: String,
    /// `inactive`, `pending`, `active`, `error` or `locked`.
    #[serde(rename = "LocalNodeState")]
    pub state: String,
    #[serde(rename = "ControlAvailable")]
    pub is_manager: bool,
    /// Only managers know it.
    #[serde(rename = "Cluster")]
    pub cluster: Option<SwarmCluster>,
}

/// The settings of a Swarm.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SwarmCluster {
    /// UDP port of its tunnels.
    pub data_path_port: u16,
}

/// A container when inspected.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Container {
    pub id: String,
    /// With a leading slash.
    pub name: String,
    /// Id of its image.
    pub image: String,
    /// Time of its creation, in RFC 3339.
    pub created: String,
    /// The file that it sees as `/etc/hosts`.
    pub hosts_path: PathBuf,
    pub config: ContainerConfig,
    pub state: ContainerState,
    pub host_config: HostConfig,
    pub network_settings: NetworkSettings,
    #[serde(deserialize_with = "or_default")]
    pub mounts: Vec<MountPoint>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerConfig {
    pub hostname: String,
    pub tty: bool,
    /// Seconds between the stop signal and `SIGKILL`, if set.
    #[serde(deserialize_with = "or_default")]
    pub stop_timeout: i64,
    /// By `PORT/PROTOCOL`.
    #[serde(deserialize_with = "or_default")]
    pub exposed_ports: BTreeMap<String, serde::de::IgnoredAny>,
    /// Name or number; empty for `SIGTERM`.
    #[serde(deserialize_with = "or_default")]
    pub stop_signal: String,
    /// Includes those of the image.
    #[serde(deserialize_with = "or_default")]
    pub labels: Labels,
    /// The paths of `VOLUME`.
    #[serde(deserialize_with = "or_default")]
    pub volumes: BTreeMap<String, serde::de::IgnoredAny>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerState {
    /// `running`, `paused`, `restarting`, `exited`, ..
    pub status: String,
    /// Why it could not be started; empty otherwise.
    pub error: String,
    pub pid: u32,
    /// RFC 3339.
    pub started_at: String,
    pub exit_code: i32,
    #[serde(rename = "OOMKilled")]
    pub oom_killed: bool,
    #[serde(deserialize_with = "or_default")]
    pub health: Health,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Health {
    /// `starting`, `healthy` or `unhealthy`; empty or `none` without a health check.
    pub status: String,
    /// Consecutive failed checks. A paused container is unhealthy without any.
    pub failing_streak: u64,
    /// The latest checks, the oldest first.
    #[serde(deserialize_with = "or_default")]
    pub log: Vec<HealthResult>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HealthResult {
    pub output: String,
}

impl Health {
    /// Returns the output of the last check, in one line.
    pub fn output(&self) -> String {
        let words = self
            .log
            .last()
            .into_iter()
            .flat_map(|it| it.output.split_whitespace());
        words.collect::<Vec<_>>().join(" ")
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HostConfig {
    /// `container:` and a name or id, if it uses the namespace of another container.
    pub network_mode: String,
    /// The requested ports of the host.
    #[serde(default, deserialize_with = "or_default")]
    pub port_bindings: PortMap,
    /// Only when inspected.
    pub restart_policy: RestartPolicy,
    /// The mounts of its request.
    #[serde(default, deserialize_with = "or_default")]
    pub mounts: Vec<RequestedMount>,
}

/// A mount in the request that has created a container.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RequestedMount {
    /// Name of a volume, or a path of the host. Empty for an anonymous volume.
    pub source: String,
    /// Its path in the container.
    pub target: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RestartPolicy {
    pub name: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkSettings {
    /// Path of the network namespace; empty while the container is stopped.
    pub sandbox_key: PathBuf,
    /// By the network's name, or by its id until the first start.
    #[serde(deserialize_with = "or_default")]
    pub networks: BTreeMap<String, Connection>,
    /// Published ports by `PORT/PROTOCOL`.
    #[serde(deserialize_with = "or_default")]
    pub ports: PortMap,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PortBinding {
    pub host_ip: String,
    pub host_port: String,
}

/// A container's connection to a network.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Connection {
    #[serde(rename = "NetworkID")]
    pub network: String,
    /// Empty while the container is stopped.
    #[serde(rename = "EndpointID")]
    pub endpoint: String,
    #[serde(rename = "Aliases", deserialize_with = "or_default")]
    pub aliases: Vec<String>,
    #[serde(rename = "DriverOpts", deserialize_with = "or_default")]
    pub options: BTreeMap<String, String>,
    #[serde(rename = "IPAMConfig", deserialize_with = "or_default")]
    pub requested: RequestedAddresses,
    #[serde(rename = "IPAddress")]
    pub ipv4: String,
    #[serde(rename = "GlobalIPv6Address")]
    pub ipv6: String,
}

/// Values of `--ip` and `--ip6`; empty without them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct RequestedAddresses {
    #[serde(rename = "IPv4Address")]
    pub ipv4: String,
    #[serde(rename = "IPv6Address")]
    pub ipv6: String,
}

impl Network {
    /// Whether a key of [`NetworkSettings::networks`] means this network.
    pub fn is_called(&self, key: &str) -> bool {
        self.name == key || (key.len() >= SHORT_ID && self.id.starts_with(key))
    }
}

impl Info {
    /// Whether containerd stores its images.
    pub fn uses_containerd(&self) -> bool {
        let mut status = self.driver_status.iter();
        status.any(|[_, value]| value.starts_with("io.containerd.snapshotter."))
    }

    /// Returns the host's user and group IDs of root in containers. With `--userns-remap`, they name the data directory.
    pub fn remapped_root(&self) -> Option<(u32, u32)> {
        self.security_options
            .iter()
            .find(|it| *it == "name=userns")?;
        let (user, group) = self.root.file_name()?.to_str()?.split_once('.')?;
        user.parse().ok().zip(group.parse().ok())
    }
}

impl Membership {
    pub fn is_member(&self) -> bool {
        !matches!(self.state.as_str(), "" | "inactive")
    }
}

impl Listed {
    /// Whether it mounts one of these files of the host.
    pub fn binds_any(&self, files: &[PathBuf]) -> bool {
        let mut mounts = self.mounts.iter();
        mounts.any(|mount| files.iter().any(|file| mount.has_source(file)))
    }

    /// Returns its name without the slash.
    pub fn name(&self) -> &str {
        // Further names are links of other containers.
        let names = self.names.iter().map(|name| name.trim_start_matches('/'));
        names
            .min_by_key(|name| name.contains('/'))
            .unwrap_or_default()
    }

    /// Whether it has processes.
    pub fn is_started(&self) -> bool {
        !matches!(self.state.as_str(), "created" | "exited" | "dead")
    }
}

/// Ports of the host, by the container's `PORT/PROTOCOL`.
pub type PortMap = BTreeMap<String, Option<Vec<PortBinding>>>;

fn numbered(map: &PortMap) -> Vec<(Protocol, u16, u16)> {
    let ports = map.iter().flat_map(|(key, bindings)| {
        bindings.iter().flatten().filter_map(|binding| {
            let (target, protocol) = key.split_once('/')?;
            let protocol = if protocol == "udp" {
                Protocol::Udp
            } else {
                Protocol::Tcp
            };
            Some((
                protocol,
                target.parse().ok()?,
                binding.host_port.parse().ok()?,
            ))
        })
    });
    // Docker lists a port once for each IP family.
    Vec::from_iter(BTreeSet::from_iter(ports))
}

impl Container {
    /// Returns protocol, target and number of each published port.
    pub fn host_ports(&self) -> Vec<(Protocol, u16, u16)> {
        numbered(&self.network_settings.ports)
    }

    /// Returns the ports that were requested with a number, also before the start.
    pub fn fixed_host_ports(&self) -> Vec<(Protocol, u16, u16)> {
        numbered(&self.host_config.port_bindings)
    }

    pub fn has_health_check(&self) -> bool {
        !matches!(self.state.health.status.as_str(), "" | "none")
    }

    /// Whether its processes exist.
    pub fn is_started(&self) -> bool {
        matches!(self.state.status.as_str(), "running" | "paused")
    }
}

/// A change that Docker reports.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Event {
    #[serde(rename = "Type")]
    pub of: String,
    pub action: String,
    pub actor: Actor,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Actor {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "Attributes", default, deserialize_with = "or_default")]
    pub attributes: BTreeMap<String, String>,
}

/// Go encodes empty maps and lists as `null`.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    source: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(source)?.unwrap_or_default())
}

/// Returns the elements of a list. Docker writes an empty one as `null`, or omits it.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> + Clone {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remapped_root_needs_the_security_option() {
        let root = |option: &str| {
            let info =
                serde_json::json!({"DockerRootDir": "/d/2000.3000", "SecurityOptions": [option]});
            serde_json::from_value::<Info>(info)
                .unwrap()
                .remapped_root()
        };
        assert_eq!(
            (root("name=userns"), root("name=seccomp")),
            (Some((2000, 3000)), None)
        );
    }
}
