//! Runs the real control planes of several hosts on one thread, with a network in memory and a paused clock.
//!
//! A seed determines every random choice: those of the network, of a scenario, and of the code under test, including
//! its keys. A failure therefore repeats with its seed. The kernel's part of an agent is not simulated.
//!
//! # Modules
//!
//! - `cluster` starts, stops and checks the hosts.
//! - `network` delays, loses and translates their datagrams.
//! - `system` replaces the random source and the date.

pub mod cluster;
pub mod network;
mod system;

use std::time::Duration;

use tokio::runtime::Builder;

/// Real time for one run, which normally takes about a second.
const REAL_TIME_MAX: Duration = Duration::from_secs(120);

/// Runs a scenario with this seed. Each run needs a process of its own, because libraries keep random state in globals.
pub fn run<T>(seed: u64, scenario: impl AsyncFnOnce() -> T + Send) -> T
where
    T: Send,
{
    std::thread::spawn(|| {
        std::thread::sleep(REAL_TIME_MAX);
        eprintln!("the run does not end; a task that never waits stops the paused clock");
        std::process::exit(1);
    });
    // The test runner has already used the random generators of the calling thread.
    let simulate = || {
        system::seed(seed);
        fastrand::seed(seed);
        weft_base::task::block_this_thread();
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.unwrap().block_on(async {
            system::start_calendar();
            scenario().await
        })
    };
    // The unoptimised futures of a whole cluster need more than the default.
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    std::thread::scope(|scope| {
        thread
            .spawn_scoped(scope, simulate)
            .unwrap()
            .join()
            .unwrap()
    })
}
