//! Runs each scenario with several seeds, each in a process of its own.
//!
//! `WEFT_SEEDS=1000` runs so many seeds of each selected scenario, and `WEFT_TEST_SEED` sets the first one.
//! `WEFT_SIMULATE=NAME:SEED` runs one in this process, with the agents' log.

mod elections;
mod random;
mod sites;

use std::num::NonZero;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, thread};

use futures_util::future::LocalBoxFuture;
use libtest_mimic::{Arguments, Failed, Trial};
use weft_simulation::cluster::Cluster;

const SIMULATE: &str = "WEFT_SIMULATE";
/// Set for the processes that the runner starts, which keep no log.
const QUIET: &str = "WEFT_SIMULATE_QUIETLY";

#[derive(Clone, Copy)]
struct Scenario {
    name: &'static str,
    /// Number of seeds in an ordinary run.
    seeds: u64,
    run: fn() -> LocalBoxFuture<'static, Cluster>,
}

macro_rules! scenarios {
    ($($module:ident::$name:ident: $seeds:expr,)*) => {
        &[$(Scenario {
            name: concat!(stringify!($module), "::", stringify!($name)),
            seeds: $seeds,
            run: || Box::pin($module::$name()),
        }),*]
    };
}

const SCENARIOS: &[Scenario] = scenarios![
    elections::worker_leaves_isolated_manager: 2,
    elections::worker_without_link_to_leader_makes_changes: 2,
    elections::connected_majority_elects_a_leader: 2,
    elections::stopping_leader_hands_over: 2,
    elections::demoted_leader_is_no_split: 4,
    elections::worker_follows_a_recovery: 8,
    sites::manager_is_found_at_its_advertised_name: 2,
    sites::manager_is_found_at_the_name_of_the_join: 2,
    sites::managers_behind_nat_replace_their_public_server: 2,
    sites::worker_follows_its_second_line: 2,
    sites::managers_exchange_their_addresses: 2,
    sites::only_manager_and_worker_boot_with_exchanged_addresses: 2,
    random::cluster_recovers_from_faults: 10,
];

fn main() -> ExitCode {
    if let Ok(choice) = env::var(SIMULATE) {
        simulate(&choice);
        return ExitCode::SUCCESS;
    }
    let trial = |scenario: &'static Scenario| Trial::test(scenario.name, || run_seeds(scenario));
    let mut trials: Vec<Trial> = SCENARIOS.iter().map(trial).collect();
    trials.push(Trial::test("seeds_repeat", seeds_repeat));
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

/// Runs `NAME:SEED`, and prints the digest of its datagrams.
fn simulate(choice: &str) {
    let (name, seed) = choice.rsplit_once(':').unwrap();
    let scenario = SCENARIOS
        .iter()
        .find(|scenario| scenario.name == name)
        .unwrap();
    if env::var_os(QUIET).is_none() {
        tracing_subscriber::fmt()
            .with_writer(std::io::stderr)
            .init();
    }
    let digest = weft_simulation::run(seed.parse().unwrap(), async || {
        let cluster = (scenario.run)().await;
        cluster.settle().await;
        cluster.network.wires().digest()
    });
    println!("{digest:016x}");
}

/// Returns the digest of one run.
fn run_apart(scenario: &Scenario, seed: u64) -> Result<String, String> {
    let choice = format!("{}:{seed}", scenario.name);
    let mut command = Command::new(env::current_exe().unwrap());
    let output = command
        .env(SIMULATE, &choice)
        .env(QUIET, "1")
        .output()
        .unwrap();
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let reason: Vec<&str> = said.trim().lines().take(2).collect();
    Err(format!("{SIMULATE}={choice} fails: {}", reason.join(" ")))
}

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|text| text.parse().unwrap())
}

fn run_seeds(scenario: &Scenario) -> Result<(), Failed> {
    let first = number("WEFT_TEST_SEED").unwrap_or(0);
    let requested = number("WEFT_SEEDS");
    let end = first + requested.unwrap_or(scenario.seeds);
    let next = AtomicU64::new(first);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let runs = seeds
            .take_while(|seed| *seed < end)
            .map(|seed| run_apart(scenario, seed));
        runs.filter_map(Result::err).collect::<Vec<String>>()
    };
    // In an ordinary run, other tests use the other processors.
    let threads = requested.map_or(1, |_| {
        thread::available_parallelism().map_or(1, NonZero::get)
    });
    let failures: Vec<String> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    });
    if failures.is_empty() {
        Ok(())
    } else {
        Err(failures.join("\n").into())
    }
}

fn seeds_repeat() -> Result<(), Failed> {
    let scenario = SCENARIOS.last().unwrap();
    let digests = || [1, 2, 3].map(|seed| run_apart(scenario, seed));
    let first = digests();
    assert_eq!(digests(), first);
    assert_ne!(first[0].clone()?, first[1].clone()?);
    Ok(())
}
