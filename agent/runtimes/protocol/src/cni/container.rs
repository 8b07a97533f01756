//! Reads the settings of a container from a call.

use serde::Deserialize;
use serde_json::Value;

use super::call::{Call, Command, part};
use super::error::{CniError, Code};
use crate::{Container, PortRange, SERVICE, address};

/// Argument with the name of a pod, or of a container of Podman.
const POD_NAME: &str = "K8S_POD_NAME";
const POD_NAMESPACE: &str = "K8S_POD_NAMESPACE";
const NERDCTL_NAME: &str = "NERDCTL_CNI_DHCP_HOSTNAME";
const ANNOTATIONS: &str = "io.kubernetes.cri.pod-annotations";

/// Go ignores the case of keys, so runtimes differ in it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PortMapping {
    #[serde(alias = "HostPort")]
    host_port: u16,
    #[serde(alias = "ContainerPort")]
    container_port: u16,
    #[serde(alias = "Protocol")]
    protocol: Option<String>,
    #[serde(alias = "hostIP", alias = "HostIP", alias = "HostIp", alias = "hostip")]
    host_ip: Option<String>,
}

impl Call {
    /// Returns what the runtime requests.
    pub fn container(&self) -> Result<Container, CniError> {
        let runtime = &self.config.runtime_config;
        let argument = |key: &str| self.args.get(key).cloned();
        let text = |key: &str, value: &Value| {
            part::<String>(key, value).map(|text| Some(text).filter(|text| !text.is_empty()))
        };
        // Podman lists the aliases of each network.
        let aliases = match &runtime["aliases"] {
            by_network @ Value::Object(_) => &by_network[self.config.name()],
            list => list,
        };
        let mut container = Container {
            name: argument(POD_NAME).or_else(|| argument(NERDCTL_NAME)),
            namespace: argument(POD_NAMESPACE).filter(|_| !self.is_of_podman()),
            aliases: part("aliases", aliases)?,
            mac: text("mac", &runtime["mac"])?
                .or(text("args.cni.mac", &self.config.args["cni"]["mac"])?)
                .or_else(|| argument("MAC")),
            service: text(SERVICE, &runtime[ANNOTATIONS][SERVICE])?.or_else(|| argument(SERVICE)),
            ..Container::default()
        };
        for text in self.addresses()? {
            address(&text)
                .and_then(|ip| container.set_address(ip))
                .map_err(invalid)?;
        }
        for port in part::<Vec<PortMapping>>("portMappings", &runtime["portMappings"])? {
            let (protocol, ip) = (port.protocol.unwrap_or_default(), port.host_ip.as_deref());
            let port = PortRange::single(&protocol, ip, port.host_port, port.container_port);
            container.ports.push(port.map_err(invalid)?);
        }
        Ok(container)
    }

    /// Whether Podman adds a container. It passes a pod's name, but no namespace; version 3 repeats the name there.
    pub(super) fn is_of_podman(&self) -> bool {
        let has_long_id = matches!(&self.command, Command::Add(of, _) if of.container.len() == 64);
        let lacks_namespace = |name| self.args.get(POD_NAMESPACE).is_none_or(|it| it == name);
        has_long_id
            && self.args.get(POD_NAME).is_some_and(lacks_namespace)
            && !self.args.contains_key("K8S_POD_UID")
    }

    /// Returns the requested addresses, from the first source that has any.
    fn addresses(&self) -> Result<Vec<String>, CniError> {
        let listed = self
            .args
            .get("IP")
            .into_iter()
            .flat_map(|all| all.split(','));
        let sources: [Vec<String>; 3] = [
            part("ips", &self.config.runtime_config["ips"])?,
            part("args.cni.ips", &self.config.args["cni"]["ips"])?,
            listed.map(str::to_owned).collect(),
        ];
        Ok(sources
            .into_iter()
            .find(|all| !all.is_empty())
            .unwrap_or_default())
    }
}

fn invalid(message: String) -> CniError {
    CniError::new(Code::InvalidConfig, message)
}
