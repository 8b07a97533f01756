//! `cargo bench -p weft-cluster-tests [-- SECTION..]`: benchmarks of real agents in namespaces. Results are
//! printed, never asserted. Ratios come from alternating measurements in one run, because a machine's
//! performance varies from minute to minute.

use std::process::ExitCode;
use std::time::Instant;

use weft_cluster_tests::probe::act_by_name;

mod alarms;
mod attach;
mod broken_paths;
mod commits;
mod convergence;
mod docker;
mod etcd;
mod failover;
mod floating;
mod growth;
mod hosts;
mod idle;
mod memory;
mod sessions;
mod stack;
mod state;
mod store;
mod table;
mod traffic;
mod usage;

use table::Table;

/// Name on the command line, and the measurement.
type Section = (&'static str, fn(&mut Table) -> anyhow::Result<()>);

/// Sections in their order of execution.
const SECTIONS: &[Section] = &[
    ("attach", attach::attach),
    ("docker", docker::docker),
    ("commits", commits::commits),
    ("etcd", etcd::etcd),
    ("convergence", convergence::convergence),
    ("failover", failover::failover),
    ("floating-ip", floating::failover),
    ("false-moves", floating::false_moves),
    ("alarms", alarms::alarms),
    ("broken-paths", broken_paths::broken_paths),
    ("idle", idle::idle),
    ("stack", stack::stack),
    ("memory", memory::memory),
    ("growth", growth::growth),
    ("store", store::store),
    ("sessions", sessions::sessions),
    ("traffic", traffic::traffic),
    ("flows", traffic::flows),
    ("policy", traffic::policy),
];

/// Sections that run only on request, in `tests/vm`.
const FOR_VM: &[Section] = &[("virtual-ips", traffic::virtual_ips)];

fn main() -> ExitCode {
    if let Some(ended) = act_by_name().or_else(traffic::load::act) {
        return ended;
    }
    // Cargo adds the argument `--bench`.
    let wanted: Vec<String> = std::env::args()
        .skip(1)
        .filter(|arg| !arg.starts_with('-'))
        .collect();
    let known = |name: &String| {
        SECTIONS
            .iter()
            .chain(FOR_VM)
            .any(|(section, _)| section == name)
    };
    if let Some(unknown) = wanted.iter().find(|name| !known(name)) {
        let names: Vec<&str> = SECTIONS
            .iter()
            .chain(FOR_VM)
            .map(|(name, _)| *name)
            .collect();
        eprintln!("no section {unknown:?}; there are {}", names.join(", "));
        return ExitCode::from(2);
    }
    let mut table = Table::default();
    let mut failed = false;
    for (name, run) in SECTIONS
        .iter()
        .chain(FOR_VM.iter().filter(|_| !wanted.is_empty()))
    {
        if !wanted.is_empty() && !wanted.iter().any(|section| section == name) {
            continue;
        }
        let (started, load) = (Instant::now(), table::load());
        if let Err(error) = run(&mut table) {
            eprintln!("{name}: {error:#}");
            failed = true;
        }
        let took = started.elapsed().as_secs_f64();
        eprintln!("{name}: {took:.1} s (load of the machine before: {load})");
    }
    print!("{table}");
    if failed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}
