//! `weft lab`: clusters of several hosts on one machine.
//!
//! A lab is one supervisor process in its own mount, network, pid, ipc and uts namespaces (and a user
//! namespace if the caller is not root), as process 1 of its pid namespace. The underlay is a bridge there.
//! Every host has its own network, mount and uts namespace, kept alive by a holder process, with its own
//! `/run`, `/etc`, `/var/lib` and `/sys` over the machine's files. Agents are children of the supervisor. A
//! lab therefore never changes the machine's namespaces, and however it ends, the kernel removes everything.
//!
//! ```text
//! owner (weft lab up, a test)
//!  └─ launcher   unshares; waits; removes the lab's directory at the end
//!      └─ supervisor   process 1; bridge `underlay`; control socket; reaps
//!          ├─ holder of h1 (eth0 198.18.0.1/24) ─ agent of h1, containers of h1
//!          ├─ holder of h2 ...
//!          └─ holder of outside (198.18.0.254)
//! ```

mod cluster;
mod control;
mod demo;
mod dirs;
mod dispatch;
mod enter;
mod error;
mod exec;
mod helper;
mod holder;
mod host;
mod lab;
mod launch;
mod lookup;
mod options;
mod ping;
mod running;
mod supervisor;
mod underlay;
mod watch;
mod web;

pub use control::{AgentStatus, Cable, HostStatus, LabStatus};
pub use demo::run as run_demo;
pub use dirs::{DEFAULT_NAME, LabDir};
pub use dispatch::internal;
pub use error::LabError;
pub use exec::exec;
pub use host::Host;
pub use lab::{Lab, down};
pub use options::{AgentArg, LabOptions};
pub use ping::{PingReport, PingSpec, Pinger};
pub use running::RunningHelper;
pub use watch::WatchReport;
pub use web::{FetchSpec, PullSpec, ServeSpec, TransferResult, WebAnswer, serve};

/// Maximum number of hosts with an agent in one lab.
pub const HOSTS_MAX: u8 = 50;
/// Payload byte of transfers and pings, which a capture can search for.
pub const PATTERN: u8 = 0x77;
/// Name of the host without an agent.
pub const OUTSIDE: &str = "outside";
