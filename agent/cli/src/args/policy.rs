//! Arguments of `weft policy`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use weft_api::types::Policy;
use weft_base::duration;

use super::{FormatArg, InspectArgs, ListArgs, value};

/// Longest recording for suggestions: a week.
const RECORDING_MAX_MS: u32 = 7 * 24 * 3600 * 1000;

/// `weft policy`.
#[derive(Debug, Subcommand)]
#[command(arg_required_else_help = true)]
pub enum PolicyCommand {
    /// Restrict the connections of containers; prints the policy's ID
    Create(Box<PolicyCreateArgs>),
    /// List all policies, including those of service labels
    #[command(visible_alias = "list")]
    Ls(ListArgs<Policy>),
    /// Show one policy as JSON, with its endpoints and warnings
    Inspect {
        /// NAME, ID or unique ID prefix
        #[arg(value_parser = value::wanted)]
        policy: String,
        /// Output format.
        #[command(flatten)]
        read: InspectArgs,
    },
    /// Replace lists of a policy; prints its name
    Update(Box<PolicyUpdateArgs>),
    /// Remove policies
    #[command(visible_alias = "remove")]
    Rm {
        /// NAME, ID or unique ID prefix
        #[arg(required = true, value_name = "POLICY", value_parser = value::wanted)]
        policies: Vec<String>,
        /// Only show the effects
        #[arg(long)]
        dry_run: bool,
    },
    /// Show whether the policies permit a connection; the exit status is 0 or 1
    Check(PolicyCheckArgs),
    /// Print the policies that permit the recorded flows; changes nothing
    Suggest(PolicySuggestArgs),
}

/// The lists of peers.
#[derive(Debug, Args)]
pub struct PeerArgs {
    /// Accept connections only from these peers; may be repeated
    #[arg(long, value_name = "PEER")]
    pub allow_from: Vec<String>,
    /// Connect only to these peers; may be repeated
    #[arg(long, value_name = "PEER")]
    pub allow_to: Vec<String>,
    /// Never accept connections from these peers; may be repeated
    #[arg(long, value_name = "PEER")]
    pub deny_from: Vec<String>,
    /// Never connect to these peers; may be repeated
    #[arg(long, value_name = "PEER")]
    pub deny_to: Vec<String>,
}

/// `weft policy create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft policy create db --for service=db --allow-from service=api,port=5432 --allow-to none
  weft policy create edge --for service=edge_traefik --allow-from outside
  weft policy create apps --for network=proxy --allow-from own-stack \\
    --allow-from service=edge_traefik
  weft policy create cloud --for containers --deny-to metadata

SELECTOR is service=NAME, stack=NAME, network=NAME, label=KEY[=VALUE], name=NAME or containers.
PEER is a selector, own-stack, a subnet, hosts, outside, internet, metadata or none; append ports
as in ,port=80 or ,port=53/udp or ,port=8000-8099 or ,port=icmp. Commas mean 'and', repeated flags
'or'. The allow lists of all policies add up, deny wins, and both ends must permit a connection.")]
pub struct PolicyCreateArgs {
    /// 1 to 63 letters, digits, _ and -
    pub name: String,
    /// The endpoints to restrict; may be repeated
    #[arg(long = "for", value_name = "SELECTOR", required = true)]
    pub selectors: Vec<String>,
    /// Its lists.
    #[command(flatten)]
    pub peers: PeerArgs,
    /// Deny nothing; 'weft flows' shows the connections that it would deny
    #[arg(long)]
    pub audit: bool,
    /// Only show its endpoints, and the ports and connections to close
    #[arg(long)]
    pub dry_run: bool,
}

/// Name of a list of peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[expect(missing_docs, reason = "clap would print them")]
pub enum PeerList {
    AllowFrom,
    AllowTo,
    DenyFrom,
    DenyTo,
}

/// `weft policy update`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft policy update db --allow-from service=api,port=5432 --allow-from service=backup
  weft policy update db --audit=false

A flag replaces its whole list. The other lists remain.")]
pub struct PolicyUpdateArgs {
    /// NAME, ID or unique ID prefix
    #[arg(value_parser = value::wanted)]
    pub policy: String,
    /// The endpoints to restrict; may be repeated
    #[arg(long = "for", value_name = "SELECTOR")]
    pub selectors: Vec<String>,
    /// Its lists.
    #[command(flatten)]
    pub peers: PeerArgs,
    /// Remove allow-from, allow-to, deny-from or deny-to; may be repeated
    #[arg(long, value_name = "LIST", value_enum, hide_possible_values = true)]
    pub clear: Vec<PeerList>,
    /// Deny nothing, or with =false enforce the policy
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true)]
    pub audit: Option<bool>,
    /// Only show its endpoints, and the ports and connections to close
    #[arg(long)]
    pub dry_run: bool,
}

/// `weft policy check`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft policy check api db:5432
  weft policy check api 169.254.169.254:80
  weft policy check outside edge_traefik:443")]
pub struct PolicyCheckArgs {
    /// Container, service or node; or 'outside' or an address, for a published port
    #[arg(value_parser = value::wanted)]
    pub source: String,
    /// NAME:PORT or ADDRESS:PORT; append /udp for UDP
    pub destination: String,
    /// Use the IPv6 address of a name
    #[arg(short = '6', long)]
    pub ipv6: bool,
    /// Output format.
    #[command(flatten)]
    pub output: FormatArg,
}

/// `weft policy suggest`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft policy suggest shop --duration 24h

Use the application while this runs. Ctrl-C ends the recording early.")]
pub struct PolicySuggestArgs {
    /// A stack, which gets labels, or a Compose project [default: all containers]
    #[arg(value_parser = value::wanted)]
    pub stack: Option<String>,
    /// Wait until the recording is this long
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = recording)]
    pub duration: Duration,
}

fn recording(text: &str) -> Result<Duration, String> {
    duration::millis(text, &(1..=RECORDING_MAX_MS))
}
