//! Describes Docker's containers and bridges for policies and flows.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use weft_api::plugin::{ContainerNamespace, ContainerTask, DockerContainer, DockerPort};
use weft_engine::labels::SERVICE_ID;
use weft_engine::objects::{Container, Network};
use weft_model::{Attachment, Labels};
use weft_policy::labels::{digest, parse_port};

use crate::identity::Identity;
use crate::task_of;

/// Label of a task's container: the digest of the labels in its spec. It has those of its image too.
pub const TASK_DIGEST: &str = "weft.task-digest";

/// Option of a network with the driver `bridge`.
const BRIDGE_NAME: &str = "com.docker.network.bridge.name";

/// Describes the container of a task before its start; `None` if the agent with this run directory has not created it.
pub fn starting_task(run_dir: &Path, container: &Container) -> Option<DockerContainer> {
    let labels: &Labels = &container.config.labels;
    let task = ContainerTask {
        id: task_of(run_dir, &container.name, labels)?,
        service: labels.get(SERVICE_ID)?.parse().ok()?,
    };
    Some(DockerContainer {
        name: container.name.trim_start_matches('/').to_owned(),
        task: Some(task),
        // Earlier releases have set no such label.
        digest: labels
            .get(TASK_DIGEST)
            .cloned()
            .unwrap_or_else(|| digest(labels)),
        ..DockerContainer::default()
    })
}

/// Whether a container runs with a network, and not with the host's.
pub(crate) fn has_namespace(container: &Container) -> bool {
    has_network(container) && !container.network_settings.networks.contains_key("host")
}

fn has_network(container: &Container) -> bool {
    let settings = &container.network_settings;
    // Docker creates no sandbox for a container whose networking is disabled.
    let has_sandbox = !settings.sandbox_key.as_os_str().is_empty();
    let mut names = settings.networks.keys();
    container.is_started() && names.any(|name| name == "host" || name != "none" && has_sandbox)
}

/// Describes a container with the namespace at `netns`, and these `endpoints` on weft's networks. Returns `None` unless it
/// runs with a network.
pub(crate) fn describe(
    run_dir: &Path,
    container: &Container,
    identity: &Identity,
    netns: Option<&Path>,
    endpoints: BTreeSet<String>,
) -> Option<DockerContainer> {
    let networks = &container.network_settings.networks;
    if !has_network(container) {
        return None;
    }
    let others = networks
        .values()
        .filter(|it| !endpoints.contains(&it.endpoint));
    let aliases = Vec::from_iter(others.clone().flat_map(|it| it.aliases.iter().cloned()));
    let named = starting_task(run_dir, container).unwrap_or_else(|| {
        let names = identity.names(&aliases, true);
        DockerContainer {
            name: names.name,
            digest: names.digest.unwrap_or_default(),
            replica_set: names.replica_set,
            ..DockerContainer::default()
        }
    });
    let namespace = if has_namespace(container) {
        let attachment = netns.and_then(attachment);
        attachment.map_or(ContainerNamespace::Unreadable, ContainerNamespace::Own)
    } else {
        ContainerNamespace::Host
    };
    Some(DockerContainer {
        namespace,
        addresses: others
            .flat_map(|it| [&it.ipv4, &it.ipv6])
            .filter_map(|text| text.parse().ok())
            .collect(),
        ports: ports(container),
        endpoints,
        ..named
    })
}

fn attachment(netns: &Path) -> Option<Attachment> {
    let file = netns.metadata().ok()?;
    Some(Attachment {
        path: netns.to_str()?.to_owned(),
        device: file.dev(),
        inode: file.ino(),
        // Docker never reuses the path.
        boot_id: String::new(),
    })
}

fn ports(container: &Container) -> Vec<DockerPort> {
    let ports = container
        .network_settings
        .ports
        .iter()
        .flat_map(|(key, bindings)| {
            bindings.iter().flatten().filter_map(|binding| {
                let (protocol, target) = parse_port(key)?;
                Some(DockerPort {
                    address: binding.host_ip.parse().ok()?,
                    protocol,
                    published: binding.host_port.parse().ok()?,
                    target,
                })
            })
        });
    ports.collect()
}

/// Returns the names that users have chosen for bridges.
pub(crate) fn named_bridges(networks: &[Network]) -> BTreeSet<String> {
    networks
        .iter()
        .filter_map(|it| it.options.get(BRIDGE_NAME))
        .cloned()
        .collect()
}
