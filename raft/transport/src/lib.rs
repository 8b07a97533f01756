//! Connections between weft's agents, and the [identities](identity) that they prove.
//!
//! This crate carries bytes. It knows neither the messages of the control plane nor where keys are stored.
#![forbid(unsafe_code)]

pub mod identity;
mod quic;

pub use quic::*;
