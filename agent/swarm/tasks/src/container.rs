//! Converts a task to Docker's request that creates its container.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value, json};
use weft_engine::labels::{ANONYMOUS, NODE_ID, SERVICE_ID, SERVICE_NAME, TASK_ID};
use weft_model::{Labels, PublishMode};

use crate::decode::is_zero;
use crate::spec::{ContainerSpec, Mount, MountKind, Privileges, STOP_GRACE};
use crate::template::Context;
use crate::version::Version;
use crate::volumes::is_unnamed;

/// Where programs look for Docker's socket.
pub const USUAL_SOCKET: &str = "/var/run/docker.sock";

/// Files of the host that a container gets.
#[derive(Clone, Copy, Debug)]
pub struct HostPaths<'a> {
    /// Directory with the task's secrets and configs, named by their place in [`ContainerSpec::files`].
    pub files: &'a Path,
    /// Socket of the host's engine.
    pub engine_socket: &'a Path,
    /// weft's socket, which replaces the engine's.
    pub task_socket: &'a Path,
}

/// Whether the source of a bind mount is the engine's socket, at its usual or its configured place.
pub fn is_engine_socket(source: &str, configured: &Path) -> bool {
    let usual = [USUAL_SOCKET, "/run/docker.sock"].map(Path::new);
    usual.contains(&Path::new(source)) || Path::new(source) == configured
}

/// Mounts the anonymous volumes of a slot's earlier tasks, which are given by their paths. Each needs an unnamed mount
/// or a `VOLUME` of the image at its path, because it would hide the files of another image.
pub fn inherit_volumes(
    spec: &mut ContainerSpec,
    inherited: &BTreeMap<String, String>,
    image_volumes: &[&str],
) {
    for (target, name) in inherited {
        let is_here = |path: &str| Path::new("/").join(path) == Path::new(target);
        let has_mount = spec.mounts.iter().any(|mount| is_here(&mount.target));
        if !has_mount && image_volumes.iter().any(|path| is_here(path)) {
            spec.mounts.push(Mount {
                kind: Some(MountKind::Volume),
                target: target.clone(),
                ..Mount::default()
            });
        }
        let mut unnamed = spec.mounts.iter_mut().filter(|mount| is_unnamed(mount));
        if let Some(mount) = unnamed.find(|mount| is_here(&mount.target)) {
            mount.source.clone_from(name);
            // If Docker must create it on this node, a prune still takes it for an anonymous one.
            let labels = &mut mount.volume_options.labels;
            labels.insert(ANONYMOUS.to_owned(), String::new());
        }
    }
}

/// Expands the templates of a spec.
pub fn expand(spec: &ContainerSpec, context: &Context) -> Result<ContainerSpec, String> {
    let mut spec = spec.clone();
    let mounts = spec.mounts.iter_mut().flat_map(|mount| {
        let volume = &mut mount.volume_options;
        [&mut mount.source, &mut mount.target]
            .into_iter()
            .chain(volume.labels.values_mut())
            .chain(volume.driver_config.options.values_mut())
    });
    let texts = [("Hostname", &mut spec.hostname)]
        .into_iter()
        .chain(spec.env.iter_mut().map(|text| ("Env", text)))
        .chain(mounts.map(|text| ("Mounts", text)));
    let mut room = weft_model::limits::SPEC_BYTES;
    for (field, text) in texts {
        // An error names the variable, but not its value, which may be a password.
        let name = match text.split_once('=') {
            Some((name, _)) if field == "Env" => format!(" {name}"),
            _ => String::new(),
        };
        *text = context
            .expand(text)
            .map_err(|why| format!("{field}{name}: {why}"))?;
        room = room.checked_sub(text.len()).ok_or_else(|| {
            format!(
                "{field}: the values are too long; at most {} bytes are accepted",
                weft_model::limits::SPEC_BYTES
            )
        })?;
    }
    Ok(spec)
}

/// Returns the body of `POST /containers/create`, without networks. `spec` is the [expanded](expand) one of `version`.
pub fn request(
    version: &Version,
    spec: &ContainerSpec,
    context: &Context,
    paths: HostPaths<'_>,
) -> Result<Value, String> {
    let mut host = host_config(version, spec)?;
    host["Mounts"] = json!(mounts(spec, paths));
    let mut body = without_zeros(json!({
        "Image": spec.image,
        "Entrypoint": spec.command,
        "Cmd": spec.args,
        "Env": spec.env,
        "Hostname": spec.hostname,
        "User": spec.user,
        "WorkingDir": spec.dir,
        "Tty": spec.tty,
        "OpenStdin": spec.open_stdin,
        "StopSignal": spec.stop_signal,
        "Healthcheck": spec.healthcheck,
        "Labels": labels(spec, context),
    }));
    body["StopTimeout"] = spec
        .stop_grace_period
        .unwrap_or(STOP_GRACE)
        .div_ceil(1_000_000_000)
        .into();
    for port in version.spec.ports(PublishMode::Host) {
        let key = format!("{}/{}", port.target_port, port.protocol.unwrap_or_default());
        let published = port.key().map(|(_, number)| number.to_string());
        append(
            &mut host["PortBindings"][&key],
            json!([{"HostPort": published.unwrap_or_default()}]),
        );
        body["ExposedPorts"][key] = Map::new().into();
    }
    body["HostConfig"] = host;
    Ok(body)
}

fn labels(spec: &ContainerSpec, context: &Context) -> Labels {
    let own = [
        (NODE_ID, context.node_id.as_str()),
        (SERVICE_ID, &context.service_id),
        (SERVICE_NAME, &context.service_name),
        (TASK_ID, &context.task_id),
        ("com.docker.swarm.task.name", &context.task_name),
        ("com.docker.swarm.task", ""),
    ];
    let mut labels = spec.labels.clone();
    labels.extend(own.map(|(key, value)| (key.to_owned(), value.to_owned())));
    labels
}

fn host_config(version: &Version, spec: &ContainerSpec) -> Result<Value, String> {
    let task = &version.spec.task_template;
    let (resources, limits) = (&task.resources, &task.resources.limits);
    let hosts = spec.hosts.iter().flat_map(|line| {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        words.map(move |name| format!("{name}:{address}"))
    });
    // Docker's limit includes the memory; -1 is none.
    let swap = resources.swap_bytes.map(|swap| {
        if swap < 0 {
            -1
        } else {
            swap.saturating_add_unsigned(limits.memory_bytes)
        }
    });
    let mut host = without_zeros(json!({
        "GroupAdd": spec.groups,
        "ReadonlyRootfs": spec.read_only,
        "CapAdd": spec.capability_add,
        "CapDrop": spec.capability_drop,
        "Sysctls": spec.sysctls,
        "Ulimits": spec.ulimits,
        "OomScoreAdj": spec.oom_score_adj,
        "ExtraHosts": hosts.collect::<Vec<_>>(),
        "Dns": spec.dns.nameservers,
        "DnsSearch": spec.dns.search,
        "DnsOptions": spec.dns.options,
        "LogConfig": task.log_driver.as_ref().map(|log| json!({"Type": log.name, "Config": log.options})),
        "SecurityOpt": security_options(&spec.privileges)?,
        "NanoCpus": limits.nano_cpus,
        "Memory": limits.memory_bytes,
        "MemorySwap": swap,
        "PidsLimit": limits.pids,
        "RestartPolicy": {"Name": "no"},
    }));
    host["Init"] = spec.init.into();
    host["MemorySwappiness"] = resources.memory_swappiness.into();
    for (key, value) in &version.options.host_config {
        append(&mut host[key], value.clone());
    }
    Ok(host)
}

fn mounts(spec: &ContainerSpec, paths: HostPaths<'_>) -> Vec<Mount> {
    let mut mounts = spec.mounts.clone();
    for mount in &mut mounts {
        if mount.kind == Some(MountKind::Bind)
            && is_engine_socket(&mount.source, paths.engine_socket)
        {
            mount.source = paths.task_socket.display().to_string();
        }
    }
    mounts.extend(
        spec.files()
            .enumerate()
            .map(|(place, (_, target, _))| Mount {
                kind: Some(MountKind::Bind),
                source: paths.files.join(place.to_string()).display().to_string(),
                target,
                read_only: true,
                ..Mount::default()
            }),
    );
    mounts
}

pub(crate) fn security_options(privileges: &Privileges) -> Result<Vec<String>, String> {
    let selinux = &privileges.selinux;
    let parts = [
        ("user", &selinux.user),
        ("role", &selinux.role),
        ("type", &selinux.kind),
        ("level", &selinux.level),
    ];
    let parts = parts.iter().filter(|(_, value)| !value.is_empty());
    let mut options: Vec<String> = parts
        .map(|(key, value)| format!("label={key}:{value}"))
        .collect();
    options.extend(selinux.disable.then(|| "label=disable".to_owned()));
    options.extend(
        privileges
            .no_new_privileges
            .then(|| "no-new-privileges=true".to_owned()),
    );
    match privileges.seccomp.mode.as_str() {
        "" | "default" => {}
        "unconfined" => options.push("seccomp=unconfined".to_owned()),
        "custom" => {
            let profile = BASE64_STANDARD.decode(&privileges.seccomp.profile);
            let profile =
                profile.map_err(|_| "Privileges.Seccomp.Profile: it is invalid; use base64")?;
            options.push(format!("seccomp={}", String::from_utf8_lossy(&profile)));
        }
        other => {
            return Err(format!(
                "Privileges.Seccomp.Mode: `{other}` is unknown; use default, unconfined or custom"
            ));
        }
    }
    match privileges.app_armor.mode.as_str() {
        "" | "default" => {}
        "disabled" => options.push("apparmor=unconfined".to_owned()),
        other => {
            return Err(format!(
                "Privileges.AppArmor.Mode: `{other}` is unknown; use default or disabled"
            ));
        }
    }
    Ok(options)
}

/// An empty list would override the image's or the engine's default.
fn without_zeros(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !is_zero(value));
    }
    object
}

/// Extends a list, and replaces anything else.
fn append(field: &mut Value, value: Value) {
    match (field, value) {
        (Value::Array(list), Value::Array(more)) => list.extend(more),
        (field, value) => *field = value,
    }
}
