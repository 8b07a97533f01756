//! Calls of Docker's network plugin protocol: decodes requests and encodes answers.
#![deny(clippy::disallowed_methods, reason = "a pure conversion")]

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::str::FromStr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_model::{LABEL_TASK, MacAddr, Network};

/// Option of a Docker network: the weft network that it stands for.
pub(super) const NETWORK: &str = "weft.network";
/// Option of Docker networks that the agent created.
pub(super) const MANAGED: &str = "weft.managed";
/// Driver option of an endpoint: its IPv4 address.
pub const OPTION_IP: &str = "weft.ip";
/// Driver option of an endpoint: its IPv6 address.
pub const OPTION_IP6: &str = "weft.ip6";
/// Command that creates a weft network from Docker's side.
const CREATE: &str = "docker network create -d weft --ipam-driver null -o weft.network=NAME NAME";
/// Key of the options that `docker network create -o` sets.
const GENERIC: &str = "com.docker.network.generic";
const IFNAME: &str = "com.docker.network.endpoint.ifname";
const INTERNAL: &str = "com.docker.network.internal";

/// A call of the plugin protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Call {
    /// First call: the kinds of driver that the plugin has.
    Activate,
    /// Whether networks belong to one host or to a swarm.
    GetCapabilities,
    /// `docker network create`.
    CreateNetwork(CreateNetwork),
    /// `docker network rm`. Docker ignores errors.
    DeleteNetwork {
        /// Docker's id of the network.
        network: String,
    },
    /// A container starts or connects: requests its addresses.
    CreateEndpoint(CreateEndpoint),
    /// Connects the endpoint to a container's namespace, which may not exist yet.
    Join(Join),
    /// The container stops or disconnects.
    Leave {
        /// Docker's id of the endpoint.
        endpoint: String,
    },
    /// Follows [`Call::Leave`], or a failure after [`Call::CreateEndpoint`].
    DeleteEndpoint {
        /// Docker's id of the endpoint.
        endpoint: String,
    },
    /// Additional information that Docker discards. From Docker 28 on, it is the last call before a container's
    /// program starts.
    EndpointOperInfo {
        /// Docker's id of the endpoint.
        endpoint: String,
    },
    /// A notification without effect on weft.
    Notification,
}

/// Request for a Docker network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CreateNetwork {
    /// Docker's id of the network.
    pub(super) id: String,
    /// Name of the weft network.
    pub(super) network: String,
    /// Without external connectivity.
    pub(super) internal: bool,
    /// Whether the agent itself creates it for an existing weft network.
    pub(super) managed: bool,
}

/// Request for the addresses of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CreateEndpoint {
    /// Docker's id of the network.
    pub(super) network: String,
    /// Docker's id of the endpoint.
    pub(super) endpoint: String,
    pub(super) ip: Option<Ipv4Addr>,
    pub(super) ip6: Option<Ipv6Addr>,
    pub(super) mac: Option<MacAddr>,
    /// Name that the user chose for the interface.
    pub(super) ifname: Option<String>,
    /// Value of the driver option by which the executor names a task.
    pub(super) task: Option<String>,
}

/// Request to connect a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Join {
    /// Docker's id of the network.
    pub(super) network: String,
    /// Docker's id of the endpoint.
    pub(super) endpoint: String,
    /// Path of the container's network namespace.
    pub(super) sandbox: PathBuf,
}

/// Why a request is refused.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refused {
    /// Unknown method. Docker expects status 404.
    Unknown,
    /// Invalid request, with the remedy.
    Invalid(String),
}

/// Addresses of a new endpoint. Docker refuses values for fields that it has set itself.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Interface {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) address: String,
    #[serde(rename = "AddressIPv6", skip_serializing_if = "String::is_empty")]
    pub(super) address_ipv6: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) mac_address: String,
}

impl CreateEndpoint {
    /// Returns the address from which weft would derive the requested MAC address on a network. Tools that recreate a
    /// container copy its MAC address, and Docker passes it on like a chosen one.
    pub(super) fn address_of_mac(&self, network: &Network) -> Option<Ipv4Addr> {
        let mac @ MacAddr([_, _, a, b, c, d]) = self.mac?;
        let address = Ipv4Addr::new(a, b, c, d);
        let is_derived = mac == MacAddr::from_ipv4(address);
        (is_derived && network.subnet_of(address.into()).is_some()).then_some(address)
    }
}

impl Call {
    /// Decodes a request. `method` is the path without its leading slash.
    pub(super) fn decode(method: &str, body: &[u8]) -> Result<Self, Refused> {
        match method {
            "Plugin.Activate" => return Ok(Self::Activate),
            "NetworkDriver.GetCapabilities" => return Ok(Self::GetCapabilities),
            _ => {}
        }
        let Some(method) = method.strip_prefix("NetworkDriver.") else {
            return Err(Refused::Unknown);
        };
        let of_endpoint = || decode::<EndpointBody>(body).map(|body| body.endpoint);
        Ok(match method {
            "CreateNetwork" => Self::CreateNetwork(decode::<NetworkBody>(body)?.read()?),
            "DeleteNetwork" => Self::DeleteNetwork {
                network: decode::<NetworkBody>(body)?.id,
            },
            "CreateEndpoint" => Self::CreateEndpoint(decode::<EndpointBody>(body)?.read()?),
            "Join" => {
                let body: EndpointBody = decode(body)?;
                Self::Join(Join {
                    network: body.network,
                    endpoint: body.endpoint,
                    sandbox: body.sandbox,
                })
            }
            "Leave" => Self::Leave {
                endpoint: of_endpoint()?,
            },
            "DeleteEndpoint" => Self::DeleteEndpoint {
                endpoint: of_endpoint()?,
            },
            "EndpointOperInfo" => Self::EndpointOperInfo {
                endpoint: of_endpoint()?,
            },
            "DiscoverNew"
            | "DiscoverDelete"
            | "ProgramExternalConnectivity"
            | "RevokeExternalConnectivity" => Self::Notification,
            _ => return Err(Refused::Unknown),
        })
    }
}

/// Docker repeats a call without its body after the plugin has died.
fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refused> {
    if body.is_empty() {
        let repeat = "the weft agent restarted during this operation; repeat it";
        return Err(Refused::Invalid(repeat.to_owned()));
    }
    serde_json::from_slice(body)
        .map_err(|error| Refused::Invalid(format!("invalid plugin request: {error}")))
}

#[derive(Deserialize)]
struct NetworkBody {
    #[serde(rename = "NetworkID")]
    id: String,
    #[serde(rename = "IPv4Data")]
    ipv4: Option<Vec<Pool>>,
    #[serde(rename = "IPv6Data")]
    ipv6: Option<Vec<Pool>>,
    #[serde(rename = "Options")]
    options: Option<BTreeMap<String, Value>>,
}

#[derive(Deserialize)]
struct Pool {
    #[serde(rename = "AddressSpace", default)]
    space: String,
}

impl NetworkBody {
    fn read(self) -> Result<CreateNetwork, Refused> {
        let pools = [self.ipv4, self.ipv6].into_iter().flatten().flatten();
        if pools.into_iter().any(|pool| pool.space != "null") {
            return Err(Refused::Invalid(format!(
                "weft assigns the addresses of its networks; add --ipam-driver null and omit --subnet: {CREATE}"
            )));
        }
        let options = self.options.unwrap_or_default();
        let flag = |key| options.get(key).is_some_and(|value| value == true);
        let generic = options.get(GENERIC).and_then(Value::as_object);
        let mut network = None;
        let mut managed = false;
        for (key, value) in generic.into_iter().flatten() {
            match key.as_str() {
                NETWORK => network = value.as_str().map(str::to_owned),
                MANAGED => managed = true,
                _ => {
                    return Err(Refused::Invalid(format!(
                        "option `{}` is unknown; only weft.network=NAME is accepted, and \
                         'weft network create --help' lists the settings of a network",
                        key.escape_debug()
                    )));
                }
            }
        }
        let network = network.filter(|name| !name.is_empty()).ok_or_else(|| {
            Refused::Invalid(format!("option weft.network is missing; use {CREATE}"))
        })?;
        Ok(CreateNetwork {
            id: self.id,
            network,
            internal: flag(INTERNAL),
            managed,
        })
    }
}

#[derive(Deserialize)]
struct EndpointBody {
    #[serde(rename = "NetworkID")]
    network: String,
    #[serde(rename = "EndpointID")]
    endpoint: String,
    #[serde(rename = "SandboxKey", default)]
    sandbox: PathBuf,
    #[serde(rename = "Interface")]
    interface: Option<InterfaceBody>,
    #[serde(rename = "Options")]
    options: Option<BTreeMap<String, Value>>,
}

#[derive(Deserialize)]
struct InterfaceBody {
    #[serde(rename = "MacAddress", default)]
    mac: String,
}

impl EndpointBody {
    fn read(self) -> Result<CreateEndpoint, Refused> {
        let options = self.options.unwrap_or_default();
        let known = |key: &str| [OPTION_IP, OPTION_IP6, LABEL_TASK].contains(&key);
        let mut unknown = options.keys().filter(|key| key.starts_with("weft."));
        if let Some(key) = unknown.find(|key| !known(key)) {
            return Err(Refused::Invalid(format!(
                "driver option `{}` is unknown; use weft.ip=ADDRESS or weft.ip6=ADDRESS",
                key.escape_debug()
            )));
        }
        let mac = self.interface.map(|interface| interface.mac);
        let mac = mac.filter(|text| !text.is_empty());
        Ok(CreateEndpoint {
            ip: address(&options, OPTION_IP, "10.0.1.9")?,
            ip6: address(&options, OPTION_IP6, "fd00::9")?,
            mac: mac
                .map(|text| text.parse())
                .transpose()
                .map_err(Refused::Invalid)?,
            task: options
                .get(LABEL_TASK)
                .and_then(Value::as_str)
                .map(str::to_owned),
            ifname: options
                .get(IFNAME)
                .and_then(Value::as_str)
                .map(str::to_owned),
            network: self.network,
            endpoint: self.endpoint,
        })
    }
}

fn address<A: FromStr>(
    options: &BTreeMap<String, Value>,
    key: &str,
    example: &str,
) -> Result<Option<A>, Refused> {
    let Some(value) = options.get(key) else {
        return Ok(None);
    };
    let parsed = value.as_str().and_then(|text| text.parse().ok());
    parsed.map(Some).ok_or_else(|| {
        Refused::Invalid(format!(
            "driver option {key}={value} is not an address; write it like {key}={example}"
        ))
    })
}

#[cfg(test)]
mod tests;
