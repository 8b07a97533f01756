//! Shared code of the cluster tests and benchmarks. It starts labs of real agents, injects faults, and reads the
//! kernel's state with code that is independent of weft.
//!
//! # Modules
//!
//! These modules start and control a cluster:
//!
//! - `api` calls the local API of an agent without starting a process for each request.
//! - `cluster` wraps a lab with helpers for tests.
//! - `crowd` runs many workers without kernels in one process, to measure their cost for the managers.
//! - `fast_path` runs a test with one value of `--fast-path` on all its overlay networks.
//! - `ghost` simulates a node with any number of endpoints, to measure their cost for other nodes.
//! - `probe` implements the commands that tests run inside a host.
//! - `random` makes reproducible random choices.
//! - `signals` is a command that reports the signal that it receives.
//! - `talk` runs a probe on a host, and exchanges lines with it.
//! - `weft` selects the binary under test, and links the test binary as the probe or as `ping`.
//!
//! These modules generate traffic:
//!
//! - `backend` provides servers that answer with their name and the client's address, and clients that count the
//!   answers.
//! - `burst` sends bursts of datagrams, whose count shows every loss.
//! - `echo` sends ICMP echo requests with timestamps, for benchmarks.
//! - `marker` sends packets with a text that tests can search for in captures.
//! - `ping` replaces ping(8), and checks continuous pings.
//! - `reach` probes many servers at once, for the tests of policies.
//! - `traffic` runs bulk TCP transfers.
//!
//! These modules inject faults:
//!
//! - `disk` takes snapshots of an agent's data directory, and simulates its loss.
//! - `floating` finds the holders of floating IPs, and makes hosts fail.
//! - `forge` sends forged, replayed and modified frames.
//! - `harm` damages the files and sockets of an agent.
//! - `junk` sends malformed datagrams to the control port.
//! - `partition` partitions the underlay.
//! - `power` simulates the power loss of a host.
//! - `rogue` sends malformed messages over a valid QUIC connection.
//! - `slow` simulates slow links and slow disks.
//!
//! These modules observe the result:
//!
//! - `capture` captures and decodes packets.
//! - `conform` compares a host's kernel state with the cluster's lists.
//! - `durations` asserts how long weft may take.
//! - `flows` reads connection tracking entries, and shortens their timeouts to simulate idle time.
//! - `kernel` reads the kernel state of a host with iproute2.
//! - `memory` reads the memory usage of agents.
//! - `neighbours` reports changes of the kernel's forwarding and neighbour tables.
//! - `picture` takes snapshots of the state that a rejected command must not change.
//! - `wiretap` searches the underlay traffic of encrypted networks for clear text.

pub mod api;
pub mod backend;
pub mod burst;
pub mod capture;
pub mod cluster;
pub mod conform;
pub mod crowd;
pub mod disk;
pub mod durations;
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
