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

mod door;
mod host;
mod lab;
mod needs;
mod replacement;
mod talk;
mod upkeep;
mod way;

use weft_test_netns::suite::{Case, Suite};
use weft_test_netns::{self as ns, cases};

fn main() {
    Suite::isolated()
        .with(&[
            way::CASES,
            needs::CASES,
            door::CASES,
            upkeep::CASES,
            replacement::CASES,
        ])
        .run()
}
