//! Installs and upgrades weft on several hosts with the operator's `ssh`: `weft bootstrap`, `weft upgrade`.
//!
//! - [`Host::prepare`] copies the package to a temporary directory and examines the host with its program.
//! - [`plan`], [`verify`] and [`rolling`] decide from these reports and do nothing else.
//! - [`bootstrap`] and [`upgrade`] perform the steps. Only the hosts' own `weft` commands change them.

mod bootstrap;
mod host;
mod package;
mod plan;
mod problems;
mod remote;
mod rolling;
mod upgrade;
mod verify;

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::signal;
use tokio::time::{Instant, sleep};

use self::host::Host;
use self::package::Package;
use self::verify::Expected;
use crate::doctor::Finding;
use crate::exit::CliError;
use crate::terminal;

pub(crate) use self::bootstrap::bootstrap;
pub(crate) use self::upgrade::upgrade;

/// How long a changed host may take until it works.
const VERIFY: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_millis(200);

/// Prepares all hosts at once. Prints all problems and leaves nothing behind unless every host is suitable.
async fn prepare(
    destinations: &[String],
    package: &Package,
    out: &mut dyn Write,
) -> Result<Vec<Host>, CliError> {
    let id = format!("{:016x}", random()?);
    let prepared = destinations.iter().map(|destination| {
        let id = &id;
        async move {
            let host = Host::prepare(destination, package, id).await;
            host.map_err(|problem| problem.of(host::name(destination)))
                .inspect(|host| progress(&host.name, "examined"))
        }
    });
    let (mut hosts, mut problems) = (Vec::new(), Vec::new());
    for prepared in join_all(prepared).await {
        match prepared {
            Ok(host) => hosts.push(host),
            Err(problem) => problems.push(problem),
        }
    }
    if problems.is_empty() {
        return Ok(hosts);
    }
    clean(&hosts).await;
    Err(refuse(&problems, out)?)
}

/// Prints the problems that prevent any change.
fn refuse(problems: &[Finding], out: &mut dyn Write) -> io::Result<CliError> {
    problems::write(problems, out)?;
    writeln!(out)?;
    Ok(CliError::failed(
        "nothing was changed; solve these problems, then repeat the command",
    ))
}

/// Removes the temporary directories after `work`, also when the user interrupts it.
async fn finish<T>(
    hosts: &[Host],
    work: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let result = tokio::select! {
        biased;
        _ = signal::ctrl_c() => Err(CliError::failed("interrupted; repeat the command to continue")),
        result = work => result,
    };
    clean(hosts).await;
    result
}

async fn clean(hosts: &[Host]) {
    join_all(hosts.iter().map(Host::clean)).await;
}

/// Waits until a host works as expected. Returns the problems that remain after [`VERIFY`].
///
/// Unlocks the agent with `key` whenever it is locked: after a failed start, systemd starts it again at any time.
async fn settle(host: &Host, expected: Expected<'_>, key: Option<&str>) -> Vec<Finding> {
    let deadline = Instant::now() + VERIFY;
    loop {
        let problems = match host.report().await {
            Ok(report) => {
                let is_locked = report.status.as_ref().is_some_and(|status| status.locked);
                if let Some(key) = key.filter(|_| is_locked) {
                    // The next report shows the result.
                    let _ = host.weft("unlock", key).await;
                }
                verify::problems(&report, expected)
            }
            Err(reason) => vec![host::problem("ssh", reason, "check the host")],
        };
        if problems.is_empty() || Instant::now() > deadline {
            let problems = problems.into_iter();
            return problems.map(|problem| problem.of(&host.name)).collect();
        }
        sleep(RETRY).await;
    }
}

/// Reports a step of a host on a terminal.
fn progress(host: &str, step: &str) {
    if io::stderr().is_terminal() {
        terminal::tell(&format!("{host}: {step}"));
    }
}

fn random() -> Result<u64, CliError> {
    let mut bytes = [0; 8];
    let filled = ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes);
    filled.map_err(|_| CliError::failed("the kernel provides no random numbers"))?;
    Ok(u64::from_ne_bytes(bytes))
}
