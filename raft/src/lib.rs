//! weft's control plane: consensus, storage, QUIC transport, identity and watch.
//!
//! This crate replicates the state of [`weft_model`], and never deals with the kernel's network configuration.
#![forbid(unsafe_code)]

mod consensus;
pub mod control;
pub mod identity;
pub mod identity_files;
mod log;
pub mod peering;
mod store;
pub mod transport;
pub mod watch;
mod wire;
