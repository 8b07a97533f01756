//! Health checks: probes the backends of services from inside their network namespaces.
//!
//! `schedule` contains the logic without I/O: when to start probes and how to evaluate their results.
//! [`Prober`] executes the probes. It does not depend on the cluster state: it receives targets and returns
//! verdicts.

mod check;
mod probe;
mod prober;
mod schedule;

pub use check::{Check, HealthChange, Probe, ProbeTarget};
pub use prober::Prober;
pub use schedule::ProbeCounters;
