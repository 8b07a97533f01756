//! Tests of the host configuration on the real kernel, with real packets between namespaces, and standard
//! tools to read the result.
//!
//! The program moves into its own network and mount namespaces before it starts a thread (and into a user
//! namespace if it is not root), so that nothing it creates survives it or is visible outside. Every case
//! creates its namespaces beneath.

#![expect(
    clippy::unwrap_used,
    reason = "a test without the harness that clippy knows"
)]

mod closed;
mod device;
mod kept;
mod node;
mod tap;

use weft_test_netns as ns;

fn main() {
    let arguments = weft_test_netns::arguments(4);
    ns::isolate();
    let mut cases = [closed::CASES, kept::CASES].concat();
    // On some systems only root can create the device.
    if tap::may_open() {
        cases.extend(device::CASES);
    }
    let trials = cases
        .into_iter()
        .map(|(name, case)| ns::tools::trial(name, case));
    libtest_mimic::run(&arguments, trials.collect()).exit();
}

/// A property, and the function that panics if it does not hold.
type Case = (&'static str, fn());

/// The cases of a module, each named by its function.
macro_rules! cases {
    ($($case:ident),* $(,)?) => {
        pub(super) const CASES: &[crate::Case] = &[$((stringify!($case), $case as fn())),*];
    };
}
use cases;
