//! The agent's configuration. Precedence: command-line flag, environment, file, default.

mod file;
mod timing;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::Ipv4Net;
use nix::unistd::{Gid, Group};
use serde::Deserialize;
use thiserror::Error;
use weft_base::duration;
use weft_base::log::LogFormat;
use weft_model::codec;
use weft_model::protocol::OLDEST_PEER;

use self::file::File;
use crate::files::TASKS;

pub use self::file::{gateway_subnet, metrics_addr};
pub use weft_model::timing::Timing;

/// Configuration file unless another is given; it need not exist.
pub const DEFAULT_FILE: &str = "/etc/weft/weft.toml";
/// Default of [`Config::data_dir`].
pub const DEFAULT_DATA_DIR: &str = "/var/lib/weft";
/// Default of [`Config::run_dir`].
pub const DEFAULT_RUN_DIR: &str = "/run/weft";
/// Name of the local API's socket in the run directory.
pub const SOCKET_NAME: &str = "weft.sock";
/// Name of the socket for Docker's clients in the run directory.
pub const SWARM_SOCKET_NAME: &str = "docker.sock";
/// A full reconciliation costs some milliseconds per network, which is negligible at this interval.
pub const DEFAULT_RESYNC: Duration = Duration::from_secs(10);
/// With a shorter interval the agent would do nothing but reconcile.
const MIN_RESYNC: Duration = Duration::from_millis(100);
/// Old keys remain valid for some seconds, so a shorter interval would leave too many valid at once.
const MIN_REKEY: Duration = Duration::from_secs(1);
/// Limits the age of the keys and thus the traffic that a stolen key reveals.
const MAX_REKEY: Duration = Duration::from_hours(24);

/// Complete configuration. The agent reads nothing else from the environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Identity, keys and the replicated store; survives reboots.
    pub data_dir: PathBuf,
    /// Sandboxes, the socket and other state of this boot.
    pub run_dir: PathBuf,
    /// Unix socket of the local API.
    pub socket: PathBuf,
    /// Group whose members may use the socket; without it, only root may.
    pub socket_group: Option<Gid>,
    /// Desired node name; the host's name by default.
    pub node_name: Option<String>,
    /// Format of log lines.
    pub log_format: LogFormat,
    /// A level for weft, such as `info`, or `tracing` filter directives, such as
    /// `info,weft_raft=debug`, for everything.
    pub log_level: String,
    /// Interval between full reconciliations of the kernel. From 10 seconds on, it is extended where they would
    /// use more than 1 % of a processor.
    pub resync: Duration,
    /// Address of the metrics page; disabled without it.
    pub metrics: Option<SocketAddr>,
    /// Control-plane intervals and timeouts.
    pub timing: Timing,
    /// Encrypted networks.
    pub encryption: Encryption,
    /// Newest protocol version to use; the newest supported one by default.
    pub protocol: Option<u16>,
    /// Subnet of `weft-gw`, the containers' egress gateway; a free subnet by default.
    pub gateway_subnet: Option<Ipv4Net>,
    /// Whether the agent permits weft's forwarded packets in the host's firewall.
    pub manage_firewall: bool,
    /// Docker plugin.
    pub docker: Docker,
}

/// Settings of the Docker plugin on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Docker {
    /// Whether Docker can use weft's networks.
    pub enabled: bool,
    /// Names of the networks that Docker offers; `None` for all that accept containers on this node.
    pub networks: Option<BTreeSet<String>>,
    /// Whether this node runs tasks of services.
    pub tasks: bool,
    /// Unix socket of Docker's API.
    pub socket: PathBuf,
}

/// Encryption settings of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encryption {
    /// Data path of encrypted networks.
    pub path: EncryptionPath,
    /// Key lifetime.
    pub rekey: Duration,
}

/// Data path of encrypted networks. The wire format is the same for all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum EncryptionPath {
    /// The kernel's data path if it supports ESP, otherwise user space.
    #[default]
    Auto,
    /// Only the kernel's data path (XFRM).
    Kernel,
    /// The data-plane process, with the VXLAN variant that the kernel supports.
    Userspace,
    /// The data-plane process with the kernel's VXLAN devices (Linux 6.17 and later).
    UserspaceVxlan,
    /// The data-plane process with VXLAN in user space.
    UserspacePort,
}

/// Settings from the command line and the environment; `None` uses the file's value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The file to read instead of [`DEFAULT_FILE`]; it must exist.
    pub file: Option<PathBuf>,
    /// See [`Config::data_dir`].
    pub data_dir: Option<PathBuf>,
    /// See [`Config::run_dir`].
    pub run_dir: Option<PathBuf>,
    /// See [`Config::socket`].
    pub socket: Option<PathBuf>,
    /// See [`Config::node_name`].
    pub node_name: Option<String>,
    /// See [`Config::log_format`].
    pub log_format: Option<LogFormat>,
    /// See [`Config::log_level`].
    pub log_level: Option<String>,
    /// See [`Config::metrics`].
    pub metrics: Option<SocketAddr>,
    /// See [`Encryption::path`].
    pub encryption: Option<EncryptionPath>,
    /// See [`Encryption::rekey`].
    pub rekey: Option<Duration>,
    /// See [`Config::protocol`].
    pub protocol: Option<u16>,
    /// See [`Config::gateway_subnet`].
    pub gateway_subnet: Option<Ipv4Net>,
}

/// A configuration that cannot be used.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}", file.display())]
    Read {
        /// Path of the file.
        file: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file exceeds the size limit.
    #[error("the configuration file {} is larger than 1 MiB", file.display())]
    TooLarge {
        /// Path of the file.
        file: PathBuf,
    },
    /// The file has a syntax error or an invalid value.
    #[error("{}{place}: {reason}", file.display())]
    Malformed {
        /// Path of the file.
        file: PathBuf,
        /// `:LINE`, if known.
        place: String,
        /// The reason, in one line.
        reason: String,
    },
    /// The values are inconsistent.
    #[error("{0}")]
    Invalid(String),
}

impl Default for Docker {
    fn default() -> Self {
        Self {
            enabled: true,
            networks: None,
            tasks: true,
            socket: PathBuf::from("/run/docker.sock"),
        }
    }
}

impl Default for Encryption {
    fn default() -> Self {
        Self {
            path: EncryptionPath::Auto,
            rekey: Duration::from_hours(1),
        }
    }
}

impl Config {
    /// Reads the file, if there is one. `overrides` take precedence.
    pub fn load(overrides: Overrides) -> Result<Self, ConfigError> {
        let file = File::read(overrides.file.as_deref())?;
        let config = Self::combine(overrides, file)?;
        config.check()?;
        Ok(config)
    }

    /// Like [`Self::load`], but takes only the valid paths from an invalid file, so that weft can be examined and
    /// removed in spite of it.
    pub fn salvage(overrides: Overrides) -> Result<Self, ConfigError> {
        Self::load(overrides.clone()).or_else(|_| {
            let file = File::paths(overrides.file.as_deref());
            Self::combine(overrides, file)
        })
    }

    /// Returns the directory of the sandboxes' namespaces.
    pub fn netns_dir(&self) -> PathBuf {
        self.run_dir.join("netns")
    }

    /// Returns the socket that serves Docker's API with Swarm's routes.
    pub fn swarm_socket(&self) -> PathBuf {
        self.run_dir.join(SWARM_SOCKET_NAME)
    }

    /// Returns the socket that containers get in place of Docker's.
    pub fn task_socket(&self) -> PathBuf {
        self.run_dir.join(TASKS).join(SWARM_SOCKET_NAME)
    }

    /// Returns both sockets that serve Docker's API: for containers, then for users.
    pub fn served_sockets(&self) -> [PathBuf; 2] {
        [self.task_socket(), self.swarm_socket()]
    }

    /// Returns the directory with a file for each session of `docker exec` that runs or was cut.
    pub fn exec_markers(&self) -> PathBuf {
        self.run_dir.join(TASKS).join("sessions")
    }

    /// Returns the directory with the secrets and configs of tasks.
    pub fn task_files(&self) -> PathBuf {
        self.run_dir.join(TASKS).join("files")
    }

    fn combine(overrides: Overrides, file: File) -> Result<Self, ConfigError> {
        let run_dir = overrides
            .run_dir
            .or(file.run_dir)
            .unwrap_or_else(|| PathBuf::from(DEFAULT_RUN_DIR));
        Ok(Self {
            data_dir: overrides
                .data_dir
                .or(file.data_dir)
                .unwrap_or_else(|| PathBuf::from(DEFAULT_DATA_DIR)),
            socket: overrides
                .socket
                .or(file.socket)
                .unwrap_or_else(|| run_dir.join(SOCKET_NAME)),
            socket_group: file.socket_group.as_deref().map(group).transpose()?,
            run_dir,
            node_name: overrides.node_name.or(file.node_name),
            log_format: overrides.log_format.or(file.log_format).unwrap_or_default(),
            log_level: overrides
                .log_level
                .or(file.log_level)
                .unwrap_or_else(|| "info".to_owned()),
            resync: file.resync.map_or(DEFAULT_RESYNC, |d| d.0),
            metrics: overrides.metrics.or(file.metrics.map(|place| place.0)),
            timing: file.timing.unwrap_or_default().into_timing(),
            encryption: file
                .encryption
                .unwrap_or_default()
                .into_encryption(overrides.encryption, overrides.rekey),
            protocol: overrides.protocol.or(file.protocol),
            gateway_subnet: overrides
                .gateway_subnet
                .or(file.gateway_subnet.map(|range| range.0)),
            manage_firewall: file.manage_firewall.unwrap_or(true),
            docker: file.docker.unwrap_or_default().into_docker(),
        })
    }

    fn check(&self) -> Result<(), ConfigError> {
        let invalid = |reason: String| Err(ConfigError::Invalid(reason));
        for (key, path) in [
            ("data-dir", &self.data_dir),
            ("run-dir", &self.run_dir),
            ("socket", &self.socket),
            ("docker.socket", &self.docker.socket),
        ] {
            if !path.is_absolute() {
                return invalid(format!(
                    "{key} `{}` is not an absolute path",
                    path.display()
                ));
            }
        }
        if self.data_dir == self.run_dir {
            return invalid(format!(
                "data-dir and run-dir are both {}; data-dir must survive reboots, run-dir must not",
                self.data_dir.display()
            ));
        }
        if self.docker.socket == self.swarm_socket() {
            return invalid(format!(
                "docker.socket {} is the socket that weft serves; name the socket of Docker's engine, or choose another run-dir",
                self.docker.socket.display()
            ));
        }
        if let Some(name) = &self.node_name {
            weft_api::name::check_node(name).map_err(ConfigError::Invalid)?;
        }
        if self.resync < MIN_RESYNC {
            return invalid(format!(
                "resync is too short; the minimum is {}ms",
                MIN_RESYNC.as_millis()
            ));
        }
        let known = OLDEST_PEER..=codec::NEWEST_VERSION;
        if let Some(wanted) = self.protocol.filter(|wanted| !known.contains(wanted)) {
            return invalid(format!(
                "protocol {wanted} is not supported; use {} to {}, or remove the setting",
                known.start(),
                known.end()
            ));
        }
        for name in self.docker.networks.iter().flatten() {
            weft_api::name::check_network(name)
                .map_err(|why| ConfigError::Invalid(format!("docker.networks: {why}")))?;
        }
        self.encryption.check().map_err(ConfigError::Invalid)?;
        timing::check(&self.timing).map_err(ConfigError::Invalid)
    }
}

impl Encryption {
    fn check(&self) -> Result<(), String> {
        match (MIN_REKEY..=MAX_REKEY).contains(&self.rekey) {
            true => Ok(()),
            false => Err(format!(
                "rekey `{}` is out of range; use {}s to {}h",
                duration::text(self.rekey),
                MIN_REKEY.as_secs(),
                MAX_REKEY.as_secs() / 3600
            )),
        }
    }
}

/// A number also serves for a group of LDAP or sssd, whose name a static program cannot look up.
fn group(name: &str) -> Result<Gid, ConfigError> {
    let shown = name.escape_debug();
    let problem = match (Group::from_name(name), name.parse()) {
        (Ok(Some(group)), _) => return Ok(group.gid),
        (_, Ok(number)) => return Ok(Gid::from_raw(number)),
        (Ok(None), _) => {
            format!("is not in /etc/group; create it with 'groupadd --system {shown}', or")
        }
        (Err(error), _) => format!("cannot be looked up ({error});"),
    };
    Err(ConfigError::Invalid(format!(
        "socket-group `{shown}` {problem} write the group's number"
    )))
}

/// Returns the socket for the command line, with the same precedence. An unreadable default file counts as
/// absent, because ordinary users may lack access.
pub fn client_socket(socket: Option<PathBuf>, run_dir: Option<PathBuf>) -> PathBuf {
    if let Some(socket) = socket {
        return socket;
    }
    let file = File::read(None).unwrap_or_default();
    if let (None, Some(socket)) = (&run_dir, file.socket) {
        return socket;
    }
    run_dir
        .or(file.run_dir)
        .unwrap_or_else(|| PathBuf::from(DEFAULT_RUN_DIR))
        .join(SOCKET_NAME)
}

#[cfg(test)]
mod tests;
