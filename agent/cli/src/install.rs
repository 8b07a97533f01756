//! Sets up the agent as a systemd service of this host, and removes it.
//!
//! These commands start `systemctl`, and dpkg's programs for a package. Everything else, also the removal of kernel
//! state, uses the agent's own code: a host without a cluster is one where the agent removes everything of weft.

mod agent_files;
mod change;
mod deb;
pub(crate) mod files;
mod journal;
pub(crate) mod layout;
mod lock;
mod modules;
mod obstacles;
mod program;
mod purge;
mod remove;
mod replace;
mod service;
pub(crate) mod settings;
mod uninstall;
mod unit;

use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use nix::unistd::geteuid;
use weft_api::client::{Client, block_on};
use weft_api::exit::CliError;
use weft_base::terminal::warn;

use crate::args::InstallArgs;
use crate::version;

pub(crate) use self::change::{Change, lift_limit, restore_previous};
pub(crate) use self::lock::InstallLock;
pub(crate) use self::obstacles::obstacles;
pub(crate) use self::program::{Installed, Program, THIS_PROGRAM};
pub(crate) use self::purge::prepare_purge;
pub(crate) use self::remove::remove_state;
pub(crate) use self::replace::replace_installation;
pub(crate) use self::uninstall::uninstall;

/// Lines of a program's error output that a message includes.
const REASON_LINES: usize = 3;

/// Runs `weft install`.
///
/// # Errors
/// If the host is unsuitable, a file cannot be written or the agent does not start.
pub(crate) fn install(args: InstallArgs) -> Result<ExitCode, CliError> {
    check_host("install", "apt install ./weft_VERSION.deb")?;
    let _lock = InstallLock::acquire()?;
    if args.revert {
        check_previous_protocol()?;
        restore_previous(None)?;
        say(&format_args!(
            "Restored the previous {}",
            layout::program().display()
        ))?;
        say(&"Restarted weft.service")?;
        return Ok(ExitCode::SUCCESS);
    }
    let (program, config) = (Program::this()?, settings::config()?);
    let rejected = settings::config_error(settings::overrides(None), true);
    let mut found = obstacles(&program, &config)
        .into_iter()
        .chain(rejected.as_deref().map(settings::invalid_config));
    if let Some(obstacle) = found.next() {
        return Err(CliError::failed(format!(
            "{}; {}",
            obstacle.message, obstacle.remedy
        )));
    }
    let is_first = layout::unit().is_none();
    let mut change = Change::begin(&config)?;
    let installed = change.install(&program, &config);
    let keeps = installed.is_ok() && !is_first;
    if let Err(error) = installed.and_then(|()| change.start(&program)) {
        // Scripts follow a failed start with `--revert`, which must not go back further.
        let outcome = if keeps {
            change.commit();
            "`weft install --revert` restores the previous program".to_owned()
        } else if let Err(left) = change.revert() {
            format!("the host's previous state cannot be restored: {left}")
        } else {
            "the host is in its previous state again".to_owned()
        };
        return Err(CliError::failed(format!("{error}; {outcome}")));
    }
    change.warnings.iter().for_each(|it| warn(&it.to_string()));
    let mut lines = change.done.clone();
    change.commit();
    if lines.is_empty() {
        lines.push(format!(
            "weft {} is installed and running",
            version::details()
        ));
    }
    lines.iter().try_for_each(|line| say(line))?;
    Ok(ExitCode::SUCCESS)
}

/// Refuses to return to a program that could not read the cluster's state.
///
/// Without an answer from the agent, the return may be the repair that the host needs, so it proceeds.
fn check_previous_protocol() -> Result<(), CliError> {
    let previous = Program::at(layout::previous(layout::program()), None);
    let (Ok(previous), Ok(config)) = (previous, settings::config()) else {
        return Ok(());
    };
    let nodes = block_on(Client::new(&config.socket).nodes())?.unwrap_or_default();
    match nodes.iter().map(|node| node.protocol).min() {
        Some(protocol) if protocol > previous.protocol => Err(CliError::failed(format!(
            "the previous program, weft {}, supports protocols up to {}, and the cluster has moved on to \
             {protocol}; keep this version",
            previous.version, previous.protocol
        ))),
        _ => Ok(()),
    }
}

/// Checks that this host can have the service, and that no package manager maintains it.
fn check_host(verb: &str, package_command: &str) -> Result<(), CliError> {
    if !geteuid().is_root() {
        return Err(CliError::failed(format!(
            "`weft {verb}` needs root; run it with sudo"
        )));
    }
    if !sd_notify::booted().unwrap_or(false) {
        return Err(CliError::failed(format!(
            "`weft {verb}` needs systemd, which does not run on this host; let its service manager run `weft \
             agent`"
        )));
    }
    if layout::is_packaged() {
        return Err(CliError::failed(format!(
            "a package maintains weft on this host; use `{package_command}`"
        )));
    }
    Ok(())
}

/// Runs a program and returns its output.
fn run(command: &mut Command) -> Result<String, CliError> {
    let name = command.get_program().display().to_string();
    let output = command.env("LC_ALL", "C").stdin(Stdio::null()).output();
    let output = output.map_err(|error| CliError::failed(format!("cannot run {name}: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let lines = said
        .lines()
        .map(str::trim)
        .skip_while(|line| line.contains("warning"));
    // Advice follows after an empty line.
    let lines: Vec<&str> = lines
        .take_while(|line| !line.is_empty())
        .take(REASON_LINES)
        .collect();
    if lines.is_empty() {
        return Err(CliError::failed(format!("{name}: {}", output.status)));
    }
    Err(CliError::failed(lines.join(" ")))
}

fn say(line: &dyn Display) -> Result<(), CliError> {
    writeln!(io::stdout(), "{line}").map_err(CliError::from)
}

fn changing(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    move |error| CliError::failed(format!("cannot change {}: {error}", path.display()))
}
