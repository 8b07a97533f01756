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
mod offload;
mod policies;
mod translated;
mod translator;

use hosts::succeed;
use weft_test_netns::suite::{Case, Suite};
use weft_test_netns::{self as ns, cases};

fn main() {
    // An unprivileged user's namespace cannot load modules.
    let probe = || weft_encrypt::kernel::probe(ns::ip("192.0.2.1"));
    Suite::isolated()
        .with(&[policies::CASES, translated::RULES])
        .unless(
            ns::Ns::new().run(probe).err(),
            &[esp::CASES, interop::CASES, translated::CASES],
        )
        .unless(offload::lacking_option(), &[offload::OPTION])
        .unless(offload::lacking_modules(), &[offload::CASES])
        .run()
}
