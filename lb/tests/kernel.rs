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
