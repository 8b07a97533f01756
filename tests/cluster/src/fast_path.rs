//! Runs a case with `--fast-path` on all its overlay networks.

use std::cell::Cell;

use anyhow::{Result, ensure};
use weft_api::types::Status;
use weft_test_netns::tools;

thread_local! {
    static IS_WANTED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a case whose labs use the fast path.
pub fn everywhere(case: fn() -> Result<()>) -> Result<()> {
    may_load_programs()?;
    // `tests/vm` includes the ignored cases, to show that an older kernel falls back to the ordinary path.
    let is_forced = std::env::args().any(|argument| argument == "--include-ignored");
    if !has_tcx()? && !is_forced {
        return Err(tools::ignore("the fast path needs Linux 6.6").into());
    }
    IS_WANTED.set(true);
    let outcome = case();
    IS_WANTED.set(false);
    outcome
}

/// Ends the case as ignored in a lab of an ordinary user.
pub fn may_load_programs() -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(tools::ignore("eBPF needs root").into());
    }
    Ok(())
}

/// Returns whether the kernel has tcx, by its version.
pub fn has_tcx() -> Result<bool> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let numbers = release.split(['.', '-']).take(2).map(str::parse::<u32>);
    Ok(numbers.collect::<Result<Vec<_>, _>>()? >= vec![6, 6])
}

pub(crate) fn is_wanted() -> bool {
    IS_WANTED.get()
}

/// Returns the flag that a command of `weft` gets.
pub(crate) fn flag(args: &str) -> Option<&'static str> {
    (args.starts_with("network create") && !args.contains("--driver")).then_some("--fast-path")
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
