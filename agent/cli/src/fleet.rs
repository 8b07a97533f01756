//! Installs and upgrades weft on several hosts: `weft bootstrap`, `weft upgrade`.
//!
//! ```text
//! bootstrap, upgrade ─▶ host ─▶ ssh ══ one connection ══▶ prepare.sh ─▶ serve ─▶ install, the agent
//! ```
//!
//! - [`plan`], [`topology`], [`addresses`], [`network`], [`verify`] and [`rolling`] decide from the hosts' reports
//!   and do nothing else.
//! - A host keeps the record of its changes, and undoes unfinished ones when the connection ends.
//! - Answers of hosts are data. They reach other hosts only as values of a [`step`].

mod addresses;
mod beacon;
mod bootstrap;
mod enrol;
mod esp_port;
mod floating;
mod host;
mod layout;
mod migration;
mod network;
mod package;
mod plan;
mod problems;
mod reach;
mod release;
mod request;
mod rolling;
mod rule_changes;
mod serve;
mod shell;
mod ssh;
mod step;
#[cfg(test)]
mod tests;
mod topology;
mod transport;
mod upgrade;
mod verify;

use std::io::{self, Write};
use std::time::Duration;

use futures_util::future::join_all;
use weft_api::exit::CliError;
use weft_api::types::Finding;
use weft_base::terminal;

use self::host::{Host, HostState};
use self::transport::Transport;

pub(crate) use self::bootstrap::bootstrap;
pub(crate) use self::serve::serve;
pub(crate) use self::ssh::exec_ssh;
pub(crate) use self::upgrade::upgrade;

/// How long a changed host may take until it works.
const VERIFY: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_millis(200);

/// What a command does with examined hosts.
trait Work {
    /// Descriptions of [`HostState::New`] and [`HostState::Earlier`].
    const NEW: &'static str;
    const EARLIER: &'static str;

    async fn perform(&self, hosts: &[Host<'_>], out: &mut dyn Write) -> Result<(), CliError>;
}

/// Examines all hosts, performs the work and cleans up. After a failure or an interruption, it undoes unfinished
/// changes and prints the state of each host. A second interruption leaves that to the hosts.
async fn run<W: Work>(
    work: &W,
    transport: &dyn Transport,
    destinations: &[String],
    mut interrupted: impl AsyncFnMut(),
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let hosts = destinations
        .iter()
        .map(|destination| Host::new(transport, destination));
    let mut hosts: Vec<Host<'_>> = hosts.collect();
    let interruption = || {
        Err(CliError::failed(
            "interrupted; repeat the command to continue",
        ))
    };
    let result = tokio::select! {
        biased;
        () = interrupted() => interruption(),
        result = async {
            examine(&mut hosts, out).await?;
            work.perform(&hosts, out).await
        } => result,
    };
    let finish = async {
        let unfinished = hosts.iter().filter(|host| host.is(&HostState::Changing));
        join_all(unfinished.map(Host::revert)).await;
        if result.is_err() {
            // The terminal may be gone.
            let _ = print_states::<W>(&hosts, out);
        }
        join_all(hosts.iter().map(Host::close)).await;
    };
    tokio::select! {
        () = finish => result,
        () = interrupted() => interruption(),
    }
}

/// Examines all hosts at once. Prints all problems unless every host responds.
async fn examine(hosts: &mut [Host<'_>], out: &mut dyn Write) -> Result<(), CliError> {
    let opened = hosts.iter_mut().map(async |host| {
        let opened = host.open().await;
        opened.err().map(|problem| problem.of(&host.name))
    });
    let found: Vec<Finding> = join_all(opened).await.into_iter().flatten().collect();
    if found.is_empty() {
        return Ok(());
    }
    Err(problems::refuse(&found, out))
}

/// Prints one line for each state, with its hosts, unless all are unchanged.
fn print_states<W: Work>(hosts: &[Host<'_>], out: &mut dyn Write) -> io::Result<()> {
    if hosts.iter().all(|host| host.is(&HostState::Unchanged)) {
        return Ok(());
    }
    let mut groups: Vec<(HostState, Vec<&str>)> = Vec::new();
    for host in hosts {
        match groups.iter_mut().find(|(state, _)| host.is(state)) {
            Some((_, names)) => names.push(&host.name),
            None => groups.push((host.state.borrow().clone(), vec![&host.name])),
        }
    }
    for (state, names) in &groups {
        let text = match state {
            HostState::Unchanged | HostState::Changing => "unchanged",
            HostState::New => W::NEW,
            HostState::Earlier => W::EARLIER,
            HostState::Other(reason) => reason,
        };
        writeln!(out, "{}: {}", names.join(", "), terminal::line(text))?;
    }
    writeln!(out)
}
