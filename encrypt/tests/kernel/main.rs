//! Tests of the kernel data path: policies on every kernel, ESP only on kernels that have it, such as the
//! virtual machine's (tests/vm).
//!
//! The program moves into its own network and mount namespaces before it starts a thread (and into a user
//! namespace if it is not root), so that nothing it creates survives it or is visible outside. Every case
//! creates its namespaces beneath.

#![expect(
    clippy::unwrap_used,
    reason = "a test without the harness that clippy knows"
)]

mod esp;
mod hosts;
mod interop;
mod policies;
mod translated;
#[path = "../translator/mod.rs"]
mod translator;

use hosts::succeed;
use weft_test_netns as ns;

/// Prefix of cases that need a kernel with ESP.
const ESP: &str = "esp_";

fn main() {
    let arguments = weft_test_netns::arguments(4);
    ns::isolate();
    let mut cases = [policies::CASES, translated::RULES].concat();
    // An unprivileged user's namespace cannot load modules.
    let probed = ns::Ns::new().run(|| weft_encrypt::kernel::probe(ns::ip("192.0.2.1")));
    match probed {
        Ok(()) => cases.extend([esp::CASES, interop::CASES, translated::CASES].concat()),
        Err(error) if arguments.filter.as_deref() == Some(ESP) => panic!("{error}"),
        Err(error) => eprintln!("without the cases of ESP: {error}"),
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
