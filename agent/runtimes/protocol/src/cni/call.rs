//! Parses a runtime's call: environment variables, and the network configuration on standard input.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::error::{CniError, Code};
use super::version::CniVersion;
use crate::ContainerInterface;

/// A call of the plugin.
#[derive(Debug)]
pub struct Call {
    /// Version of the result.
    pub version: CniVersion,
    /// `CNI_COMMAND`.
    pub command: Command,
    /// Standard input.
    pub config: NetworkConfig,
    /// `CNI_ARGS`.
    pub(super) args: BTreeMap<String, String>,
}

/// What a runtime asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates an interface in this namespace.
    Add(ContainerInterface, PathBuf),
    /// Removes an interface.
    Del(ContainerInterface),
    /// Verifies an interface in this namespace.
    Check(ContainerInterface, PathBuf),
    /// Removes the interfaces of all other containers.
    Gc(Vec<ContainerInterface>),
    /// Asks whether containers can be attached.
    Status,
    /// Asks for the supported versions.
    Version,
}

/// Network configuration, with the runtime's additions. These are decoded on demand, so that a value that fails
/// `ADD` does not fail the following `DEL`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NetworkConfig {
    cni_version: Option<String>,
    name: Option<String>,
    network: Option<String>,
    /// The agent's socket, if it is not the usual one.
    pub socket: Option<PathBuf>,
    /// Settings of one container, as far as the configuration's `capabilities` request them.
    pub runtime_config: Value,
    pub(super) args: Value,
    pub(super) prev_result: Value,
    #[serde(
        rename = "cni.dev/valid-attachments",
        deserialize_with = "null_is_empty"
    )]
    valid_attachments: Option<Vec<ValidAttachment>>,
}

#[derive(Debug, Deserialize)]
struct ValidAttachment {
    #[serde(rename = "containerID")]
    container_id: String,
    ifname: String,
}

impl NetworkConfig {
    /// Name of the configuration.
    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    /// Name or id of weft's network.
    pub fn network(&self) -> &str {
        self.network.as_deref().unwrap_or_else(|| self.name())
    }

    /// The requested version, or the latest one to report an error about the version.
    pub fn version(&self) -> Result<CniVersion, CniError> {
        let wanted = self.cni_version.as_deref().unwrap_or("0.1.0");
        wanted.parse().map_err(|()| {
            let all = CniVersion::ALL.map(CniVersion::text).join(", ");
            let message = format!("cniVersion {wanted:?} is not supported; use one of {all}");
            CniError::new(Code::IncompatibleVersion, message)
        })
    }
}

/// Parses the configuration. Only `VERSION` may omit it.
pub fn config(input: &[u8]) -> Result<NetworkConfig, CniError> {
    if input.trim_ascii().is_empty() {
        return Ok(NetworkConfig::default());
    }
    crate::decode(input).map_err(|why| CniError::new(Code::Decoding, why))
}

/// Decodes the part of the configuration under `key`, which may be missing.
pub(super) fn part<T: DeserializeOwned + Default>(key: &str, value: &Value) -> Result<T, CniError> {
    let part = Option::deserialize(value).map(Option::unwrap_or_default);
    part.map_err(|error| CniError::new(Code::Decoding, format!("`{key}` is invalid: {error}")))
}

/// Go writes an empty list as `null`.
fn null_is_empty<'de, D: Deserializer<'de>>(
    list: D,
) -> Result<Option<Vec<ValidAttachment>>, D::Error> {
    Ok(Some(Option::deserialize(list)?.unwrap_or_default()))
}

/// Parses a call. `variable` returns environment variables.
pub fn call(
    variable: &dyn Fn(&str) -> Option<String>,
    config: NetworkConfig,
) -> Result<Call, CniError> {
    let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
    let wanted = variable("CNI_COMMAND").unwrap_or_default();
    if wanted == "VERSION" {
        return Ok(Call {
            version: config.version().unwrap_or(CniVersion::LATEST),
            command: Command::Version,
            config,
            args: BTreeMap::new(),
        });
    }
    let version = config.version()?;
    if config.network().is_empty() {
        let message = "the network configuration has neither `network` nor `name`";
        return Err(CniError::new(Code::InvalidConfig, message));
    }
    let needs = |first: CniVersion| match version >= first {
        true => Ok(()),
        false => Err(CniError::new(
            Code::IncompatibleVersion,
            format!("{wanted} needs cniVersion {} or later", first.text()),
        )),
    };
    let required = |name: &str| {
        variable(name).ok_or_else(|| {
            CniError::new(Code::InvalidEnvironment, format!("{wanted} needs {name}"))
        })
    };
    let interface = || -> Result<_, CniError> {
        Ok(ContainerInterface {
            container: required("CNI_CONTAINERID")?,
            ifname: required("CNI_IFNAME")?,
            network: config.network().to_owned(),
        })
    };
    let command = match wanted.as_str() {
        "ADD" => Command::Add(interface()?, required("CNI_NETNS")?.into()),
        "DEL" => Command::Del(interface()?),
        "CHECK" => {
            needs(CniVersion::V0_4_0)?;
            Command::Check(interface()?, required("CNI_NETNS")?.into())
        }
        "GC" => {
            needs(CniVersion::V1_1_0)?;
            Command::Gc(valid_attachments(&config)?)
        }
        "STATUS" => {
            needs(CniVersion::V1_1_0)?;
            Command::Status
        }
        _ => {
            let message = format!(
                "CNI_COMMAND {wanted:?} is unknown; use ADD, DEL, CHECK, GC, STATUS or VERSION"
            );
            return Err(CniError::new(Code::InvalidEnvironment, message));
        }
    };
    Ok(Call {
        version,
        command,
        config,
        args: arguments(&variable("CNI_ARGS").unwrap_or_default()),
    })
}

/// Without the list, every container would lose its endpoint, so it must be present.
fn valid_attachments(config: &NetworkConfig) -> Result<Vec<ContainerInterface>, CniError> {
    let Some(valid) = &config.valid_attachments else {
        let message = "GC needs `cni.dev/valid-attachments` in the network configuration";
        return Err(CniError::new(Code::InvalidConfig, message));
    };
    let valid = valid.iter().map(|valid| ContainerInterface {
        container: valid.container_id.clone(),
        ifname: valid.ifname.clone(),
        network: config.network().to_owned(),
    });
    Ok(valid.collect())
}

/// Parses `KEY=VALUE;..`. Unknown keys are ignored: runtimes pass their own.
fn arguments(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
    pairs
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}
