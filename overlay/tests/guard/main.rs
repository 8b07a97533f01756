//! Tests of the data path's guard and the host's reported state on the real kernel, with packets between
//! namespaces.
//!
//! Before it starts any thread, the program enters a new network and mount namespace (and a user namespace if
//! it is not root). Nothing that it creates therefore survives it or is visible outside. Each case creates
//! its own namespaces within.

#![expect(
    clippy::unwrap_used,
    reason = "a test without the harness that clippy knows"
)]

mod facts;
mod filter;
mod firewall;
mod readers;

use weft_test_netns as ns;

fn main() {
    let arguments = weft_test_netns::arguments(4);
    if std::env::var_os(filter::UNPRIVILEGED).is_some() {
        filter::report_open_without_privilege();
        return;
    }
    ns::isolate();
    let cases = [filter::CASES, facts::CASES, firewall::CASES, readers::CASES].concat();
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
