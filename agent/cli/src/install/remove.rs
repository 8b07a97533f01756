//! Removes everything that agents have left on a host, except their data.

use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft_api::exit::CliError;
use weft_base::terminal::warn;
use weft_dataplane::DataplanePaths;
use weft_dataplane::client::DataplaneClient;
use weft_host::config::{Config, DEFAULT_RUN_DIR};
use weft_overlay::gateway::restore_forwarding;
use weft_overlay::host::firewall::HostFirewall;

use super::{block_on, changing, say, settings};
use crate::{Agent, error_chain};

/// Time limit for data-plane processes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);
/// Lock of Docker's plugin socket. Every agent leaves it for the next one.
const PLUGIN_LOCK: &str = "/run/docker/plugins/weft.sock.lock";
/// Directories of this socket, which the agent creates on hosts without Docker.
const PLUGIN_DIRS: [&str; 2] = ["/run/docker/plugins", "/run/docker"];

/// Runs the helper command with which packages remove kernel state and processes before their program is gone.
/// The agent must be stopped.
///
/// # Errors
/// If anything remains.
pub(crate) fn remove_state(agent: Agent) -> Result<ExitCode, CliError> {
    remove(&settings::config()?, agent)?;
    Ok(ExitCode::SUCCESS)
}

/// Removes links, packet filters, rules, namespaces, processes and the run directory, and restores the host's forwarding. The
/// agent must be stopped.
pub(super) fn remove(config: &Config, agent: Agent) -> Result<(), CliError> {
    if !config.run_dir.is_dir() {
        // No agent has run since the host was booted, so only firewalld can remember weft.
        return if HostFirewall::has_files() {
            restore_firewall()
        } else {
            Ok(())
        };
    }
    (agent.remove)(config.clone()).map_err(|error| CliError::failed(error_chain(&error)))?;
    block_on(end_dataplane(&config.run_dir))??;
    weft_base::files::remove(Path::new(PLUGIN_LOCK))?;
    for directory in PLUGIN_DIRS {
        // Docker's own directories are not empty.
        let _ = std::fs::remove_dir(directory);
    }
    restore_firewall()?;
    let users = restore_forwarding().map_err(|error| CliError::failed(error.to_string()))?;
    if !users.is_empty() {
        warn(&format!(
            "IP forwarding stays enabled until the next reboot, because {} may need it",
            users.join(", ")
        ));
    }
    super::agent_files::remove_run_files(config).map_err(changing(&config.run_dir))?;
    // systemd creates it, also for another `run-dir`.
    let _ = std::fs::remove_dir(DEFAULT_RUN_DIR);
    say(&"Removed weft's devices, packet filters, routes and processes")
}

fn restore_firewall() -> Result<(), CliError> {
    HostFirewall::uninstall().map_err(|error| {
        CliError::failed(format!(
            "cannot remove weft from this host's firewall: {error}"
        ))
    })
}

/// Ends idle data-plane processes, which would otherwise wait for new containers.
async fn end_dataplane(run_dir: &Path) -> Result<(), CliError> {
    let paths = DataplanePaths::new(run_dir);
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        let mut left = None;
        for path in paths.all() {
            match DataplaneClient::connect(&path).await {
                Ok(process) => {
                    left = Some(process.hello().pid);
                    process.kill();
                }
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                    DataplanePaths::forget(&path);
                }
                // It is exiting.
                Err(_) => {}
            }
        }
        match left {
            None => return Ok(()),
            Some(pid) if Instant::now() > deadline => {
                let message = format!("the data-plane process {pid} does not exit; kill it");
                return Err(CliError::failed(message));
            }
            Some(_) => sleep(POLL).await,
        }
    }
}
