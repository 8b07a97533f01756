use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args};
use ipnet::Ipv4Net;
use weft_api::types::{Availability, EncryptionMode, Role, Settlement};
use weft_base::log::LogFormat;
use weft_host::config::EncryptionPath;

use super::{Format, FormatArg, value};

/// `weft agent`.
#[derive(Debug, Args)]
#[command(after_help = "\
Flags override environment variables (WEFT_CONFIG, WEFT_DATA_DIR, WEFT_RUN_DIR, WEFT_SOCKET,
WEFT_NODE_NAME, WEFT_LOG_FORMAT, WEFT_LOG_LEVEL, WEFT_METRICS, WEFT_ENCRYPTION, WEFT_REKEY,
WEFT_PROTOCOL, WEFT_GATEWAY_SUBNET), which override the configuration file.
--encryption-path is auto by default. It does not turn encryption on; 'weft encryption' does.
To run several agents on one machine, give each its own network namespace and directories.")]
pub struct AgentArgs {
    /// Configuration file [default: /etc/weft/weft.toml if present]
    #[arg(long, value_name = "FILE", env = "WEFT_CONFIG", hide_env = true)]
    pub config: Option<PathBuf>,
    /// Identity, keys and store [default: /var/lib/weft]
    #[arg(long, value_name = "DIR", env = "WEFT_DATA_DIR", hide_env = true)]
    pub data_dir: Option<PathBuf>,
    /// Sandboxes and socket [default: /run/weft]
    #[arg(long, value_name = "DIR", env = "WEFT_RUN_DIR", hide_env = true)]
    pub run_dir: Option<PathBuf>,
    /// Name of this node [default: the host's name]
    #[arg(long, value_name = "NAME", env = "WEFT_NODE_NAME", hide_env = true,
          value_parser = value::node_name)]
    pub node_name: Option<String>,
    /// Logging options.
    #[command(flatten)]
    pub log: LogArgs,
    /// Serve Prometheus metrics at this address [default: disabled]
    #[arg(long, value_name = "ADDR:PORT", env = "WEFT_METRICS", hide_env = true,
          value_parser = weft_host::config::metrics_addr)]
    pub metrics: Option<SocketAddr>,
    /// Where ESP runs: auto, kernel, userspace[-vxlan|-port]
    #[arg(
        long = "encryption-path",
        alias = "encryption",
        value_enum,
        hide_possible_values = true,
        value_name = "PATH",
        env = "WEFT_ENCRYPTION",
        hide_env = true
    )]
    pub encryption: Option<EncryptionPath>,
    /// Age at which encryption keys are replaced [default: 1h]
    #[arg(long, value_name = "D", env = "WEFT_REKEY", hide_env = true,
          value_parser = weft_base::duration::parse)]
    pub rekey: Option<Duration>,
    /// Newest protocol to use: allows a return to an older version
    #[arg(long, value_name = "N", env = "WEFT_PROTOCOL", hide_env = true)]
    pub protocol: Option<u16>,
    /// Subnet of weft-gw, the egress gateway [default: a free one]
    #[arg(long, value_name = "CIDR", env = "WEFT_GATEWAY_SUBNET", hide_env = true,
          value_parser = weft_host::config::gateway_subnet)]
    pub gateway_subnet: Option<Ipv4Net>,
}

/// `weft dataplane`.
#[derive(Debug, Args)]
#[command(after_help = "\
This process keeps running while the agent is stopped, takes over from a running predecessor, and
exits when it has nothing left to do.")]
pub struct DataplaneArgs {
    /// The agent's run directory [default: /run/weft]
    #[arg(long, value_name = "DIR", env = "WEFT_RUN_DIR", hide_env = true)]
    pub run_dir: Option<PathBuf>,
    /// Logging options.
    #[command(flatten)]
    pub log: LogArgs,
}

/// Logging options of a long-running process.
#[derive(Debug, Args)]
pub struct LogArgs {
    /// Log format [default: text]
    #[arg(
        long,
        value_enum,
        hide_possible_values = true,
        value_name = "text|json",
        env = "WEFT_LOG_FORMAT",
        hide_env = true
    )]
    pub log_format: Option<LogFormat>,
    /// info, debug, .. or directives: info,weft_raft=debug [default: info]
    #[arg(long, value_name = "LEVEL", env = "WEFT_LOG_LEVEL", hide_env = true,
          value_parser = value::log_level)]
    pub log_level: Option<String>,
}

/// Addresses of a node.
#[derive(Debug, Args)]
pub struct WhereArgs {
    /// Address that other hosts dial [default: the one towards the manager, or the only one]
    #[arg(long, value_name = "IP|IFACE[:PORT]", value_parser = value::addr_or_iface_port)]
    pub advertise_addr: Option<String>,
    /// Address to listen on [default: 0.0.0.0:2377]
    #[arg(long, value_name = "IP|IFACE[:PORT]", value_parser = value::addr_or_iface_port)]
    pub listen_addr: Option<String>,
    /// Address of the VTEP [default: as advertised]
    #[arg(long, value_name = "IP|IFACE", value_parser = value::addr_or_iface)]
    pub data_path_addr: Option<String>,
}

/// Options for joining or creating a cluster.
#[derive(Debug, Args)]
pub struct AddressArgs {
    /// Addresses of this node.
    #[command(flatten)]
    pub place: WhereArgs,
    /// Whether the node gets tasks, and its endpoints take part in balancing
    #[arg(
        long,
        value_name = "active|drain", value_parser = value::first_availability
    )]
    pub availability: Option<Availability>,
}

/// `weft init`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft init
  weft init --advertise-addr eth1 --default-addr-pool 10.64.0.0/12")]
pub struct InitArgs {
    /// Addresses of this node.
    #[command(flatten)]
    pub address: AddressArgs,
    /// UDP port of VXLAN on every host, 1024-49151 [default: 4789]
    #[arg(long, value_name = "PORT", value_parser = value::data_path_port)]
    pub data_path_port: Option<u16>,
    /// UDP port of ESP on every host, 1024-49151 [default: 4500]
    #[arg(long, value_name = "PORT", value_parser = value::data_path_port)]
    pub esp_port: Option<u16>,
    /// Range that subnets are assigned from; may be repeated [default: 10.0.0.0/8]
    #[arg(long, value_name = "CIDR", value_parser = value::pool)]
    pub default_addr_pool: Vec<Ipv4Net>,
    /// Prefix length of assigned subnets, at most 29 [default: 24]
    #[arg(long, value_name = "N", value_parser = value::pool_mask_length)]
    pub default_addr_pool_mask_length: Option<u8>,
    /// Lifetime of node certificates, at least 10s [default: 90d]
    #[arg(long, value_name = "DURATION", value_parser = value::cert_expiry)]
    pub cert_expiry: Option<Duration>,
    /// Managers need a key, which this prints, whenever their agents start
    #[arg(long)]
    pub autolock: bool,
    /// When to encrypt all networks: auto (default), always, never
    #[arg(long, value_enum, value_name = "WHEN", hide_possible_values = true)]
    pub encryption: Option<EncryptionMode>,
    /// Continue with this manager alone after the loss of too many; keeps the cluster's state
    #[arg(long, conflicts_with_all = ["data_path_port", "esp_port", "default_addr_pool",
          "default_addr_pool_mask_length", "cert_expiry", "availability", "autolock", "encryption"])]
    pub force_new_cluster: bool,
}

/// `weft backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// File to create, or - for standard output; it contains the cluster's keys and secrets
    pub file: PathBuf,
    /// Fail if the state may be outdated
    #[arg(long, value_name = "BOOL", default_value = "true", default_missing_value = "true",
          num_args = 0..=1, require_equals = true, action = ArgAction::Set, hide_possible_values = true)]
    pub require_leader: bool,
}

/// `weft restore`.
#[derive(Debug, Args)]
#[command(after_help = "\
This host becomes the manager that made the backup. Advertise that manager's former address or DNS
name, so that workers find it; if that is impossible, repeat 'weft join' on them.")]
pub struct RestoreArgs {
    /// File created by 'weft backup', or - for standard input
    pub file: PathBuf,
    /// Addresses of this node.
    #[command(flatten)]
    pub address: WhereArgs,
}

/// `weft join`.
#[derive(Debug, Args)]
#[command(after_help = "\
'weft token worker' and 'weft token manager' on a manager print the complete command for this host.
Other users of this host can see command lines, including the token. To hide it from them:
  ssh MANAGER weft token worker -q | weft join --token - MANAGER")]
pub struct JoinArgs {
    /// Token for a worker or a manager; - reads it from standard input
    #[arg(long, value_name = "TOKEN", value_parser = value::token_or_input)]
    pub token: String,
    /// Manager to contact, port 2377 by default; several are tried in turn
    #[arg(required_unless_present = "invited", value_name = "HOST[:PORT]", value_parser = value::remote)]
    pub remotes: Vec<String>,
    /// Use the manager that has invited this host with 'weft token --invite'
    #[arg(long, conflicts_with = "remotes")]
    pub invited: bool,
    /// Addresses of this node.
    #[command(flatten)]
    pub address: AddressArgs,
}

/// `weft leave`.
#[derive(Debug, Args)]
#[command(after_help = "\
A manager that may be the last one first saves the cluster's state in /var/backups, and prints the
file's name.")]
pub struct LeaveArgs {
    /// Leave even if this host is a manager or no manager is reachable
    #[arg(short, long)]
    pub force: bool,
}

/// `weft token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Which role the token grants
    #[arg(value_enum, value_name = "worker|manager", hide_possible_values = true)]
    pub role: Role,
    /// Replace the token: the old one stops working, nodes stay
    #[arg(long)]
    pub rotate: bool,
    /// Let the host at this public address join through NAT
    #[arg(long, value_name = "HOST[:PORT]", value_parser = value::remote)]
    pub invite: Option<String>,
    /// Print the token only
    #[arg(short, long)]
    pub quiet: bool,
}

/// `weft unlock-key`.
#[derive(Debug, Args)]
#[command(after_help = "\
A manager that is down while the key is replaced needs the old key at its next start, and the new
key from then on.")]
pub struct UnlockKeyArgs {
    /// Replace the key, or create one and lock the managers from now on
    #[arg(long, conflicts_with = "remove")]
    pub rotate: bool,
    /// Remove the key: managers start without it
    #[arg(long)]
    pub remove: bool,
    /// Print the key only
    #[arg(short, long)]
    pub quiet: bool,
}

/// `weft ca`.
#[derive(Debug, Args)]
#[command(after_help = "\
Nodes renew their certificates automatically. After --rotate, the old authority remains trusted
until every node has a certificate from the new one. A node that is down gets it when it returns.")]
pub struct CaArgs {
    /// Replace the authority and both join tokens; connections stay open
    #[arg(long)]
    pub rotate: bool,
    /// Output format
    #[arg(
        long,
        value_enum,
        default_value_t,
        value_name = "table|json",
        hide_possible_values = true
    )]
    pub format: Format,
    /// Print the digest only
    #[arg(short, long)]
    pub quiet: bool,
}

/// `weft encryption`.
#[derive(Debug, Args)]
#[command(after_help = "\
auto     encrypts as soon as two hosts reach each other at a public address or through NAT
always   also encrypts on a private network
never    leaves it to each network, for a LAN with public addresses

The hosts test the new path first, and change over while their connections stay open.")]
pub struct EncryptionArgs {
    /// The new setting
    #[arg(
        value_enum,
        value_name = "auto|always|never",
        hide_possible_values = true
    )]
    pub mode: Option<EncryptionMode>,
    /// Move ESP to this UDP port on all hosts; traffic pauses briefly
    #[arg(long, value_name = "PORT", value_parser = value::data_path_port)]
    pub port: Option<u16>,
    /// Output format
    #[arg(
        long,
        value_enum,
        default_value_t,
        value_name = "table|json",
        hide_possible_values = true
    )]
    pub format: Format,
}

/// `weft settle`.
#[derive(Debug, Args)]
#[command(after_help = "\
Running nodes keep the policies, the encryption and the closed ports that a restored backup lacks.
'adopt' repeats these changes in the cluster, and 'discard' returns to the settings of the backup.")]
pub struct SettleArgs {
    /// The decision; without it, the command lists the changes
    #[arg(value_enum, value_name = "adopt|discard", hide_possible_values = true)]
    pub settlement: Option<Settlement>,
    /// Output format.
    #[command(flatten)]
    pub output: FormatArg,
}
