//! Swarm's service spec. Durations are nanoseconds. A field is an `Option` if its zero differs from its absence, or if
//! clients expect it in answers.

#![expect(missing_docs, reason = "Docker documents the fields")]

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_model::{EndpointMode, Labels, Protocol, PublishMode};

/// Default of `Monitor`, and Swarm's of the restart delay.
const FIVE_SECONDS: u64 = 5_000_000_000;
/// Default of `StopGracePeriod`.
pub const STOP_GRACE: u64 = 10_000_000_000;

/// Defines objects whose fields are all optional, and are omitted while they have their default.
macro_rules! objects {
    ($($name:ident { $($field:ident $(as $key:literal)?: $type:ty,)* })*) => {$(
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        pub struct $name {$(
            #[serde(skip_serializing_if = "is_default" $(, rename = $key)?)]
            pub $field: $type,
        )*}
    )*};
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

objects! {
    Spec {
        name: String,
        labels: Labels,
        task_template: TaskTemplate,
        mode: Mode,
        update_config: Option<UpdateConfig>,
        rollback_config: Option<UpdateConfig>,
        networks: Vec<NetworkAttachment>,
        endpoint_spec: Option<EndpointSpec>,
    }
    TaskTemplate {
        container_spec: ContainerSpec,
        resources: Resources,
        restart_policy: Option<RestartPolicy>,
        placement: Placement,
        networks: Vec<NetworkAttachment>,
        log_driver: Option<Driver>,
        force_update: Option<u64>,
        runtime: String,
        plugin_spec: Value,
    }
    ContainerSpec {
        image: String,
        labels: Labels,
        command: Vec<String>,
        args: Vec<String>,
        hostname: String,
        env: Vec<String>,
        dir: String,
        user: String,
        groups: Vec<String>,
        privileges: Privileges,
        init: Option<bool>,
        stop_signal: String,
        tty as "TTY": bool,
        open_stdin: bool,
        read_only: bool,
        mounts: Vec<Mount>,
        stop_grace_period: Option<u64>,
        healthcheck: Option<Healthcheck>,
        hosts: Vec<String>,
        dns as "DNSConfig": DnsConfig,
        secrets: Vec<FileReference>,
        configs: Vec<FileReference>,
        isolation: String,
        sysctls: Labels,
        capability_add: Vec<String>,
        capability_drop: Vec<String>,
        ulimits: Vec<Ulimit>,
        oom_score_adj: i64,
    }
    Privileges {
        credential_spec: Value,
        selinux as "SELinuxContext": SeLinux,
        seccomp: SecurityProfile,
        app_armor: SecurityProfile,
        no_new_privileges: bool,
    }
    SeLinux {
        disable: bool,
        user: String,
        role: String,
        kind as "Type": String,
        level: String,
    }
    SecurityProfile {
        mode: String,
        profile: String,
    }
    Mount {
        kind as "Type": Option<MountKind>,
        source: String,
        target: String,
        read_only: bool,
        consistency: String,
        bind_options: BindOptions,
        volume_options: VolumeOptions,
        tmpfs_options: TmpfsOptions,
        image_options: ImageOptions,
    }
    BindOptions {
        propagation: String,
        non_recursive: bool,
        create_mountpoint: bool,
        read_only_non_recursive: bool,
        read_only_force_recursive: bool,
    }
    TmpfsOptions {
        size_bytes: u64,
        mode: u32,
        options: Vec<Vec<String>>,
    }
    ImageOptions {
        subpath: String,
    }
    VolumeOptions {
        no_copy: bool,
        labels: Labels,
        subpath: String,
        driver_config: Driver,
    }
    Driver {
        name: String,
        options: Labels,
    }
    Healthcheck {
        test: Vec<String>,
        interval: u64,
        timeout: u64,
        start_period: u64,
        start_interval: u64,
        retries: u32,
    }
    DnsConfig {
        nameservers: Vec<String>,
        search: Vec<String>,
        options: Vec<String>,
    }
    FileReference {
        file: FileTarget,
        secret_id as "SecretID": String,
        secret_name: String,
        config_id as "ConfigID": String,
        config_name: String,
    }
    FileTarget {
        name: String,
        uid as "UID": String,
        gid as "GID": String,
        mode: Option<u32>,
    }
    Ulimit {
        name: String,
        soft: Option<i64>,
        hard: Option<i64>,
    }
    Resources {
        limits: Amounts,
        reservations: Amounts,
        swap_bytes: Option<i64>,
        memory_swappiness: Option<i64>,
    }
    Amounts {
        nano_cpus as "NanoCPUs": u64,
        memory_bytes: u64,
        pids: i64,
        generic_resources: Value,
    }
    RestartPolicy {
        condition: Option<Condition>,
        delay: Option<u64>,
        max_attempts: Option<u64>,
        window: Option<u64>,
    }
    Placement {
        constraints: Vec<String>,
        preferences: Vec<Preference>,
        max_replicas: u64,
        platforms: Vec<Platform>,
    }
    Preference {
        spread: Spread,
    }
    Spread {
        spread_descriptor: String,
    }
    Platform {
        architecture: String,
        os as "OS": String,
    }
    NetworkAttachment {
        target: String,
        aliases: Vec<String>,
        driver_opts: Labels,
    }
    Mode {
        replicated: Option<Replicated>,
        global: Option<Empty>,
        replicated_job: Option<ReplicatedJob>,
        global_job: Option<Empty>,
    }
    Replicated {
        replicas: Option<u64>,
    }
    ReplicatedJob {
        max_concurrent: Option<u64>,
        total_completions: Option<u64>,
    }
    UpdateConfig {
        parallelism: Option<u64>,
        delay: u64,
        failure_action: Option<FailureAction>,
        monitor: u64,
        max_failure_ratio: Option<f64>,
        order: Option<Order>,
    }
    EndpointSpec {
        mode: Option<EndpointMode>,
        ports: Vec<PortConfig>,
    }
    PortConfig {
        name: String,
        protocol: Option<Protocol>,
        target_port: u16,
        published_port: u16,
        publish_mode: Option<PublishMode>,
    }
    Empty {}
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountKind {
    #[default]
    Bind,
    Volume,
    Tmpfs,
    Image,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    #[default]
    Any,
    OnFailure,
    None,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureAction {
    #[default]
    Pause,
    Continue,
    Rollback,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Order {
    #[default]
    StopFirst,
    StartFirst,
}

impl Spec {
    /// Returns the canonical JSON.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub fn container(&self) -> &ContainerSpec {
        &self.task_template.container_spec
    }

    /// Returns the ports with a publish mode.
    pub fn ports(&self, mode: PublishMode) -> impl Iterator<Item = &PortConfig> {
        let all = self
            .endpoint_spec
            .iter()
            .flat_map(|endpoint| &endpoint.ports);
        all.filter(move |port| port.publish_mode.unwrap_or_default() == mode)
    }

    /// Adds the defaults that Swarm stores.
    pub(crate) fn normalise(&mut self) {
        let task = &mut self.task_template;
        // Before API 1.44, networks may be at the top.
        if task.networks.is_empty() {
            task.networks.clone_from(&self.networks);
        }
        task.force_update.get_or_insert(0);
        for (text, default) in [
            (&mut task.runtime, "container"),
            (&mut task.container_spec.isolation, "default"),
        ] {
            if text.is_empty() {
                text.push_str(default);
            }
        }
        for mount in &mut task.container_spec.mounts {
            mount.kind.get_or_insert_default();
        }
        if let Some(policy) = &mut task.restart_policy {
            policy.condition.get_or_insert_default();
            policy.max_attempts.get_or_insert(0);
        }
        self.mode.normalise();
        for config in self
            .update_config
            .iter_mut()
            .chain(&mut self.rollback_config)
        {
            config.parallelism.get_or_insert(0);
            config.failure_action.get_or_insert_default();
            // With more digits, the stored JSON would not decode to the same number.
            let ratio = config.max_failure_ratio.get_or_insert(0.0);
            *ratio = (*ratio * 1e12).round() / 1e12;
            config.order.get_or_insert_default();
        }
        if let Some(endpoint) = &mut self.endpoint_spec {
            endpoint.mode.get_or_insert_default();
            for port in &mut endpoint.ports {
                port.protocol.get_or_insert_default();
                port.publish_mode.get_or_insert_default();
            }
        }
    }

    /// Adds the defaults that Swarm shows for `insertDefaults`.
    pub fn with_defaults(mut self) -> Self {
        let task = &mut self.task_template;
        task.container_spec
            .stop_grace_period
            .get_or_insert(STOP_GRACE);
        task.restart_policy
            .get_or_insert_default()
            .delay
            .get_or_insert(FIVE_SECONDS);
        self.update_config = Some(self.rolling(false));
        self.rollback_config = Some(self.rolling(true));
        self.normalise();
        self
    }

    /// Returns the settings of updates or rollbacks.
    pub(crate) fn rolling(&self, is_rollback: bool) -> UpdateConfig {
        let given = if is_rollback {
            &self.rollback_config
        } else {
            &self.update_config
        };
        let mut config = given.clone().unwrap_or_default();
        config.parallelism.get_or_insert(1);
        if config.monitor == 0 {
            config.monitor = FIVE_SECONDS;
        }
        config
    }
}

impl Mode {
    fn normalise(&mut self) {
        if is_default(self) || self.replicated.is_some() {
            self.replicated
                .get_or_insert_default()
                .replicas
                .get_or_insert(1);
        }
        if let Some(job) = &mut self.replicated_job {
            job.total_completions
                .get_or_insert(*job.max_concurrent.get_or_insert(1));
        }
    }

    /// Returns the name that the filter `mode` uses.
    pub fn name(&self) -> &'static str {
        match (self.slots(), self.is_job()) {
            (Some(_), false) => "replicated",
            (Some(_), true) => "replicated-job",
            (None, false) => "global",
            (None, true) => "global-job",
        }
    }

    pub fn is_job(&self) -> bool {
        self.replicated_job.is_some() || self.global_job.is_some()
    }

    /// Returns the number of replicas or completions; `None` for one on each node.
    pub fn slots(&self) -> Option<u64> {
        match &self.replicated {
            Some(replicated) => replicated.replicas,
            None => self.replicated_job.as_ref()?.total_completions,
        }
    }

    /// Like [`Self::slots`], for those that run at the same time.
    pub fn concurrent(&self) -> Option<u64> {
        let limit = self
            .replicated_job
            .as_ref()
            .and_then(|job| job.max_concurrent);
        Some(
            self.slots()?
                .min(limit.filter(|limit| *limit > 0).unwrap_or(u64::MAX)),
        )
    }
}

impl PortConfig {
    /// Returns what two ports of a host cannot share; `None` if any free port will do.
    pub fn key(&self) -> Option<(Protocol, u16)> {
        (self.published_port != 0)
            .then_some((self.protocol.unwrap_or_default(), self.published_port))
    }
}

impl ContainerSpec {
    /// Returns its secrets, then its configs, each with its ID and its path in the container.
    pub fn files(&self) -> impl Iterator<Item = (&str, String, &FileTarget)> {
        let secrets = self
            .secrets
            .iter()
            .map(|one| (&one.secret_id, "/run/secrets/", &one.file));
        let configs = self
            .configs
            .iter()
            .map(|one| (&one.config_id, "/", &one.file));
        secrets.chain(configs).map(|(id, dir, file)| {
            let dir = if file.name.starts_with('/') { "" } else { dir };
            (id.as_str(), format!("{dir}{}", file.name), file)
        })
    }
}
