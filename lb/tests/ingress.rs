//! Tests of the ingress network on the real kernel: two hosts with all required rules and sysctls, an
//! external client, and containers that report the client's address.
//!
//! Before it starts any thread, the program enters a new network and mount namespace (and a user namespace if
//! it is not root). Nothing that it creates therefore survives it or is visible outside. Each case creates
//! its own namespaces within.

#![expect(
    clippy::unwrap_used,
    reason = "a test without the harness that clippy knows"
)]

#[path = "ingress/door.rs"]
mod door;
#[path = "ingress/host.rs"]
mod host;
#[path = "ingress/lab.rs"]
mod lab;
#[path = "ingress/needs.rs"]
mod needs;
#[path = "ingress/talk.rs"]
mod talk;
#[path = "ingress/upkeep.rs"]
mod upkeep;
#[path = "ingress/way.rs"]
mod way;

use weft_test_netns as ns;

fn main() {
    let arguments = weft_test_netns::arguments(4);
    ns::isolate();
    let cases = [way::CASES, needs::CASES, door::CASES, upkeep::CASES].concat();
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
