//! `weft migrate`.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_engine::Engine;
use weft_host::config::Config;
use weft_migrate::{Request, TaskContainers};

use crate::args::MigrateArgs;
use crate::install::{InstallLock, settings};
use crate::signals::Signals;
use crate::{docker_context, error_chain};

pub(crate) async fn run(
    client: &Client,
    args: MigrateArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let agent = client.status().await?.pid;
    let config = Config::salvage(settings::overrides(Some(agent)))
        .map_err(|error| CliError::failed(error.to_string()))?;
    // Two commands would undo each other's steps.
    let _lock = (!args.dry_run).then(InstallLock::acquire).transpose()?;
    let (is_back, is_dry) = (args.back, args.dry_run);
    let (mut signals, is_interrupted) = (Signals::new()?, AtomicBool::new(false));
    let listen = async {
        loop {
            signals.next().await;
            is_interrupted.store(true, Ordering::Relaxed);
            // The terminal may be gone.
            let _ = writeln!(
                io::stderr(),
                "Interrupted. Services that are already stopping are moved first."
            );
        }
    };
    let has_moved = tokio::select! {
        moved = perform(&config, args, &is_interrupted, out) => moved?,
        never = listen => never,
    };
    if is_back && has_moved {
        docker_context::explain_return(out)?;
    } else if !is_back && !is_dry {
        docker_context::explain("this host", &config.swarm_socket(), out)?;
    }
    Ok(())
}

/// Returns whether services have moved.
pub(crate) async fn perform(
    config: &Config,
    args: MigrateArgs,
    is_interrupted: &AtomicBool,
    out: &mut dyn Write,
) -> Result<bool, CliError> {
    let MigrateArgs {
        names,
        back,
        dry_run,
        force,
    } = args;
    let request = Request {
        names,
        back,
        dry_run,
        force,
    };
    let sockets = (&*config.docker.socket, &*config.swarm_socket());
    let moved = weft_migrate::run(&request, sockets, is_interrupted, out).await;
    moved.map_err(|error| CliError::failed(error_chain(&error)))
}

/// Returns this host's ID in Swarm and its tasks' containers, for [`preview`]; `None` unless it is in a Swarm.
pub(crate) async fn survey(config: &Config) -> Option<(String, TaskContainers)> {
    let engine = Engine::new(config.docker.socket.clone());
    let node = engine.swarm().await.ok().filter(|it| it.is_member())?.node;
    Some((node, weft_migrate::task_containers(&engine).await.ok()?))
}

/// Prints the plan of a migration that follows the installation on some hosts.
pub(crate) async fn preview(
    config: &Config,
    hosts: &[(String, TaskContainers)],
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let sockets = (&*config.docker.socket, &*config.swarm_socket());
    let planned = weft_migrate::preview(sockets, hosts, out).await;
    planned.map_err(|error| CliError::failed(error_chain(&error)))
}
