//! The weft agent and the `weft` command.

mod ages;
pub mod api;
pub mod cli;
mod cni;
pub mod config;
pub mod container;
mod core_dumps;
pub mod daemon;
pub mod dataplane;
mod docker;
mod doctor;
pub mod duration;
pub mod exit;
mod fleet;
pub mod health;
mod http;
mod install;
mod json;
pub mod lab;
pub mod log;
#[cfg(test)]
mod manual;
pub mod metrics;
mod mutex;
pub mod name;
mod netavark;
mod private;
pub mod publish;
#[cfg(test)]
mod released;
mod runtime;
mod supervision;
mod terminal;
mod tick;
mod translate;
mod version;

use weft_raft::task;
