//! Tests of networks on the real kernel. Runs as root or as an ordinary user, in separate namespaces. `ip`
//! and `bridge` read the results back, and packet sockets capture the traffic.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on panics")]

#[path = "kernel/changes.rs"]
mod changes;
#[path = "kernel/drift.rs"]
mod drift;
#[path = "kernel/failures.rs"]
mod failures;
#[path = "kernel/gateway/mod.rs"]
mod gateway;
#[path = "kernel/lab.rs"]
mod lab;
#[path = "kernel/life.rs"]
mod life;
#[path = "kernel/mesh.rs"]
mod mesh;
#[path = "kernel/namespaces.rs"]
mod namespaces;
#[path = "kernel/ports.rs"]
mod ports;
#[path = "kernel/probes.rs"]
mod probes;
#[path = "kernel/scale.rs"]
mod scale;
#[path = "kernel/segments.rs"]
mod segments;
#[path = "kernel/sources.rs"]
mod sources;
#[path = "kernel/tunnels.rs"]
mod tunnels;
#[path = "kernel/wire.rs"]
mod wire;

/// Name prefix of cases that need a kernel with ipvlan and 802.1Q.
const VLANS: &str = "vlans_";

fn main() {
    let arguments = weft_test_netns::arguments(4);
    weft_test_netns::isolate();
    let mut cases: Vec<(&'static str, fn())> = [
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
        &gateway::CASES.concat(),
    ]
    .concat();
    match segments::no_vlans() {
        None => cases.extend(segments::VLANS_CASES),
        Some(why) if arguments.filter.as_deref() == Some(VLANS) => panic!("{why}"),
        Some(why) => eprintln!("without the cases of VLANs: {why}"),
    }
    let trials = cases
        .into_iter()
        .map(|(name, case)| weft_test_netns::tools::trial(name, case))
        .collect();
    libtest_mimic::run(&arguments, trials).exit();
}
