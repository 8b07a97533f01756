//! Authenticated connections between weft's agents, and the identities that the agents prove on them.
//!
//! This crate carries bytes. It knows neither the messages of the control plane nor where keys are stored.
//!
//! # Modules
//!
//! - `host` is the interface to the host's sockets, routes and DNS, which a simulation can replace.
//! - `identity` implements the certificate authority, certificates and join tokens. A node's ID is a digest of its
//!   public key.
//! - `quic` implements calls and streams over QUIC with mutual TLS, and their quotas.
//!
//! # Connections
//!
//! To dial a node, `quic::locator` orders its addresses, and `quic::race` tries them one shortly after the other. The
//! dial then tries a `quic::detour`, which leads through a relay (`quic::circuit`) or through the ESP tunnel between
//! the two nodes (ADR 0032). A host that cannot dial a manager behind NAT waits for its `quic::knock`.
//!
//! Logs, captures, images and sessions use separate connections (`quic::bulk`), so that an unread stream cannot block
//! Raft. In large clusters, the connections of workers run on separate threads (`quic::overflow`).
#![forbid(unsafe_code)]

mod host;
pub mod identity;
mod quic;

pub use host::{HostNetwork, PortCheck, SystemNetwork};
pub use quic::*;
