//! Configuration, files and facts of a host, which the daemon and the commands share.
#![forbid(unsafe_code)]

pub mod checks;
pub mod config;
pub mod conntrack;
pub mod facts;
pub mod files;
pub mod ports;
