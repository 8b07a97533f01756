//! The logic of Swarm's services, without I/O: service specs, the planner that turns them into tasks, and the container
//! settings of a task. `weft-swarm` runs this logic.
//!
//! Five types describe one `docker service`:
//!
//! ```text
//!  Workload ---current, previous---> Definition ---decoded---> Version
//!     ^                               ^   |                       |
//!     |                               |   +- Spec, as JSON        +- Spec
//!    Task --------runs----------------+   +- ServiceSpec          +- options and constraints, parsed
//!                                         +- credentials, files   +- fingerprint
//! ```
//!
//! - [`Spec`](spec::Spec) is what a client sends: Swarm's service spec.
//! - [`ServiceSpec`](weft_model::command::ServiceSpec) is the part of it that the network needs: name, networks and
//!   ports. It creates the same service that `weft service create` does, with a virtual IP and without containers.
//! - [`Definition`](weft_model::workload::Definition) stores both, and never changes; each update adds one. The state
//!   machine does not read the JSON, so a new field of `Spec` needs no protocol version.
//! - [`Version`](version::Version) is a definition decoded for the planner and the executor. It is never stored.
//! - [`Workload`](weft_model::workload::Workload) is the row that lasts across updates. It has the ID of its service,
//!   names the current and the previous definition, and records the progress of an update.
//!
//! # Modules
//!
//! - `beside` finds the services that also run in a Docker Swarm on the same hosts.
//! - `constraint` parses and evaluates placement constraints.
//! - `container` converts a task to the Docker request that creates its container.
//! - `decode` decodes JSON as leniently as Docker does.
//! - `deployment` describes the differences between two specs of a service.
//! - `filter` implements the parameter `filters` of Docker's lists.
//! - `http1` parses the heads and bodies of HTTP/1 messages.
//! - `image` handles image names and archives: it reads and verifies an archive, follows its digests, and rewrites it
//!   for `docker load`.
//! - `image_use` decides which nodes need an image, may fetch it and may keep it.
//! - `leftovers` finds the endpoints that the leader must drain, and the retired services and networks that it must
//!   remove.
//! - `network` handles Docker's settings of a network, and the upgrade that applies `Attachable` (ADR 0037).
//! - `options` parses weft's labels on a service.
//! - `plan` is the planner. Its header draws the states of a task, a slot and an update.
//! - `reach` finds the task that a container's name or ID means.
//! - `release` decides which image a request gives a service, and distinguishes releases from other updates.
//! - `siblings` keeps all replicas on the same image if their spec has only a tag.
//! - `spec` defines Swarm's service spec.
//! - `storage` classifies paths and file systems: which hold data, and which are shared between hosts.
//! - `summary` counts the tasks of a service, and names their problems.
//! - `template` implements the subset of Go's templates that stacks use.
//! - `validate` runs the checks of a spec that need no cluster state.
//! - `version` decodes a stored spec, with its labels and constraints.
//! - `volumes` lists the volumes and bind mounts that a spec gives a slot.
//! - `writers` decides which containers must stop before a task starts.
//!
//! # The main parts of `plan`
//!
//! - `workload` orders the steps for one service. `scale` maintains the slots, `restart` replaces ended tasks,
//!   `rolling` replaces outdated and evicted tasks, and `placement` chooses nodes.
//! - `parallelism` limits concurrent replacements, and `blame` distinguishes a broken node from a broken release.
//! - `claims`, `records` and `home` tie slots to the node that has their data (ADR 0019). `companions` keeps the users
//!   of a new volume together.
//! - `identity` and `guard` verify the data before a task starts.
//! - `notices` warns of misplaced data, `remedy` explains how to release a waiting slot, and `inventory` serves
//!   `weft volume`.
//! - `transfers` advances the phases of a move, export or import, and `group` finds the volumes and slots that must
//!   move together. `upkeep` evaluates the operator's commands about hosts.

#![deny(clippy::disallowed_methods, reason = "a pure core")]

pub mod beside;
mod constraint;
pub mod container;
pub mod decode;
pub mod deployment;
pub mod filter;
pub mod http1;
pub mod image;
pub mod image_use;
pub mod leftovers;
pub mod network;
pub mod options;
pub mod plan;
pub mod reach;
pub mod release;
pub mod siblings;
pub mod spec;
pub mod storage;
pub mod summary;
pub mod template;
pub mod validate;
pub mod version;
pub mod volumes;
pub mod writers;

#[cfg(test)]
mod tests;

use weft_model::limits::TASK_TEXT_BYTES;

/// Makes a text fit for a task's row or an error: one short line, without control characters.
pub fn short_line(text: &str) -> String {
    const GAP: &str = " .. ";
    let line = weft_base::terminal::line(text.trim());
    if line.len() <= TASK_TEXT_BYTES {
        return line.into_owned();
    }
    // Docker's errors end with their cause.
    let half = (TASK_TEXT_BYTES - GAP.len()) / 2;
    let (head, tail) = (
        line.floor_char_boundary(half),
        line.ceil_char_boundary(line.len() - half),
    );
    [&line[..head], GAP, &line[tail..]].concat()
}
