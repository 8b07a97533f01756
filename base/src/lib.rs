//! General utilities that weft's crates share. They know nothing about clusters or overlay networks.
//!
//! # Modules
//!
//! - `backoff` computes the pauses between retries.
//! - `boot` identifies the current boot.
//! - `duration` parses and formats durations such as `500ms` and `90d`.
//! - `files` creates, replaces and removes files.
//! - `hex` encodes bytes as hexadecimal text.
//! - `journal` adds journald's priority prefixes to lines.
//! - `lock` manages lock files.
//! - `mutex` locks mutexes whose values stay valid after a panic.
//! - `route` asks the kernel how it would route a packet.
//! - `terminal` escapes control characters in untrusted text before it is printed.
//!
//! These modules need the Cargo feature `task`:
//!
//! - `task` starts async tasks, and reports the failure of an essential task.
//! - `tick` aligns periodic checks, so that an idle agent wakes up less often.
//!
//! These modules need the Cargo feature `process`, which includes `task`:
//!
//! - `ages` measures how long objects have been in a state.
//! - `http` is an HTTP/1.1 client and server for Unix sockets.
//! - `json` parses JSON text.
//! - `limits` manages the resource limits of the process.
//! - `log` writes the log to standard error, as text or JSON lines.
//! - `session` copies the bytes of a streaming connection between a client and Docker, as for `docker exec`.
//! - `supervision` ends the process when a long-lived async task or thread has failed.
#![forbid(unsafe_code)]

#[cfg(feature = "process")]
pub mod ages;
pub mod backoff;
pub mod boot;
pub mod duration;
pub mod files;
pub mod hex;
#[cfg(feature = "process")]
pub mod http;
mod journal;
#[cfg(feature = "process")]
pub mod json;
#[cfg(feature = "process")]
pub mod limits;
pub mod lock;
#[cfg(feature = "process")]
pub mod log;
pub mod mutex;
pub mod route;
#[cfg(feature = "process")]
pub mod session;
#[cfg(feature = "process")]
pub mod supervision;
#[cfg(feature = "task")]
pub mod task;
pub mod terminal;
#[cfg(feature = "task")]
pub mod tick;
