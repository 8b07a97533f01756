//! Tests of virtual IPs on the real kernel, with packets between namespaces.
//!
//! Before it starts any thread, the program enters a new network and mount namespace (and a user namespace if
//! it is not root). Nothing that it creates therefore survives it or is visible outside. Each case creates
//! its own namespaces within.

#![expect(
    clippy::unwrap_used,
    reason = "a test without the harness that clippy knows"
)]

#[path = "kernel/address.rs"]
mod address;
#[path = "kernel/affinity.rs"]
mod affinity;
#[path = "kernel/flows.rs"]
mod flows;
#[path = "kernel/idle.rs"]
mod idle;
#[path = "kernel/lab.rs"]
mod lab;
#[path = "kernel/own.rs"]
mod own;
#[path = "kernel/precedence.rs"]
mod precedence;
#[path = "kernel/stats.rs"]
mod stats;
#[path = "kernel/traffic.rs"]
mod traffic;
#[path = "kernel/turns.rs"]
mod turns;
#[path = "kernel/upkeep.rs"]
mod upkeep;

use weft_test_netns as ns;

fn main() {
    let arguments = weft_test_netns::arguments(4);
    ns::isolate();
    let cases = [
        traffic::CASES,
        address::CASES,
        turns::CASES,
        own::CASES,
        affinity::CASES,
        flows::CASES,
        idle::CASES,
        upkeep::CASES,
        stats::CASES,
        precedence::CASES,
    ]
    .concat();
    let trials = cases
        .into_iter()
        .map(|(name, case)| ns::tools::trial(name, case));
    libtest_mimic::run(&arguments, trials.collect()).exit();
}

/// Name of a case, and its function, which panics on failure.
type Case = (&'static str, fn());

/// Lists the cases of a module, named after their functions.
macro_rules! cases {
    ($($case:ident),* $(,)?) => {
        pub(super) const CASES: &[crate::Case] = &[$((stringify!($case), $case as fn())),*];
    };
}
use cases;
