//! Controls `weft.service` through `systemctl`.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use weft_api::exit::CliError;
use weft_api::types::{Advice, Cause};

use super::{files, program};

const NAME: &str = "weft.service";
/// The unit starts after this target, which a host with an unconfigured interface reaches late or never.
const ONLINE: &str = "network-online.target";
const ONLINE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time in which systemd may repeat a failed start.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(100);

/// State of the service.
#[derive(Clone, Debug)]
pub(super) struct Service {
    pub(super) is_enabled: bool,
    /// Whether systemd runs the agent or tries to.
    pub(super) is_started: bool,
    /// The agent's process, once it is ready.
    pub(super) pid: Option<u32>,
}

impl Service {
    pub(super) fn read() -> Result<Self, CliError> {
        let said = systemctl(&["show", "--property=ActiveState,MainPID,UnitFileState", NAME])?;
        let is = |property: &str| said.lines().any(|line| line == property);
        let pid = said.lines().find_map(|line| line.strip_prefix("MainPID="));
        let is_active = is("ActiveState=active");
        Ok(Self {
            is_enabled: is("UnitFileState=enabled"),
            is_started: is_active || is("ActiveState=activating"),
            pid: pid.filter(|_| is_active).and_then(|pid| pid.parse().ok()),
        })
    }

    /// Returns the digest of the agent's program.
    pub(super) fn program(&self) -> Option<String> {
        files::digest(&program::executable(self.pid?))
    }
}

/// Reads changed unit files.
pub(super) fn reload() -> Result<(), CliError> {
    systemctl(&["daemon-reload"]).map(drop)
}

/// Runs `systemctl` with a verb such as `enable` for the service.
pub(super) fn apply(verb: &str) -> Result<(), CliError> {
    systemctl(&["--quiet", verb, NAME]).map(drop)
}

/// Loads a kernel module, if it exists and the host allows that.
pub(super) fn load_module(name: &str) {
    // A restart of `systemd-modules-load.service` would also load modules that the operator has removed.
    let _ = systemctl(&["start", &format!("modprobe@{name}.service")]);
}

/// Stops the agent, and clears the unit's failure.
pub(super) fn stop() -> Result<(), CliError> {
    let stopped = apply("stop");
    // This fails for a unit that systemd has not loaded, which has no failure either.
    let _ = apply("reset-failed");
    stopped
}

/// Starts or restarts the agent, and returns once it is ready. The result is a warning.
pub(super) fn restart() -> Result<Option<Advice>, CliError> {
    let warning = (!is_online()).then(|| {
        Advice::new(
            Cause::Other,
            format!(
                "this host has not reached {ONLINE}, which delays the agent's start after a reboot"
            ),
            "run 'systemctl list-jobs' to see what it waits for",
        )
    });
    let mut arguments = vec!["restart", NAME];
    arguments.extend(warning.as_ref().map(|_| "--job-mode=ignore-dependencies"));
    systemctl(&arguments).map_err(failed_start)?;
    Ok(warning)
}

/// Whether the host reaches [`ONLINE`] soon.
fn is_online() -> bool {
    let is_reached = || systemctl(&["is-active", ONLINE]).is_ok();
    // The start does not wait for a target that systemd refuses.
    is_reached()
        || systemctl(&["start", "--no-block", ONLINE]).is_err()
        || wait(ONLINE_TIMEOUT, is_reached)
}

/// Restarts the agent, and waits until it runs the program with this digest, also if the first attempt fails.
pub(super) fn restore(digest: &str) -> Result<(), CliError> {
    let restarted = restart();
    let runs = || Service::read().is_ok_and(|now| now.program().as_deref() == Some(digest));
    if wait(START_TIMEOUT, runs) {
        return Ok(());
    }
    restarted?;
    Err(CliError::failed(
        "the agent runs another program than before",
    ))
}

fn wait(limit: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + limit;
    while !condition() {
        if Instant::now() > deadline {
            return false;
        }
        sleep(POLL);
    }
    true
}

/// Adds the agent's last words to the error of its start.
fn failed_start(error: CliError) -> CliError {
    let status = Command::new("systemctl")
        .args(["status", "--no-pager", "--full", "--output=cat", NAME])
        .output();
    let status = status.map(|output| output.stdout).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let said = status
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("weft: "));
    let error = error.to_string();
    let reason = said.or(error.split(". See ").next()).unwrap_or_default();
    CliError::failed(format!(
        "the agent does not start ({reason}); 'journalctl -u weft' shows more"
    ))
}

fn systemctl(arguments: &[&str]) -> Result<String, CliError> {
    super::run(Command::new("systemctl").args(arguments))
}
