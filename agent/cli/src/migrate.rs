//! `weft migrate`.

use std::io::Write;

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_host::config::Config;
use weft_migrate::Request;

use crate::args::MigrateArgs;
use crate::install::{InstallLock, settings};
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
    let needs_context = !args.back && !args.dry_run;
    perform(&config, args, out).await?;
    if needs_context {
        docker_context::explain("this host", &config.swarm_socket(), out)?;
    }
    Ok(())
}

pub(crate) async fn perform(
    config: &Config,
    args: MigrateArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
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
    let moved =
        weft_migrate::run(&request, &config.docker.socket, &config.swarm_socket(), out).await;
    moved.map_err(|error| CliError::failed(error_chain(&error)))
}
