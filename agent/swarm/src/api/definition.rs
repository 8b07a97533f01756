//! Resolves a spec against the cluster, and derives the service that it implies.

mod data;
mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use hyper::StatusCode;
use serde::de::DeserializeOwned;
use weft_api::lookup;
use weft_api::types::{Affinity, NetworkCreateRequest};
use weft_base::duration;
use weft_model::command::ServiceSpec;
use weft_model::name::is_alias;
use weft_model::protocol::Feature;
use weft_model::workload::{Definition, FileKind, Hidden};
use weft_model::{
    FileId, LABEL_PREFER, LABEL_WORKLOAD, NetworkId, POLICY_LABELS, Protocol, PublishMode,
    PublishedPort, Revision, ServiceId, ServiceSettings, SourceMode, TASK_NETWORK, View,
    aliases_label, check_preference, limits,
};
use weft_tasks::options::{self, label};
use weft_tasks::spec::{PortConfig, Spec};
use weft_tasks::version::Version;
use weft_tasks::{short_line, volumes};

use super::call::{Answer, Call, Failure};
use super::cluster::Cluster;
use super::identity::{self, BUILT_IN};
use super::images::Pinning;
use crate::shared::Shared;

const SCHEDULER: &str = "weft.scheduler";
const AFFINITY: &str = "weft.affinity";
const DRAIN_TIMEOUT: &str = "weft.drain-timeout";
const IDLE_TIMEOUT: &str = "weft.idle-timeout";
const SOURCE: &str = "weft.source";
pub(crate) const PUBLISH_IP: &str = "weft.publish-ip";

pub(super) async fn define(
    call: &Call,
    cluster: &Cluster,
    id: ServiceId,
    mut spec: Spec,
    registry_auth: Hidden,
    warnings: &mut Vec<String>,
) -> Answer<Box<Definition>> {
    let row = cluster.workloads.services.get(&id);
    let stored = row.and_then(|row| cluster.versions.current(row));
    let pinning = Pinning::new(call, cluster, stored, &mut spec);
    let (shared, mut service) = (&call.shared, service(id, &spec)?);
    resolve_engine_ids(shared, &cluster.view, &mut spec).await?;
    resolve_networks(&cluster.view, &mut spec, &mut service)?;
    // Clients that send networks at the top also read them there.
    if !spec.networks.is_empty() {
        spec.networks.clone_from(&spec.task_template.networks);
    }
    let files = resolve_files(cluster, &mut spec)?;
    check_counts(cluster, &spec, &service)?;
    check_host_ports(cluster, &spec, id)?;
    warnings.extend(policy::add_labels(&cluster.view, &spec, &mut service)?);
    warnings.extend(Version::ignored_preferences(&spec).chain(unknown_labels(&spec)));
    warnings.extend(unknown_homes(&cluster.view, &spec));
    warnings.extend(volumes::start_first_warning(&spec));
    warnings.extend(data::failover_warning(cluster, &spec));
    if service.networks.is_empty() && !service.ports.is_empty() {
        service.networks.push(task_network(shared).await?);
    }
    let mut definition = Box::new(Definition {
        spec: Hidden(spec.to_json().into()),
        registry_auth,
        service,
        files,
        pin: None,
        is_safe_by_default: true,
        release: None,
    });
    warnings.extend(pinning.apply(spec, &mut definition).await?);
    Ok(definition)
}

fn unknown_labels(spec: &Spec) -> Option<String> {
    let known = [
        &[
            SCHEDULER,
            AFFINITY,
            DRAIN_TIMEOUT,
            IDLE_TIMEOUT,
            SOURCE,
            PUBLISH_IP,
            LABEL_PREFER,
        ][..],
        &options::LABELS,
        &POLICY_LABELS,
    ]
    .concat();
    let unknown = spec
        .labels
        .keys()
        .filter(|key| !known.contains(&key.as_str()));
    let ignored = unknown
        .chain(spec.container().labels.keys())
        .filter(|key| key.starts_with("weft."));
    let ignored = ignored.cloned().collect::<Vec<_>>().join(", ");
    (!ignored.is_empty()).then(|| short_line(&format!(
        "label {ignored} is ignored: weft reads only these labels of the service (deploy.labels): {}", known.join(", ")
    )))
}

/// The node may join later, so the spec is valid.
fn unknown_homes(view: &View, spec: &Spec) -> Option<String> {
    let is_known = |name: &str| {
        view.nodes
            .values()
            .any(|node| node.name.eq_ignore_ascii_case(name))
    };
    let names = spec.labels.get(options::HOME)?.split(',').map(str::trim);
    let unknown: Vec<&str> = names
        .filter(|name| !name.is_empty() && !is_known(name))
        .collect();
    (!unknown.is_empty()).then(|| {
        short_line(&format!(
            "label {} names the unknown node {}; 'docker node ls' lists the names",
            options::HOME,
            unknown.join(", ")
        ))
    })
}

fn variant<T: DeserializeOwned>(text: &str) -> serde_json::Result<T> {
    serde_json::from_value(text.into())
}

/// Returns the addresses of the published ports; `None` stands for all.
fn publish_ips(spec: &Spec) -> Result<Vec<Option<IpAddr>>, String> {
    let parse = |text: &str| {
        if spec.ports(PublishMode::Host).next().is_some() {
            return Err(
                "Docker publishes ports with mode host on all addresses; use mode ingress, or omit the label",
            );
        }
        let addresses = text.split(',').map(|it| it.trim().parse().map(Some));
        let addresses: Result<Vec<_>, _> = addresses.collect();
        addresses.map_err(|_| "write floating IPs or addresses of nodes, separated by commas")
    };
    Ok(label(&spec.labels, PUBLISH_IP, parse)?.unwrap_or_else(|| vec![None]))
}

/// Returns the service without networks.
fn service(id: ServiceId, spec: &Spec) -> Result<ServiceSpec, String> {
    let labels = &spec.labels;
    check_preference(labels)?;
    let preference = labels
        .get(LABEL_PREFER)
        .map(|value| (LABEL_PREFER.to_owned(), value.clone()));
    let source = label(labels, SOURCE, variant::<SourceMode>)?;
    let published = |port: &PortConfig, ip| PublishedPort {
        published: port.published_port,
        target: port.target_port,
        protocol: port.protocol.unwrap_or_default(),
        mode: PublishMode::Ingress,
        ip,
        source: source
            .filter(|source| *source != SourceMode::ProxyV2 || port.protocol != Some(Protocol::Udp))
            .unwrap_or_default(),
        allow_from: Vec::new(),
        force: false,
    };
    // The ports of the first address come first, where answers look for the assigned numbers.
    let ports = publish_ips(spec)?.into_iter().flat_map(|ip| {
        let ports = spec.ports(PublishMode::Ingress);
        ports.map(move |port| published(port, ip))
    });
    let drain = label(labels, DRAIN_TIMEOUT, |text| {
        duration::millis(text, &limits::DRAIN_TIMEOUTS_MS)
    })?;
    let idle = label(labels, IDLE_TIMEOUT, |text| {
        duration::seconds(text, &limits::IDLE_TIMEOUTS_S)
    })?;
    Ok(ServiceSpec {
        id,
        name: spec.name.clone(),
        networks: Vec::new(),
        ports: ports.collect(),
        mode: spec
            .endpoint_spec
            .as_ref()
            .and_then(|endpoint| endpoint.mode)
            .unwrap_or_default(),
        settings: ServiceSettings {
            scheduler: label(labels, SCHEDULER, variant)?.unwrap_or_default(),
            affinity: label(labels, AFFINITY, str::parse::<Affinity>)?
                .unwrap_or_default()
                .into(),
            drain_timeout_ms: drain.map_or(ServiceSettings::DRAIN_TIMEOUT_MS, |time| {
                time.as_millis() as u32
            }),
            idle_timeout_s: idle.map(|time| time.as_secs() as u32),
            health: None,
        },
        labels: [(LABEL_WORKLOAD.to_owned(), spec.mode.name().to_owned())]
            .into_iter()
            .chain(preference)
            .collect(),
        ends_with_endpoints: false,
    })
}

/// Replaces the IDs that this host's engine has for [`BUILT_IN`] networks by their names, which all nodes share.
/// Refuses the engine's other local networks.
async fn resolve_engine_ids(shared: &Shared, view: &View, spec: &mut Spec) -> Answer<()> {
    for wanted in &mut spec.task_template.networks {
        if BUILT_IN.contains(&wanted.target.as_str())
            || lookup::network(view, &wanted.target).is_ok()
        {
            continue;
        }
        let Ok(network) = identity::of_engine(shared, &wanted.target).await else {
            continue;
        };
        let name = network["Name"].as_str().unwrap_or_default();
        if BUILT_IN.contains(&name) {
            wanted.target = name.to_owned();
        } else if identity::is_local(&network) {
            return Err(identity::only_local(name));
        }
    }
    Ok(())
}

/// Replaces the names of networks by IDs, and puts the service on those that connect all nodes.
fn resolve_networks(view: &View, spec: &mut Spec, service: &mut ServiceSpec) -> Answer<()> {
    let networks = &mut spec.task_template.networks;
    let invalid = |why: String| Err(format!("TaskTemplate.Networks: {why}").into());
    if networks.iter().any(|one| one.target == "host")
        && (networks.len() > 1 || !service.ports.is_empty())
    {
        return invalid(
            "network host excludes other networks and ingress ports; remove them".to_owned(),
        );
    }
    let mut seen = BTreeSet::new();
    for wanted in networks
        .iter_mut()
        .filter(|one| !BUILT_IN.contains(&one.target.as_str()))
    {
        let row = lookup::network(view, &wanted.target).map_err(|_| {
            Failure::new(
                StatusCode::NOT_FOUND,
                format!(
                    "TaskTemplate.Networks: network {} not found; create it with driver overlay",
                    wanted.target
                ),
            )
        })?;
        if !seen.insert(row.id) {
            return invalid(format!("network {} appears twice; name it once", row.name));
        }
        wanted.target = row.id.to_string();
        if !row.driver.is_local() {
            service.networks.push(row.id);
            let aliases: Vec<&str> = wanted
                .aliases
                .iter()
                .map(String::as_str)
                .filter(|alias| is_alias(alias))
                .collect();
            let aliases = Some(aliases.join(" ")).filter(|all| !all.is_empty());
            service
                .labels
                .extend(aliases.map(|all| (aliases_label(row.id), all)));
        }
    }
    Ok(())
}

fn resolve_files(cluster: &Cluster, spec: &mut Spec) -> Result<BTreeMap<FileId, Revision>, String> {
    let container = &mut spec.task_template.container_spec;
    let secrets = container.secrets.iter_mut().map(|one| {
        (
            "Secrets",
            FileKind::Secret,
            &mut one.secret_id,
            &mut one.secret_name,
        )
    });
    let configs = container.configs.iter_mut().map(|one| {
        (
            "Configs",
            FileKind::Config,
            &mut one.config_id,
            &mut one.config_name,
        )
    });
    let files = secrets.chain(configs).map(|(field, kind, id, name)| {
        let file = cluster.file(kind, if id.is_empty() { name } else { id });
        let file = file.map_err(|failure| {
            format!(
                "TaskTemplate.ContainerSpec.{field}: {}; create {kind} `{name}` first",
                failure.message
            )
        })?;
        (*id, *name) = (file.id.to_string(), file.spec.name.clone());
        Ok((file.id, file.content))
    });
    files.collect()
}

fn check_counts(cluster: &Cluster, spec: &Spec, service: &ServiceSpec) -> Result<(), String> {
    let networks = service
        .networks
        .len()
        .max(usize::from(!service.ports.is_empty()));
    let replicas = spec.mode.concurrent().unwrap_or_default() as usize;
    if networks > 0 && replicas > limits::CONTAINERS_PER_SERVICE {
        return Err(format!(
            "Mode: {replicas} Replicas are too many; a service with networks or ports has at most {}",
            limits::CONTAINERS_PER_SERVICE
        ));
    }
    if !cluster.view.has(Feature::LargeServices)
        && replicas * networks > limits::ENDPOINTS_PER_SERVICE
    {
        return Err(format!(
            "Mode: {replicas} Replicas are too many; until all nodes are upgraded, a service has at most {} endpoints, \
             one per task and network",
            limits::ENDPOINTS_PER_SERVICE
        ));
    }
    let slots = |spec: &Spec| {
        spec.mode
            .slots()
            .map_or(cluster.workloads.engines.len(), |slots| slots as usize)
    };
    let others = cluster
        .workloads
        .services
        .values()
        .filter(|row| row.id != service.id);
    let total = slots(spec)
        + others
            .filter_map(|row| Some(slots(&cluster.versions.current(row)?.spec)))
            .sum::<usize>();
    if total > limits::TASKS {
        return Err(format!(
            "Mode: the cluster would have {total} tasks; at most {} are accepted",
            limits::TASKS
        ));
    }
    Ok(())
}

/// An ingress port is on every host, so no task could publish it on its own.
fn check_host_ports(cluster: &Cluster, spec: &Spec, id: ServiceId) -> Result<(), String> {
    let keys = |spec: &Spec, mode| {
        spec.ports(mode)
            .filter_map(|port| port.key())
            .collect::<BTreeSet<_>>()
    };
    let (own_host, own_ingress) = (
        keys(spec, PublishMode::Host),
        keys(spec, PublishMode::Ingress),
    );
    for other in cluster.view.services.values().filter(|row| row.id != id) {
        let version = cluster
            .workloads
            .services
            .get(&other.id)
            .and_then(|row| cluster.versions.current(row));
        let on_hosts = version
            .map(|version| keys(&version.spec, PublishMode::Host))
            .unwrap_or_default();
        let published = other
            .claimed_ports()
            .iter()
            .map(|port| (port.protocol, port.published));
        let mut shared = published
            .filter(|key| own_host.contains(key))
            .chain(&on_hosts & &own_ingress);
        if let Some((protocol, port)) = shared.next() {
            return Err(format!(
                "EndpointSpec.Ports: port {port}/{protocol} is already in use by service {}; choose another",
                other.name
            ));
        }
    }
    Ok(())
}

/// Returns the network of services that publish ports and have no other, and creates it if necessary.
async fn task_network(shared: &Shared) -> Answer<NetworkId> {
    let find = || {
        shared
            .plugin()
            .with_view(|view| lookup::network(view, TASK_NETWORK).map(|row| row.id))
    };
    if find().is_err() {
        let mut request = NetworkCreateRequest {
            name: TASK_NETWORK.to_owned(),
            ..NetworkCreateRequest::default()
        };
        request.settings.attachable = false;
        if let Err(error) = shared.backend.network_create(request).await {
            // Another request may have created it.
            shared.backend.catch_up().await;
            find().map_err(|_| error)?;
        }
    }
    Ok(find()?)
}

#[cfg(test)]
mod tests;
