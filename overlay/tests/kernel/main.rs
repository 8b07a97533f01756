//! Tests of networks on the real kernel. Runs as root or as an ordinary user, in separate namespaces. `ip`
//! and `bridge` read the results back, and packet sockets capture the traffic.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod changes;
mod drift;
mod failures;
mod fast;
mod gateway;
mod lab;
mod life;
mod mesh;
mod namespaces;
mod ports;
mod probes;
mod scale;
mod segments;
mod sources;
mod tunnels;
mod wire;

use weft_test_netns::suite::Suite;
use weft_test_netns::tools::tun_obstacle;

fn main() {
    Suite::isolated()
        .with(&[
            changes::CASES,
            drift::CASES,
            failures::CASES,
            life::CASES,
            mesh::CASES,
            namespaces::CASES,
            ports::CASES,
            probes::CASES,
            scale::CASES,
            segments::CASES,
            sources::CASES,
            tunnels::CASES,
            wire::CASES,
        ])
        .with(&gateway::CASES)
        .unless(tun_obstacle(), &[ports::TAP_CASES])
        .unless(segments::no_vlans(), &[segments::VLANS_CASES])
        .unless(fast::obstacle(), &[fast::CASES])
        .run()
}
