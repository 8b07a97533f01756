//! Arguments of `weft floating-ip`.

use std::net::IpAddr;

use clap::{ArgGroup, Args, Subcommand};
use weft_api::types::FloatingIp;

use super::{InspectArgs, ListArgs, value};

/// `weft floating-ip`.
#[derive(Debug, Subcommand)]
#[command(arg_required_else_help = true)]
pub enum FloatingIpCommand {
    /// Give the cluster an address that survives its host; prints it
    #[command(after_help = "\
Examples:
  weft floating-ip create 192.168.1.100
  weft floating-ip create 2001:db8::100 --node h1 --node h2
  weft floating-ip create 192.168.1.101 --node-label role=edge

One node of the address's subnet holds it, and published ports answer there. When that host fails,
another one takes the address within about a second, even without a manager.")]
    Create {
        /// A free address of the hosts' subnet
        #[arg(value_parser = value::ip)]
        address: IpAddr,
        /// The nodes that may hold it.
        #[command(flatten)]
        selection: SelectionArgs,
        /// Accept an address that keepalived or a similar program has on a node
        #[arg(long)]
        take_over: bool,
    },
    /// List all floating IPs and their holders
    #[command(visible_alias = "list")]
    Ls(ListArgs<FloatingIp>),
    /// Show one floating IP as JSON
    Inspect {
        /// The floating IP
        #[arg(value_parser = value::ip)]
        address: IpAddr,
        /// Output format.
        #[command(flatten)]
        read: InspectArgs,
    },
    /// Replace the nodes that may hold a floating IP; prints it
    #[command(override_usage = "weft floating-ip update [OPTIONS] <ADDRESS>")]
    #[command(group = ArgGroup::new("change").args(["node", "node_label", "all_nodes"]).multiple(true).required(true))]
    Update {
        /// The floating IP
        #[arg(value_parser = value::ip)]
        address: IpAddr,
        /// The nodes that may hold it.
        #[command(flatten)]
        selection: SelectionArgs,
        /// Let every node of its subnet hold it
        #[arg(long, conflicts_with_all = ["node", "node_label"])]
        all_nodes: bool,
    },
    /// Remove floating IPs
    #[command(visible_alias = "remove")]
    Rm {
        /// The floating IPs
        #[arg(required = true, value_name = "ADDRESS", value_parser = value::ip)]
        addresses: Vec<IpAddr>,
    },
}

/// The nodes that may hold a floating IP.
#[derive(Debug, Args)]
pub struct SelectionArgs {
    /// Node that may hold it; may be repeated [default: all of its subnet]
    #[arg(long, value_parser = value::wanted)]
    pub node: Vec<String>,
    /// Nodes with all these labels may hold it; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = value::label)]
    pub node_label: Vec<(String, String)>,
}
