//! Tests of virtual IPs on the real kernel, with packets between namespaces.
//!
//! Before it starts any thread, the program enters a new network and mount namespace (and a user namespace if
//! it is not root). Nothing that it creates therefore survives it or is visible outside. Each case creates
//! its own namespaces within.

#![expect(
    clippy::unwrap_used,
    reason = "a test without the harness that clippy knows"
)]

mod address;
mod affinity;
mod flows;
mod idle;
mod lab;
mod own;
mod precedence;
mod stats;
mod traffic;
mod turns;
mod upkeep;

use weft_test_netns::suite::{Case, Suite};
use weft_test_netns::{self as ns, cases};

fn main() {
    Suite::isolated()
        .with(&[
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
        ])
        .run()
}
