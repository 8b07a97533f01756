//! Objects of Docker's API, reduced to the fields that weft reads.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Deserializer};
use weft_model::Labels;
use weft_model::name::SHORT_ID;

/// A network of Docker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Network {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) driver: String,
    #[serde(default)]
    pub(super) internal: bool,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) options: BTreeMap<String, String>,
    /// Connected containers by id; `ep-` and the endpoint's id while one connects. Only when inspected.
    #[serde(default, deserialize_with = "or_default")]
    pub(super) containers: BTreeMap<String, Connected>,
}

/// A container on a network.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Connected {
    #[serde(rename = "Name")]
    pub(super) name: String,
    #[serde(rename = "EndpointID")]
    pub(super) endpoint: String,
}

/// A container in a list.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Listed {
    pub(super) id: String,
    /// With leading slashes.
    #[serde(default, deserialize_with = "or_default")]
    pub(super) names: Vec<String>,
    /// `running`, `exited`, ..
    #[serde(default)]
    pub(super) state: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) labels: Labels,
    #[serde(rename = "ImageID", default)]
    pub(super) image: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) host_config: HostConfig,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) network_settings: NetworkSettings,
}

/// An image when inspected.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Image {
    #[serde(default, deserialize_with = "or_default")]
    pub(super) config: ContainerConfig,
}

/// Information about the engine.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Info {
    #[serde(rename = "DockerRootDir")]
    pub(super) root: PathBuf,
}

/// A container when inspected.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Container {
    pub(super) id: String,
    /// With a leading slash.
    pub(super) name: String,
    /// Id of its image.
    pub(super) image: String,
    /// The file that it sees as `/etc/hosts`.
    pub(super) hosts_path: PathBuf,
    pub(super) config: ContainerConfig,
    pub(super) state: ContainerState,
    pub(super) host_config: HostConfig,
    pub(super) network_settings: NetworkSettings,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ContainerConfig {
    pub(super) hostname: String,
    /// Name or number; empty for `SIGTERM`.
    #[serde(deserialize_with = "or_default")]
    pub(super) stop_signal: String,
    /// Includes those of the image.
    #[serde(deserialize_with = "or_default")]
    pub(super) labels: Labels,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ContainerState {
    /// `running`, `paused`, `restarting`, `exited`, ..
    pub(super) status: String,
    /// Why it could not be started; empty otherwise.
    pub(super) error: String,
    #[serde(deserialize_with = "or_default")]
    pub(super) health: Health,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Health {
    /// `starting`, `healthy` or `unhealthy`; empty or `none` without a health check.
    pub(super) status: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct HostConfig {
    /// `container:` and a name or id, if it uses the namespace of another container.
    pub(super) network_mode: String,
    /// Only when inspected.
    pub(super) restart_policy: RestartPolicy,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct RestartPolicy {
    pub(super) name: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct NetworkSettings {
    /// Path of the network namespace; empty while the container is stopped.
    pub(super) sandbox_key: PathBuf,
    /// By the network's name, or by its id until the first start.
    #[serde(deserialize_with = "or_default")]
    pub(super) networks: BTreeMap<String, Connection>,
}

/// A container's connection to a network.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Connection {
    #[serde(rename = "NetworkID")]
    pub(super) network: String,
    /// Empty while the container is stopped.
    #[serde(rename = "EndpointID")]
    pub(super) endpoint: String,
    #[serde(rename = "Aliases", deserialize_with = "or_default")]
    pub(super) aliases: Vec<String>,
    #[serde(rename = "DriverOpts", deserialize_with = "or_default")]
    pub(super) options: BTreeMap<String, String>,
    #[serde(rename = "IPAMConfig", deserialize_with = "or_default")]
    pub(super) requested: RequestedAddresses,
}

/// Values of `--ip` and `--ip6`; empty without them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RequestedAddresses {
    #[serde(rename = "IPv4Address")]
    pub(super) ipv4: String,
    #[serde(rename = "IPv6Address")]
    pub(super) ipv6: String,
}

impl Network {
    /// Whether a key of [`NetworkSettings::networks`] means this network.
    pub(super) fn is_called(&self, key: &str) -> bool {
        self.name == key || (key.len() >= SHORT_ID && self.id.starts_with(key))
    }
}

impl Container {
    /// Whether its processes exist.
    pub(super) fn is_started(&self) -> bool {
        matches!(self.state.status.as_str(), "running" | "paused")
    }
}

/// A change that Docker reports.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Event {
    #[serde(rename = "Type")]
    pub(super) of: String,
    pub(super) action: String,
    pub(super) actor: Actor,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Actor {
    #[serde(rename = "ID")]
    pub(super) id: String,
    #[serde(rename = "Attributes", default, deserialize_with = "or_default")]
    pub(super) attributes: BTreeMap<String, String>,
}

/// Go encodes empty maps and lists as `null`.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    source: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(source)?.unwrap_or_default())
}
