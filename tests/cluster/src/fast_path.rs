//! Runs a case with one value of `--fast-path` on all its overlay networks.

use std::cell::Cell;

use anyhow::{Result, ensure};
use weft_api::types::Status;
use weft_test_netns::tools;

thread_local! {
    static WANTED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs a case whose labs use the fast path.
pub fn everywhere(case: fn() -> Result<()>) -> Result<()> {
    may_load_programs()?;
    // `tests/vm` includes the ignored cases, to show that an older kernel falls back to the ordinary path.
    let is_forced = std::env::args().any(|argument| argument == "--include-ignored");
    if !has_tcx()? && !is_forced {
        return Err(tools::ignore("the fast path needs Linux 6.6").into());
    }
    with(true, case)
}

/// Runs a case whose labs use the ordinary path.
pub fn nowhere(case: fn() -> Result<()>) -> Result<()> {
    with(false, case)
}

fn with(is_on: bool, case: fn() -> Result<()>) -> Result<()> {
    WANTED.set(Some(is_on));
    let outcome = case();
    WANTED.set(None);
    outcome
}

/// Ends the case as ignored in a lab of an ordinary user.
pub fn may_load_programs() -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(tools::ignore("eBPF needs root").into());
    }
    Ok(())
}

/// Returns whether the agents of a lab can use the fast path.
pub fn is_possible() -> Result<bool> {
    Ok(may_load_programs().is_ok() && has_tcx()?)
}

/// Returns whether the kernel has tcx, by its version.
pub fn has_tcx() -> Result<bool> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let numbers = release.split(['.', '-']).take(2).map(str::parse::<u32>);
    Ok(numbers.collect::<Result<Vec<_>, _>>()? >= vec![6, 6])
}

/// Returns the value for new labs; `None` leaves the default.
pub(crate) fn wanted() -> Option<bool> {
    WANTED.get()
}

/// Returns the flag that a command of `weft` gets.
pub(crate) fn flag(args: &str, is_on: bool) -> Option<&'static str> {
    let flag = if is_on {
        "--fast-path"
    } else {
        "--fast-path=false"
    };
    (args.starts_with("network create") && !args.contains("--driver")).then_some(flag)
}

/// Fails if a node's fast path is inactive without a good reason.
pub(crate) fn check(status: &Status) -> Result<()> {
    let mut excuses = vec!["no endpoint", "encrypted"];
    excuses.extend((!has_tcx()?).then_some("Linux 6.6"));
    for state in &status.fast_path {
        let reason = state.reason.as_deref().unwrap_or_default();
        let is_excused = excuses.iter().any(|excuse| reason.contains(excuse));
        ensure!(state.active || is_excused, "{state:?}");
    }
    Ok(())
}
