use std::ffi::OsString;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use weft_api::types::Endpoint;
use weft_model::MacAddr;

use super::{Format, InspectArgs, ListArgs, Publish, ReadArgs, value};

/// `weft attach`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft attach web --pid $(docker inspect -f '{{.State.Pid}}' api) --name api
  weft attach web --netns /run/netns/blue --ip 10.0.1.10
  weft attach web --pid 4242 --service api --weight 2")]
pub struct AttachArgs {
    /// NAME, ID or unique ID prefix
    #[arg(value_parser = value::wanted)]
    pub network: String,
    #[command(flatten)]
    namespace: NamespaceArgs,
    /// Name of the endpoint [default: from its ID]
    #[arg(long, value_name = "NAME", value_parser = value::endpoint_name)]
    pub name: Option<String>,
    /// IPv4 address [default: the next free one]
    #[arg(long, value_name = "ADDRESS", value_parser = value::ipv4)]
    pub ip: Option<Ipv4Addr>,
    /// IPv6 address [default: the next free one]
    #[arg(long, value_name = "ADDRESS", value_parser = value::ipv6)]
    pub ip6: Option<Ipv6Addr>,
    /// MAC address [default: 02:42: and the IPv4 address]
    #[arg(long, value_name = "MAC", value_parser = value::mac)]
    pub mac: Option<MacAddr>,
    /// Interface name [default: the first free of eth0, eth1, ..]
    #[arg(long, value_name = "NAME", value_parser = value::ifname)]
    pub ifname: Option<String>,
    /// Additional DNS name; may be repeated
    #[arg(long, value_name = "NAME", value_parser = value::alias)]
    pub alias: Vec<String>,
    /// Service to join
    #[arg(long, value_name = "SERVICE", value_parser = value::wanted)]
    pub service: Option<String>,
    /// Share of the service's new flows, 0-65535; 0 receives none [default: 1]
    #[arg(long, value_name = "N", requires = "service", value_parser = value::weight)]
    pub weight: Option<u16>,
    /// Label; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = value::label)]
    pub label: Vec<(String, String)>,
    /// Output format: `ID NAME ADDRESS`, or the endpoint as JSON.
    #[command(flatten)]
    pub read: ReadArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct NamespaceArgs {
    /// ID of a process in the namespace
    #[arg(long, value_name = "PID", value_parser = value::pid)]
    pid: Option<u32>,
    /// Path of the namespace, such as /run/netns/blue
    #[arg(long, value_name = "PATH")]
    netns: Option<PathBuf>,
}

impl AttachArgs {
    /// `--pid`.
    pub fn pid(&self) -> Option<u32> {
        self.namespace.pid
    }

    /// `--netns`.
    pub fn netns(&self) -> Option<&PathBuf> {
        self.namespace.netns.as_ref()
    }
}

/// `weft detach`.
#[derive(Debug, Args)]
pub struct DetachArgs {
    /// NAME[.NETWORK], a task's SERVICE.SLOT[.NETWORK], ID or ID prefix
    #[arg(value_parser = value::wanted)]
    pub endpoint: String,
    /// Also on another host or after its namespace has ended; skips draining
    #[arg(short, long)]
    pub force: bool,
}

/// `weft endpoint`.
#[derive(Debug, Subcommand)]
#[command(arg_required_else_help = true)]
pub enum EndpointCommand {
    /// List all endpoints
    #[command(visible_alias = "list")]
    Ls(ListArgs<Endpoint>),
    /// Show one endpoint as JSON
    Inspect {
        /// NAME[.NETWORK], a task's SERVICE.SLOT[.NETWORK], ID or ID prefix
        #[arg(value_parser = value::wanted)]
        endpoint: String,
        /// Output format.
        #[command(flatten)]
        read: InspectArgs,
    },
    /// Change an endpoint on any host; prints its ID
    Update(EndpointUpdateArgs),
}

/// `weft endpoint update`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft endpoint update api.web --name api-old --alias-rm backend
  weft endpoint update api.web --service shop --weight 2
  weft endpoint update api.web --no-service
  weft endpoint update api.web --label-add tier=back --label-rm owner

The container keeps its addresses and connections. It leaves a service like 'weft detach': new flows
go to other endpoints, and open ones may finish within the service's drain timeout.")]
pub struct EndpointUpdateArgs {
    /// NAME[.NETWORK], a task's SERVICE.SLOT[.NETWORK], ID or ID prefix
    #[arg(value_parser = value::wanted)]
    pub endpoint: String,
    /// New name, unique in the network
    #[arg(long, value_name = "NAME", value_parser = value::endpoint_name)]
    pub name: Option<String>,
    /// Additional DNS name to add; may be repeated
    #[arg(long, value_name = "NAME", value_parser = value::alias)]
    pub alias_add: Vec<String>,
    /// Additional DNS name to remove; may be repeated
    #[arg(long, value_name = "NAME", value_parser = value::alias)]
    pub alias_rm: Vec<String>,
    /// Label to set; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = value::label)]
    pub label_add: Vec<(String, String)>,
    /// Label to remove; may be repeated
    #[arg(long, value_name = "KEY", value_parser = value::wanted)]
    pub label_rm: Vec<String>,
    /// Service to join; leaves the current one
    #[arg(long, value_name = "SERVICE", value_parser = value::wanted)]
    pub service: Option<String>,
    /// Leave the current service
    #[arg(long, conflicts_with = "service")]
    pub no_service: bool,
    /// Share of its service's new flows, 0-65535; 0 receives none
    #[arg(long, value_name = "N", value_parser = value::weight)]
    pub weight: Option<u16>,
}

/// `weft run`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft run --network web --name api -- ./server --port 80
  weft run --network web --detach -- sleep infinity
  weft run --network web --service api -- ./server
  weft run --network web --name api --publish 8080:80 -- ./server --port 80

--publish creates a service and removes it with its last endpoint. The service's name is --service
or else the name of the endpoint. 'weft service create --help' describes SPEC.

In the foreground, weft forwards signals to the command and returns its exit status.
'weft endpoint ls' lists the endpoint, 'weft detach' ends a detached one.")]
pub struct RunArgs {
    /// Network to attach to; may be repeated
    #[arg(long, value_name = "NETWORK", required = true, value_parser = value::wanted)]
    pub network: Vec<String>,
    /// Name of the endpoint in each network [default: from its ID]
    #[arg(long, value_name = "NAME", value_parser = value::endpoint_name)]
    pub name: Option<String>,
    /// IPv4 address in the first network [default: the next free one]
    #[arg(long, value_name = "ADDRESS", value_parser = value::ipv4)]
    pub ip: Option<Ipv4Addr>,
    /// IPv6 address in the first network [default: a free one]
    #[arg(long, value_name = "ADDRESS", value_parser = value::ipv6)]
    pub ip6: Option<Ipv6Addr>,
    /// MAC address in the first network [default: from the address]
    #[arg(long, value_name = "MAC", value_parser = value::mac)]
    pub mac: Option<MacAddr>,
    /// Additional DNS name; may be repeated
    #[arg(long, value_name = "NAME", value_parser = value::alias)]
    pub alias: Vec<String>,
    /// Service to join, on all networks that both have
    #[arg(long, value_name = "SERVICE", value_parser = value::wanted)]
    pub service: Option<String>,
    /// Share of the service's new flows, 0-65535; 0 receives none [default: 1]
    #[arg(long, value_name = "N", requires = "service", value_parser = value::weight)]
    pub weight: Option<u16>,
    /// Host port for a new service, such as 8080:80; may be repeated
    #[arg(short, long, value_name = "SPEC", value_parser = value::publish)]
    pub publish: Vec<Publish>,
    /// Publish ports even if programs on the hosts use them
    #[arg(short, long, requires = "publish")]
    pub force: bool,
    /// Label; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = value::label)]
    pub label: Vec<(String, String)>,
    /// Run in the background, supervised; prints the endpoint
    #[arg(short, long)]
    pub detach: bool,
    /// Output format for a detached endpoint
    #[arg(
        long,
        value_enum,
        default_value_t,
        value_name = "table|json",
        hide_possible_values = true
    )]
    pub format: Format,
    /// Command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// `weft exec`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft exec api.web -- ping -c 3 10.0.1.2
  weft exec api.web -- ss -tln")]
pub struct ExecArgs {
    /// Endpoint on this host: NAME[.NETWORK], a task's SERVICE.SLOT, or ID
    #[arg(value_parser = value::wanted)]
    pub endpoint: String,
    /// Command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}
