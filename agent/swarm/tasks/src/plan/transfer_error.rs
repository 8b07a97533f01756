//! The reasons for which a transfer of volumes does not take place.

use thiserror::Error;
use weft_model::limits;
use weft_model::workload::TransferKind;

use crate::volumes;

/// Why a transfer is refused, or has failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum TransferError {
    #[error("`{0}` is no name of a volume; use 2 to 255 letters, digits, '_', '.' and '-'")]
    Name(String),
    #[error(
        "{0} is a path of its host, and weft copies only volumes; copy it while its service is stopped, then run 'weft volume accept'"
    )]
    Path(String),
    #[error("no node has volume {0}; 'weft volume ls' lists the names")]
    Unknown(String),
    #[error("no node of the cluster has volume {0}; add the name of the node that shall get it")]
    NoTarget(String),
    #[error("nodes {nodes} each have their own volume {volume}; name one with --from")]
    Ambiguous { volume: String, nodes: String },
    #[error("node {0} or its Docker is down")]
    Down(String),
    #[error(
        "node {node} is not known to have the current data of volume {volume}; see 'weft volume ls'"
    )]
    Absent { volume: String, node: String },
    #[error(
        "volume {0} is shared storage, and weft copies only local volumes; its tasks change their node without a copy"
    )]
    Shared(String),
    #[error("the {kind} of volume {volume} has not ended; wait for it")]
    Busy { kind: TransferKind, volume: String },
    #[error("node {0} takes part in {limit} of {limit} transfers; wait for one", limit = limits::NODE_TRANSFERS)]
    Crowded(String),
    #[error("{0} volumes would have to move together; at most {limit} are accepted", limit = limits::TRANSFER_VOLUMES)]
    TooMany(usize),
    #[error("service {service} uses it on node {node}; add --stop to stop that service meanwhile")]
    InUse { service: String, node: String },
    #[error(
        "service {service} keeps data in {}, which weft does not copy; stop the service, copy that yourself, and run {}",
        volumes::describe(place),
        volumes::accept_command(name, "NODE")
    )]
    Bound {
        service: String,
        name: String,
        /// The directory that the volume binds, or else its name.
        place: String,
    },
    #[error(
        "service {service} keeps data in volume {name}, which cannot leave its node with this command"
    )]
    Tied { service: String, name: String },
    #[error(
        "the global service {0} has a copy on each of its nodes, and follows none; 'weft volume move' can put its volume on its next node"
    )]
    Global(String),
    #[error("service {service} cannot run on node {node}: {reason}; change that first")]
    Misfit {
        service: String,
        node: String,
        reason: String,
    },
    #[error(
        "service {service} has its own volume of that name on node {node}; name another node, or replace that one with an import"
    )]
    Taken { service: String, node: String },
    #[error("no other active node has Docker")]
    NoOtherNode,
    #[error("on node {node}: {error}")]
    OnNode { node: String, error: String },
    #[error("it was cancelled")]
    Cancelled,
    #[error("it is too late to cancel that transfer")]
    Decided,
}
