//! Writes settings that nodes have kept after a restore into the spec of a service, so that its next update has them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_model::workload::{Definition, Hidden, WorkloadCommand, Workloads};
use weft_model::{
    KeptSetting, LABEL_COVERS_BRIDGES, LabelKind, POLICY_LABELS, PublishMode, PublishedPort,
    ServiceId,
};
use weft_policy::labels;
use weft_tasks::spec::{PortConfig, Spec};
use weft_tasks::version::Versions;

use crate::api::PUBLISH_IP;

/// Returns the update that gives a service a kept setting; `None` if its spec cannot express that.
pub fn adoption(
    workloads: &Workloads,
    id: ServiceId,
    setting: &KeptSetting,
) -> Option<WorkloadCommand> {
    let workload = workloads.services.get(&id)?;
    let mut definition = Definition::clone(workloads.current(id)?);
    let mut spec = Versions::of(workloads).current(workload)?.spec.clone();
    match setting {
        KeptSetting::ClosedTaskPorts(_, closed) => {
            let is_closed = |port: &PortConfig| {
                port.publish_mode == Some(PublishMode::Host)
                    && port.key().is_some_and(|key| closed.contains(&key))
            };
            spec.endpoint_spec
                .as_mut()?
                .ports
                .retain(|port| !is_closed(port));
        }
        // Published ports need a network, which only a deployment adds.
        KeptSetting::Ports(_, ports)
            if ports.is_empty() || !definition.service.networks.is_empty() =>
        {
            set_ingress_ports(&mut spec, ports);
            definition.service.ports.clone_from(ports);
        }
        KeptSetting::Labels(_, LabelKind::Policy, kept) => {
            for given in [&mut spec.labels, &mut definition.service.labels] {
                given.retain(|key, _| !POLICY_LABELS.contains(&key.as_str()));
                given.extend(kept.clone());
            }
            definition.service.labels.remove(LABEL_COVERS_BRIDGES);
            definition.service.labels.extend(labels::coverage(kept));
        }
        _ => return None,
    }
    definition.spec = Hidden(spec.to_json().into());
    Some(WorkloadCommand::Put {
        base: Some(workload.stamp.version),
        definition: Box::new(definition),
    })
}

/// A service has each port of its spec on each address in the label [`PUBLISH_IP`].
fn set_ingress_ports(spec: &mut Spec, ports: &[PublishedPort]) {
    let addresses: BTreeSet<IpAddr> = ports.iter().filter_map(|port| port.ip).collect();
    spec.labels.remove(PUBLISH_IP);
    if !addresses.is_empty() {
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        spec.labels
            .insert(PUBLISH_IP.to_owned(), addresses.join(","));
    }
    let configs = &mut spec.endpoint_spec.get_or_insert_default().ports;
    configs.retain(|port| port.publish_mode == Some(PublishMode::Host));
    let of_first_address = ports.iter().filter(|port| port.ip == ports[0].ip);
    configs.extend(of_first_address.map(|port| PortConfig {
        protocol: Some(port.protocol),
        target_port: port.target,
        published_port: port.published,
        publish_mode: Some(PublishMode::Ingress),
        ..PortConfig::default()
    }));
}
