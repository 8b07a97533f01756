//! Shared code of cluster tests and benchmarks: labs of real agents, and readers of kernel state
//! that are independent of weft.

pub mod api;
pub mod backend;
pub mod burst;
pub mod capture;
pub mod cluster;
pub mod conform;
pub mod crowd;
pub mod disk;
pub mod echo;
pub mod fast_path;
pub mod floating;
pub mod flows;
pub mod forge;
pub mod ghost;
pub mod harm;
pub mod junk;
pub mod kernel;
pub mod marker;
pub mod memory;
pub mod neighbours;
pub mod partition;
pub mod picture;
pub mod ping;
pub mod power;
pub mod probe;
pub mod random;
pub mod reach;
pub mod rogue;
pub mod signals;
pub mod slow;
pub mod talk;
pub mod traffic;
pub mod weft;
pub mod wiretap;

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use weft_test_netns::tools::ignored_for;

/// Time limit for a condition: far above the usual time, for machines under load.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// Shortest polling interval of a condition. It grows with the wait, because most checks start processes.
const LOOK: Duration = Duration::from_millis(20);

/// Polls `condition` until it succeeds; on timeout, fails with its last error.
pub fn eventually<T>(what: &str, condition: impl FnMut() -> Result<T>) -> Result<T> {
    eventually_within(PATIENCE, what, condition)
}

/// Likewise, for a condition that has to wait for one of the product's long timers.
pub fn eventually_within<T>(
    limit: Duration,
    what: &str,
    mut condition: impl FnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        match condition() {
            Ok(value) => {
                // Such a wait may fail on a slower machine.
                if started.elapsed() > limit / 2 {
                    println!("    long wait of {:.0?}: {what}", started.elapsed());
                }
                return Ok(value);
            }
            Err(error) if ignored_for(&format!("{error:#}")).is_some() => return Err(error),
            Err(error) if started.elapsed() > limit => {
                bail!("{what}: not within {limit:?}: {error:#}")
            }
            Err(_) => std::thread::sleep((started.elapsed() / 10).clamp(LOOK, LOOK * 10)),
        }
    }
}
