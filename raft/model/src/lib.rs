//! weft's cluster model: rows, [commands](command), the replicated [state machine](state) and their [encoding](codec).
//!
//! This crate uses no clock, random numbers or sockets: such inputs are part of a [`command::Proposal`].
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods, reason = "replicas must agree")]

// For the file that the tests of another crate include.
#[cfg(test)]
extern crate self as weft_model;

pub mod base32;
pub mod cause;
pub mod codec;
pub mod command;
#[cfg(test)]
mod encoding_tests;
pub mod error;
pub mod fault;
pub mod limits;
pub mod protocol;
mod replay;
mod rows;
#[doc(hidden)]
pub mod samples;
pub mod state;
pub mod timing;
pub mod topic;

pub use command::workload;
pub use rows::*;
