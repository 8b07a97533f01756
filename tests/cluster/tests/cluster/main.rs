//! Tests with clusters of real agents, in one binary. `tests/README.md` explains how to run and add cases.

use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use weft_cluster_tests::probe::act_by_name;
use weft_cluster_tests::weft::weft_exe;
use weft_test_netns::tools::fallible_trial;

#[macro_use(cases)]
extern crate weft_test_netns;

mod checks;
mod containers;
mod control;
mod encryption;
mod isolation;
mod names;
mod observe;
mod operator;
mod overlay;
mod services;
mod tasks;

/// Name and function of a test case.
type Case = weft_test_netns::suite::Case<anyhow::Result<()>>;

/// Number of slowest cases listed at the end.
const SLOWEST: usize = 10;

/// Duration of each case.
static TIMES: Mutex<Vec<(Duration, &str)>> = Mutex::new(Vec::new());

fn main() -> ExitCode {
    if let Some(ended) = act_by_name() {
        return ended;
    }
    let arguments = weft_test_netns::arguments(3);
    if !arguments.list
        && let Err(error) = weft_exe()
    {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    // The folders with the slowest cases come first, so that no long case runs alone at the end.
    let folders = [
        tasks::CASES,
        containers::CASES,
        control::CASES,
        observe::CASES,
        services::CASES,
        overlay::CASES,
        encryption::CASES,
        isolation::CASES,
        operator::CASES,
        names::CASES,
        &[checks::CASES],
    ];
    let cases = folders.into_iter().flatten().copied().flatten();
    let trials = cases.map(|&(path, case)| {
        let name = path.split_once("::").map_or(path, |(_, name)| name);
        fallible_trial(name, move || {
            let started = Instant::now();
            let outcome = case();
            if let Ok(mut times) = TIMES.lock() {
                times.push((started.elapsed(), name));
            }
            outcome.map_err(|error| format!("{error:#}"))
        })
    });
    let conclusion = libtest_mimic::run(&arguments, trials.collect());
    if let Ok(mut times) = TIMES.lock() {
        times.sort_by(|a, b| b.cmp(a));
        for (time, name) in times.iter().take(SLOWEST) {
            println!("{:6.1} s  {name}", time.as_secs_f64());
        }
    }
    conclusion.exit_code()
}
