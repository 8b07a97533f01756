//! Utilities that weft's crates share. None of them knows clusters or networks.
#![forbid(unsafe_code)]

pub mod ages;
pub mod duration;
pub mod files;
pub mod http;
mod journal;
pub mod json;
pub mod limits;
pub mod log;
pub mod mutex;
pub mod supervision;
pub mod task;
pub mod terminal;
pub mod tick;
