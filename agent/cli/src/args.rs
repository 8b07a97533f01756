//! Command line definition for clap. The doc comments become help texts, so write them for users.

mod cluster;
mod container;
mod fleet;
mod floating_ip;
mod health;
mod install;
mod lab;
mod network;
mod node;
mod observe;
mod policy;
mod service;
pub(crate) mod value;
mod volume;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::filter::{self, Filter, Filtered};

pub use cluster::{
    AgentArgs, BackupArgs, CaArgs, DataplaneArgs, EncryptionArgs, InitArgs, JoinArgs, LeaveArgs,
    RestoreArgs, SettleArgs, TokenArgs, UnlockKeyArgs, WhereArgs,
};
pub use container::{
    AttachArgs, DetachArgs, EndpointCommand, EndpointUpdateArgs, ExecArgs, RunArgs,
};
pub use fleet::{Advertise, BootstrapArgs, MigrateArgs, UpgradeArgs};
pub use floating_ip::{FloatingIpCommand, SelectionArgs};
pub use health::{HealthTimingArgs, ProbeOrNone};
pub use install::{InstallArgs, ManArgs, UninstallArgs};
pub use lab::{LabCommand, LabDemoArgs, LabExecArgs, LabName, LabStatusArgs, LabUpArgs};
pub use network::{NetworkCommand, NetworkCreateArgs, NetworkUpdateArgs};
pub use node::{NodeCommand, NodeUpdateArgs};
pub use observe::{CaptureArgs, EventsArgs, FlowsArgs, Grouping, TraceArgs, UiArgs};
pub use policy::{
    PeerArgs, PeerList, PolicyCheckArgs, PolicyCommand, PolicyCreateArgs, PolicySuggestArgs,
    PolicyUpdateArgs,
};
pub use service::{Publish, ServiceCommand, ServiceCreateArgs, ServiceUpdateArgs, Unpublish};
pub use volume::{VolumeChoice, VolumeCommand};
pub use weft_runtimes::netavark::NetavarkCommand;

/// Run Swarm's stacks on many hosts, connect their containers, and find network faults.
#[derive(Debug, Parser)]
#[command(
    name = "weft",
    version = crate::version::details(),
    subcommand_required = true,
    arg_required_else_help = true,
    after_help = "\
Try weft on this machine, without root or a container runtime:
  weft lab demo

Install weft on real hosts, and make them a cluster:
  weft bootstrap root@host1 root@host2

Run services and stacks with the docker command, on a manager:
  docker context create weft --docker host=unix:///run/weft/docker.sock && docker context use weft
  docker stack deploy --compose-file stack.yml shop
  docker service ps shop_web

Find a fault:
  weft doctor
  weft trace shop_web.1 shop_db:5432

Connect programs without Docker:
  weft network create web
  weft run --network web --name api -- ./server

Instead of --socket, you can set the environment variable WEFT_SOCKET.
Exit status: 0 success, 1 refused or failed, 2 usage, 3 agent unreachable, 4 no leader or timeout."
)]
pub struct Cli {
    /// Socket of the agent [default: /run/weft/weft.sock]
    #[arg(
        long,
        value_name = "PATH",
        global = true,
        env = "WEFT_SOCKET",
        hide_env = true,
        display_order = 900
    )]
    pub socket: Option<PathBuf>,
    /// The subcommand.
    #[command(subcommand)]
    pub verb: Verb,
}

/// Subcommands of `weft`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Run the agent of this host
    Agent(AgentArgs),
    /// Install weft on several hosts over ssh and make them a cluster
    Bootstrap(BootstrapArgs),
    /// Move running stacks from Docker Swarm to weft, or back
    Migrate(MigrateArgs),
    /// Upgrade the hosts of a cluster over ssh, one after the other
    Upgrade(UpgradeArgs),
    /// Start a cluster with this host as its first manager
    Init(InitArgs),
    /// Join a cluster
    Join(JoinArgs),
    /// Leave the cluster
    Leave(LeaveArgs),
    /// Rebuild this manager's damaged copy of the cluster's state from other managers
    Rejoin,
    /// Show or rotate a join token
    Token(TokenArgs),
    /// Show or set when all networks are encrypted
    Encryption(EncryptionArgs),
    /// Show or replace the cluster's certificate authority
    Ca(CaArgs),
    /// Unlock this manager after a restart; prompts for the key
    Unlock,
    /// Show or replace the key that unlocks managers
    UnlockKey(UnlockKeyArgs),
    /// Back up the cluster's state to a file
    Backup(BackupArgs),
    /// Restore a cluster from a backup, on a host without a cluster
    Restore(RestoreArgs),
    /// List, adopt or discard the changes that a restore has lost
    Settle(SettleArgs),
    /// Hosts of the cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// Networks of the cluster
    #[command(subcommand)]
    Network(NetworkCommand),
    /// Attach a network namespace of this host to a network
    Attach(AttachArgs),
    /// Remove an endpoint
    Detach(DetachArgs),
    /// Endpoints of the cluster
    #[command(subcommand)]
    Endpoint(EndpointCommand),
    /// Virtual IP addresses and published ports; 'docker service' runs the containers
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Restrict the connections of containers
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Manage addresses that move to another host when theirs fails
    #[command(subcommand)]
    FloatingIp(FloatingIpCommand),
    /// List, move, export and import the volumes of services
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Run a command in a new network namespace, attached to networks
    Run(RunArgs),
    /// Run a program of this host inside an endpoint's namespace
    Exec(ExecArgs),
    /// Show the health and the state of this host and its cluster
    Status(ReadArgs),
    /// List the problems of this host and, on a manager, of the whole cluster, with remedies
    Doctor(DoctorArgs),
    /// Wait until every node has applied a change
    Wait(WaitArgs),
    /// Follow the changes in the cluster, or show the event log
    Events(EventsArgs),
    /// Follow a probe across hosts, and show where it stops
    Trace(TraceArgs),
    /// Show who talks to whom
    Flows(FlowsArgs),
    /// Capture the packets of containers on any host
    Capture(CaptureArgs),
    /// Serve the web UI, a live view of the cluster
    Ui(UiArgs),
    /// Install this binary as this host's agent, or upgrade it
    Install(InstallArgs),
    /// Remove weft from this host
    Uninstall(UninstallArgs),
    /// Attach a container as a CNI plugin; container runtimes run this
    Cni,
    /// Print a completion script for a shell
    #[command(after_help = "\
Examples:
  source <(weft completions bash)        in ~/.bashrc
  source <(weft completions zsh)         in ~/.zshrc, after compinit
  weft completions fish | source         in ~/.config/fish/config.fish

bash, zsh and fish also complete the names of nodes, networks and services, if you may use the
agent's socket.")]
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
    /// Write the manual pages
    Man(ManArgs),
    /// Print the version of this binary
    Version,
    /// Clusters of several hosts on this machine, for experiments
    #[command(subcommand)]
    Lab(LabCommand),
    /// Run this host's data-plane process; the agent starts it when needed
    #[command(hide = true)]
    Dataplane(DataplaneArgs),
    /// Network driver for Podman.
    #[command(flatten)]
    Netavark(NetavarkCommand),
    /// Internal helper processes.
    #[command(hide = true, subcommand)]
    Internal(InternalCommand),
}

/// Options of list commands.
#[derive(Debug, Args)]
#[command(after_help = filter::help::<T>())]
pub struct ListArgs<T: Filtered> {
    /// Show only matching rows; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::<T>::parse)]
    pub filter: Vec<Filter<T>>,
    /// Output format.
    #[command(flatten)]
    pub read: ReadArgs,
}

/// Output options of list commands.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct ReadArgs {
    /// Output format
    #[arg(
        long,
        value_enum,
        default_value_t,
        value_name = "table|json",
        hide_possible_values = true
    )]
    pub format: Format,
    /// Print IDs only
    #[arg(short, long)]
    pub quiet: bool,
}

/// See [`ReadArgs::format`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Text for people; fits the terminal, and is complete in a pipe
    #[default]
    Table,
    /// Complete data for programs
    Json,
}

/// Output options of commands for one object.
#[derive(Clone, Copy, Debug, Args)]
pub struct InspectArgs {
    /// Output format
    #[arg(
        long,
        value_enum,
        default_value = "json",
        value_name = "table|json",
        hide_possible_values = true
    )]
    pub format: Format,
    /// Print the ID only
    #[arg(short, long)]
    pub quiet: bool,
}

/// `weft wait`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft wait --endpoint api.web --timeout 5s
  weft wait --service web
  weft wait --revision 4711")]
pub struct WaitArgs {
    #[command(flatten)]
    what: WaitTarget,
    /// Timeout (exit status 4)
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = value::wait)]
    pub timeout: std::time::Duration,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct WaitTarget {
    /// Until every ready node reflects it; 'weft status' shows revisions
    #[arg(long, value_name = "R")]
    revision: Option<u64>,
    /// Until every ready node reflects it (ID, NAME[.NETWORK] or SERVICE.SLOT)
    #[arg(long, value_name = "ENDPOINT", value_parser = value::wanted)]
    endpoint: Option<String>,
    /// Until every ready node reflects it and its endpoints (NAME or ID)
    #[arg(long, value_name = "SERVICE", value_parser = value::wanted)]
    service: Option<String>,
}

impl WaitArgs {
    /// `--revision`.
    pub fn revision(&self) -> Option<u64> {
        self.what.revision
    }

    /// `--endpoint`.
    pub fn endpoint(&self) -> Option<&str> {
        self.what.endpoint.as_deref()
    }

    /// `--service`.
    pub fn service(&self) -> Option<&str> {
        self.what.service.as_deref()
    }
}

/// `weft doctor`.
#[derive(Clone, Copy, Debug, Args)]
#[command(after_help = "\
Findings are sorted by severity; --format json prints an array. The exit status is 0 even if there
are findings.")]
pub struct DoctorArgs {
    /// Also list the requests that were not tested, with the reasons
    #[arg(short, long)]
    pub verbose: bool,
    /// Output format.
    #[command(flatten)]
    pub output: FormatArg,
}

/// The option `--format`.
#[derive(Clone, Copy, Debug, Args)]
pub struct FormatArg {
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

/// Helper processes with internal command lines.
#[derive(Debug, Subcommand)]
pub enum InternalCommand {
    /// Performs the steps of `weft bootstrap` and `weft upgrade` on this host.
    Serve {
        /// Prefix of the answers.
        mark: String,
        /// Temporary directory with the package.
        dir: PathBuf,
        /// Value of `SSH_CONNECTION`.
        ssh: String,
    },
    /// Runs `sh` on a host.
    Ssh {
        /// As for `ssh`.
        destination: String,
    },
    /// Saves a manager's state, and lists what a purge deletes.
    PreparePurge,
    /// Moves or stops this host's tasks before its shutdown.
    Shutdown,
    /// See [`weft_runtimes::container::internal`].
    Container {
        /// Passed on.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// See [`weft_lab::internal`].
    Lab {
        /// Passed on.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// See [`weft_observe::capture::run`].
    Capture,
    /// Removes the kernel state of agents.
    RemoveState,
    /// Replaces a manual installation by that of a package.
    ReplaceInstallation,
}
