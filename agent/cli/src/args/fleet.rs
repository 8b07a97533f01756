use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use ipnet::{IpNet, Ipv4Net};
use weft_api::types::EncryptionMode;

use super::value;

/// `weft bootstrap`.
#[derive(Clone, Debug, Default, Args)]
#[command(after_help = "\
Examples:
  weft bootstrap root@h1 root@h2 root@h3
  weft bootstrap --join root@h1 root@h4            adds a host
  weft bootstrap --migrate root@h1 root@h2         takes over the stacks of Docker Swarm
  weft bootstrap ssh://admin@h1:2222 --advertise-addr eth1

By default, a cluster of 1 or 2 hosts gets one manager, a cluster of 3 or 4 hosts gets three, and
a larger cluster gets five.

It uses ssh with your keys and configuration, and sudo unless you connect as root. 'localhost' is
this machine, without ssh. Nothing changes until every host has passed all checks. Repeat the
command to continue after a failure, or to check the cluster.")]
pub struct BootstrapArgs {
    /// Hosts of the new cluster, as for ssh; the first that all reach creates it
    #[arg(required = true, value_name = "USER@HOST", value_parser = value::destination)]
    pub hosts: Vec<String>,
    /// Number of managers [default: 1, 3 or 5; see below]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub managers: Option<u8>,
    /// Add the hosts to the cluster of this manager
    #[arg(long, value_name = "USER@HOST", value_parser = value::destination)]
    pub join: Option<String>,
    /// Keep Swarm's roles, and finish with 'weft migrate'
    #[arg(long)]
    pub migrate: bool,
    /// A release's directory, or one file [default: this binary]
    #[arg(long, value_name = "PATH")]
    pub package: Option<PathBuf>,
    /// Examine the hosts and print the plan
    #[arg(long)]
    pub dry_run: bool,
    /// UDP port of VXLAN [default: 4789, or a free one]
    #[arg(long, value_name = "PORT", value_parser = value::data_path_port)]
    pub data_path_port: Option<u16>,
    /// UDP port of ESP [default: 4500]
    #[arg(long, value_name = "PORT", value_parser = value::data_path_port)]
    pub esp_port: Option<u16>,
    /// Range of subnets; repeatable [default: 10.0.0.0/8 if free]
    #[arg(long, value_name = "CIDR", value_parser = value::pool)]
    pub default_addr_pool: Vec<Ipv4Net>,
    /// Where hosts reach each other [default: a private network]
    #[arg(long, value_name = "IFACE|CIDR", value_parser = value::advertise)]
    pub advertise_addr: Option<Advertise>,
    /// When to encrypt all networks: auto (default), always, never
    #[arg(long, value_enum, value_name = "WHEN", hide_possible_values = true)]
    pub encryption: Option<EncryptionMode>,
    /// Free address that survives its host; repeatable
    #[arg(long, value_name = "ADDRESS", value_parser = value::ip)]
    pub floating_ip: Vec<IpAddr>,
    /// Explains how to give the port of `ssh`.
    #[arg(short, long, hide = true, value_parser = value::ssh_port)]
    pub port: Option<u16>,
}

/// Selects the address that each host advertises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Advertise {
    /// The address of the interface with this name.
    Interface(String),
    /// The address in this network.
    Network(IpNet),
}

impl fmt::Display for Advertise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interface(name) => name.fmt(f),
            Self::Network(network) => network.fmt(f),
        }
    }
}

/// `weft migrate`.
#[derive(Debug, Default, Args)]
#[command(after_help = "\
Examples:
  weft migrate --dry-run
  weft migrate shop proxy
  weft migrate --back shop proxy

Run it as root on a manager of both systems. It copies node labels, networks, configs and secrets,
stops the services in Swarm, and starts them in weft on the same hosts. It removes no service from
Swarm. A signal does not stop a move that has begun. Repeat the command if it was killed.")]
pub struct MigrateArgs {
    /// Stacks or services [default: all]
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Return them to Swarm, with the specs that they had there
    #[arg(long)]
    pub back: bool,
    /// Examine both systems and print the plan
    #[arg(long)]
    pub dry_run: bool,
    /// Move even if services lose their nodes, volumes, neighbours or later changes
    #[arg(long)]
    pub force: bool,
}

/// `weft upgrade`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft upgrade target/dist root@h1 root@h2 root@h3
  weft upgrade ./weft                              on a host of the cluster

Hosts are upgraded one after the other while packets flow. If one fails, it and those before it
return to the previous version.")]
pub struct UpgradeArgs {
    /// A release's directory, or one binary, .deb or .tar.gz
    #[arg(value_name = "PACKAGE")]
    pub package: PathBuf,
    /// Hosts to upgrade, as for ssh [default: all nodes, by their addresses]
    #[arg(value_name = "USER@HOST", value_parser = value::destination)]
    pub hosts: Vec<String>,
    /// Examine the hosts and print the plan
    #[arg(long)]
    pub dry_run: bool,
    /// Restart a manager even if the cluster has no quorum without it
    #[arg(long)]
    pub force: bool,
    /// Explains how to give the port of `ssh`.
    #[arg(short, long, hide = true, value_parser = value::ssh_port)]
    pub port: Option<u16>,
}
