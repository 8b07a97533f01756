//! Parses a runtime's call: environment variables, and the network configuration on standard input.

#![deny(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;

use super::error::{CniError, Code};
use super::version::CniVersion;
use crate::runtime::ContainerInterface;

/// A call of the plugin.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) version: CniVersion,
    pub(super) command: Command,
    pub(super) config: NetworkConfig,
    /// `CNI_ARGS`.
    pub(super) args: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    Add {
        interface: ContainerInterface,
        netns: PathBuf,
    },
    Del {
        interface: ContainerInterface,
    },
    Check {
        interface: ContainerInterface,
    },
    /// Removes the endpoints of all other containers.
    Gc {
        valid: Vec<ContainerInterface>,
    },
    Status,
    Version,
}

/// Network configuration, with the runtime's additions.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NetworkConfig {
    cni_version: Option<String>,
    name: Option<String>,
    network: Option<String>,
    /// The agent's socket, if it is not the usual one.
    pub(super) socket: Option<PathBuf>,
    runtime_config: Option<RuntimeConfig>,
    #[serde(rename = "cni.dev/valid-attachments")]
    valid_attachments: Option<Vec<ValidAttachment>>,
}

/// Settings of one container, as far as the configuration's `capabilities` request them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RuntimeConfig {
    pub(super) ips: Option<Vec<String>>,
    pub(super) mac: Option<String>,
    /// DNS names by network configuration.
    pub(super) aliases: Option<BTreeMap<String, Option<Vec<String>>>>,
    /// Passed on to `portmap`.
    pub(super) port_mappings: Option<Vec<Value>>,
    #[serde(rename = "io.kubernetes.cri.pod-annotations")]
    pub(super) annotations: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize)]
struct ValidAttachment {
    #[serde(rename = "containerID")]
    container_id: String,
    ifname: String,
}

impl NetworkConfig {
    /// Name of the configuration.
    pub(super) fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    /// Name or id of weft's network.
    pub(super) fn network(&self) -> &str {
        self.network.as_deref().unwrap_or_else(|| self.name())
    }

    pub(super) fn runtime(&self) -> RuntimeConfig {
        self.runtime_config.clone().unwrap_or_default()
    }

    /// The requested version, or the latest one to report an error about the version.
    pub(super) fn version(&self) -> Result<CniVersion, CniError> {
        let wanted = self.cni_version.as_deref().unwrap_or("0.1.0");
        wanted.parse().map_err(|()| {
            let all = CniVersion::ALL.map(CniVersion::text).join(", ");
            let message = format!("cniVersion {wanted:?} is not supported; use one of {all}");
            CniError::new(Code::IncompatibleVersion, message)
        })
    }
}

/// Parses the configuration. Only `VERSION` may omit it.
pub(super) fn config(input: &[u8]) -> Result<NetworkConfig, CniError> {
    if input.trim_ascii().is_empty() {
        return Ok(NetworkConfig::default());
    }
    serde_json::from_slice(input).map_err(|error| {
        let message = format!("invalid network configuration on standard input: {error}");
        CniError::new(Code::Decoding, message)
    })
}

/// Parses a call. `variable` returns environment variables.
pub(super) fn call(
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
        })
    };
    let command = match wanted.as_str() {
        "ADD" => Command::Add {
            interface: interface()?,
            netns: required("CNI_NETNS")?.into(),
        },
        "DEL" => Command::Del {
            interface: interface()?,
        },
        "CHECK" => {
            needs(CniVersion::V0_4_0)?;
            Command::Check {
                interface: interface()?,
            }
        }
        "GC" => {
            needs(CniVersion::V1_1_0)?;
            Command::Gc {
                valid: valid_attachments(&config)?,
            }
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
