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

use weft_test_netns::suite::{Case, Suite};
use weft_test_netns::{self as ns, cases};

fn main() {
    Suite::isolated()
        .with(&[closed::CASES, kept::CASES])
        .unless(ns::tools::tun_obstacle(), &[device::CASES])
        .run()
}
