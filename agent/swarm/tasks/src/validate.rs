//! Checks a service spec as far as the cluster's state does not matter.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_model::name::{ALIAS_FORM, NAME_FORM, is_alias, is_name};
use weft_model::{EndpointMode, PublishMode, limits};

use crate::decode::{decode, is_zero};
use crate::spec::{ContainerSpec, MountKind, Spec, is_default};
use crate::template::Context;
use crate::version::Version;
use crate::{container, short_line};

/// Smallest amounts that Swarm accepts.
const LEAST_NANO_CPUS: u64 = 1_000_000;
const LEAST_MEMORY: u64 = 4 << 20;
/// Shortest time of a health check that Docker accepts.
const MILLISECOND: u64 = 1_000_000;
/// Constraints, preferences or platforms of one service. Each plan tests them.
const PLACEMENT_RULES: usize = 64;

macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

/// Decodes, completes and checks a client's spec. Returns it with warnings about ignored fields. Its name may be empty.
///
/// # Errors
/// The message begins with the path of the field.
pub fn parse(json: &[u8]) -> Result<(Spec, Vec<String>), String> {
    let (mut spec, mut warnings): (Spec, _) = decode(json)?;
    spec.normalise();
    check(&spec).map_err(|why| short_line(&why))?;
    // Swarm accepts any text, so stack files have wildcards and templates here.
    let mut aliases = spec
        .task_template
        .networks
        .iter()
        .flat_map(|network| &network.aliases);
    warnings.extend(aliases.find(|alias| !is_alias(alias)).map(|alias| {
        short_line(&format!(
            "TaskTemplate.Networks.Aliases such as `{alias}` are ignored: use {ALIAS_FORM}"
        ))
    }));
    Ok((spec, warnings))
}

fn check(spec: &Spec) -> Result<(), String> {
    ensure!(
        spec.name.is_empty() || is_name(&spec.name),
        "Name: `{}` is invalid; use {NAME_FORM}",
        spec.name
    );
    check_mode(spec)?;
    check_ports(spec)?;
    check_template(spec).map_err(|why| format!("TaskTemplate.{why}"))?;
    Version::new(spec.clone()).map(drop)
}

fn check_mode(spec: &Spec) -> Result<(), String> {
    let mode = &spec.mode;
    let given = [
        mode.replicated.is_some(),
        mode.global.is_some(),
        mode.replicated_job.is_some(),
        mode.global_job.is_some(),
    ];
    ensure!(
        given.iter().filter(|is_set| **is_set).count() == 1,
        "Mode: several modes are set; choose one"
    );
    let slots = mode.slots().unwrap_or_default();
    ensure!(
        slots <= limits::REPLICAS,
        "Mode: {slots} Replicas or TotalCompletions are too many; at most {} are accepted",
        limits::REPLICAS
    );
    for (field, is_rollback) in [("UpdateConfig", false), ("RollbackConfig", true)] {
        let ratio = spec
            .rolling(is_rollback)
            .max_failure_ratio
            .unwrap_or_default();
        ensure!(
            (0.0..=1.0).contains(&ratio),
            "{field}.MaxFailureRatio: {ratio} is out of range; use 0 to 1"
        );
    }
    Ok(())
}

fn check_ports(spec: &Spec) -> Result<(), String> {
    let Some(endpoint) = &spec.endpoint_spec else {
        return Ok(());
    };
    let (count, limit) = (endpoint.ports.len(), limits::PORTS_PER_SERVICE);
    ensure!(
        count <= limit,
        "EndpointSpec.Ports: {count} ports are too many; at most {limit} are accepted"
    );
    let in_host_mode = spec.ports(PublishMode::Host).count();
    ensure!(
        in_host_mode <= limits::SOCKETS_PER_SERVICE,
        "EndpointSpec.Ports: {in_host_mode} ports in mode host are too many, because Docker starts a process for each; \
         use at most {}, mode ingress, or the network host",
        limits::SOCKETS_PER_SERVICE
    );
    ensure!(
        endpoint.mode != Some(EndpointMode::DnsRr)
            || spec.ports(PublishMode::Ingress).next().is_none(),
        "EndpointSpec.Mode: dnsrr has no ingress ports; use vip, or publish with mode host"
    );
    let mut seen = BTreeSet::new();
    for port in &endpoint.ports {
        ensure!(
            port.target_port != 0,
            "EndpointSpec.Ports: TargetPort is missing; use 1 to 65535"
        );
        ensure!(
            port.key().is_none_or(|key| seen.insert(key)),
            "EndpointSpec.Ports: PublishedPort {} appears twice; publish it once",
            port.published_port
        );
    }
    Ok(())
}

fn check_template(spec: &Spec) -> Result<(), String> {
    let (task, resources) = (&spec.task_template, &spec.task_template.resources);
    ensure!(
        task.runtime == "container",
        "Runtime: `{}` is not supported; use container",
        task.runtime
    );
    ensure!(
        is_zero(&task.plugin_spec),
        "PluginSpec: plugins are not supported; use ContainerSpec"
    );
    ensure!(
        resources.swap_bytes.is_none() || resources.limits.memory_bytes > 0,
        "Resources.SwapBytes: it needs a memory limit; set Limits.MemoryBytes too"
    );
    for (field, amounts) in [
        ("Limits", &resources.limits),
        ("Reservations", &resources.reservations),
    ] {
        ensure!(
            is_zero(&amounts.generic_resources),
            "Resources.{field}.GenericResources: not supported; use a constraint and the label weft.host-config"
        );
        for (name, value, least) in [
            ("NanoCPUs", amounts.nano_cpus, LEAST_NANO_CPUS),
            ("MemoryBytes", amounts.memory_bytes, LEAST_MEMORY),
        ] {
            ensure!(
                value == 0 || value >= least,
                "Resources.{field}.{name}: {value} is too small; use at least {least}"
            );
        }
    }
    let placement = &task.placement;
    let rules = placement
        .constraints
        .len()
        .max(placement.preferences.len())
        .max(placement.platforms.len());
    ensure!(
        rules <= PLACEMENT_RULES,
        "Placement: {rules} entries are too many; at most {PLACEMENT_RULES} of a kind are accepted"
    );
    let (networks, limit) = (task.networks.len(), limits::NETWORKS_PER_SERVICE);
    ensure!(
        networks <= limit,
        "Networks: {networks} networks are too many; at most {limit} are accepted"
    );
    let context = Context {
        service_labels: spec.labels.clone(),
        ..Context::default()
    };
    container::expand(spec.container(), &context)
        .and_then(|_| check_container(spec.container()))
        .and_then(|()| check_mounts(spec.container()))
        .map_err(|why| format!("ContainerSpec.{why}"))
}

fn check_container(spec: &ContainerSpec) -> Result<(), String> {
    ensure!(
        is_image(&spec.image),
        "Image: `{}` is no image reference; write [REGISTRY/]name[:TAG][@DIGEST]",
        spec.image
    );
    ensure!(
        spec.isolation == "default",
        "Isolation: `{}` needs Windows; use default",
        spec.isolation
    );
    ensure!(
        is_zero(&spec.privileges.credential_spec),
        "Privileges.CredentialSpec: it needs Windows; omit it"
    );
    container::security_options(&spec.privileges)?;
    if let Some(check) = &spec.healthcheck {
        let times = [
            ("Interval", check.interval),
            ("Timeout", check.timeout),
            ("StartPeriod", check.start_period),
            ("StartInterval", check.start_interval),
        ];
        for (field, time) in times {
            ensure!(
                time == 0 || time >= MILLISECOND,
                "Healthcheck.{field}: {time} ns is too short; use at least 1 ms"
            );
        }
    }
    for line in &spec.hosts {
        ensure!(
            line.split_whitespace().count() > 1,
            "Hosts: `{line}` is incomplete; write ADDRESS NAME.."
        );
    }
    for server in &spec.dns.nameservers {
        ensure!(
            server.parse::<IpAddr>().is_ok(),
            "DNSConfig.Nameservers: `{server}` is invalid; use an IP address"
        );
    }
    Ok(())
}

fn is_image(text: &str) -> bool {
    let name = text
        .rsplit('/')
        .next()
        .and_then(|last| last.split([':', '@']).next());
    text.chars()
        .all(|c| c.is_ascii_alphanumeric() || "._-/:@[]".contains(c))
        && text
            .split('/')
            .all(|part| part.ends_with(|c: char| !".:@".contains(c)))
        && name.is_some_and(|name| !name.is_empty() && !name.contains(char::is_uppercase))
}

fn check_mounts(spec: &ContainerSpec) -> Result<(), String> {
    let is_path = |text: &str| text.starts_with('/') || text.starts_with("{{");
    let mut targets = BTreeSet::new();
    for mount in &spec.mounts {
        let (source, target) = (&mount.source, &mount.target);
        ensure!(
            mount.kind != Some(MountKind::Tmpfs) || source.is_empty(),
            "Mounts.Source: `{source}` is invalid for a tmpfs; omit it"
        );
        let options = [
            (MountKind::Bind, is_default(&mount.bind_options)),
            (MountKind::Volume, is_default(&mount.volume_options)),
            (MountKind::Tmpfs, is_default(&mount.tmpfs_options)),
        ];
        for (kind, is_absent) in options {
            ensure!(
                is_absent || mount.kind == Some(kind),
                "Mounts.{kind:?}Options: mount `{target}` has another Type; omit them"
            );
        }
        ensure!(
            is_path(target),
            "Mounts.Target: `{target}` is invalid; use an absolute path"
        );
        ensure!(
            targets.insert(target.clone()),
            "Mounts.Target: `{target}` appears twice; mount it once"
        );
        ensure!(
            mount.kind != Some(MountKind::Bind) || is_path(source),
            "Mounts.Source: `{source}` is invalid; bind an absolute path"
        );
    }
    for (place, (_, path, file)) in spec.files().enumerate() {
        let field = if place < spec.secrets.len() {
            "Secrets"
        } else {
            "Configs"
        };
        ensure!(
            !file.name.is_empty(),
            "{field}.File.Name: it is missing; name the file in the container"
        );
        ensure!(
            targets.insert(path.clone()),
            "{field}.File.Name: `{path}` appears twice; choose another target"
        );
        for (name, id) in [("UID", &file.uid), ("GID", &file.gid)] {
            ensure!(
                id.is_empty() || id.parse::<u32>().is_ok(),
                "{field}.File.{name}: `{id}` is invalid; use a number"
            );
        }
    }
    Ok(())
}
