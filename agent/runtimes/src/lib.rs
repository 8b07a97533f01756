//! Connects containers through the local API: those of `weft run`, and those of CNI and netavark runtimes.

pub mod cni;
pub mod container;
pub mod netavark;
pub mod runtime;
