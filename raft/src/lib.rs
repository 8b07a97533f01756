//! The control plane: Raft consensus, storage, cluster membership, and the watch through which nodes follow the state.
//!
//! This crate replicates the state of [`weft_model`] over the connections of [`weft_transport`]. It uses the cluster's
//! terms, and never configures the kernel's network.
//!
//! # Modules
//!
//! - `consensus` implements openraft's storage, network and state machine traits. It also runs the heartbeat and
//!   election timers, changes the set of voters, and distinguishes the histories of the log before and after a restore.
//! - `control` provides `ControlPlane`, the handle that the rest of the agent uses. The next section lists its parts.
//! - `identity_files` stores the node's key and certificates in its data directory.
//! - `log` defines openraft's types and their stable encoding.
//! - `peering` opens sessions between two nodes that share an encrypted network. Both ends export the same
//!   secrets from the session (RFC 5705).
//! - `store` keeps the log, the vote and the snapshot in redb, and encrypts every record with AES-256-GCM. One thread
//!   writes in group commits, and calls fsync before it acknowledges them. After a failure, the store is reopened and
//!   verified.
//! - `watch` holds the current view of the state and a bounded ring of changes. Subscribers resume by revision or from
//!   a snapshot, and workers receive only the endpoints that concern them. A node's own components read the view of
//!   `watch::enforced`, which may be stricter after a restore.
//! - `wire` defines the messages between nodes.
//!
//! # The main parts of `control`
//!
//! - `authorise` checks the permissions for requests and commands.
//! - `route` finds the leader, and `relay` reaches the leader through a follower.
//! - `session` is the server of a watch, and `follow` is its client.
//! - `reports` collects the reports of nodes, and detects dead nodes.
//! - `calls` carries calls and streams between agents, and `circuits` carries them for nodes that need a relay.
//! - `join` adds this host to a cluster, and `invite` is the cluster's side of a join from another site. Together they
//!   test the paths of the new host, and `site` repeats that test for an existing node.
//! - `port_check` tests the port of ESP in a join, and `knocks` admits a host through the managers' NAT.
//! - `public_address` learns the address that NAT gives this node (ADR 0030), and `dns_names` follows DNS names.
//! - `recover` restores a cluster, and `lineage`, `reclaim` and `split` handle the consequences (ADR 0014).
#![forbid(unsafe_code)]

mod consensus;
pub mod control;
pub mod identity_files;
mod log;
pub mod peering;
mod store;
pub mod watch;
mod wire;
