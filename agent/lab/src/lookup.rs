//! Resolves names through the C library, as other programs do, without an external program.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};
use std::process::ExitCode;

use anyhow::Context;

/// Prints the addresses of each name as one line of JSON; fails at the first name without one.
pub(crate) fn run(names: &[String]) -> anyhow::Result<ExitCode> {
    let found: anyhow::Result<Vec<BTreeSet<IpAddr>>> = names
        .iter()
        .map(|name| {
            let found = (name.as_str(), 0).to_socket_addrs();
            let found = found.with_context(|| format!("cannot resolve {name}"))?;
            Ok(found.map(|at| at.ip()).collect())
        })
        .collect();
    println!("{}", serde_json::to_string(&found?)?);
    Ok(ExitCode::SUCCESS)
}
