//! weft's control plane: consensus, storage, membership and watch, over the connections of [`weft_transport`].
//!
//! This crate replicates the state of [`weft_model`], and never deals with the kernel's network configuration.
#![forbid(unsafe_code)]

mod consensus;
pub mod control;
pub mod identity_files;
mod log;
pub mod peering;
mod store;
pub mod watch;
mod wire;
