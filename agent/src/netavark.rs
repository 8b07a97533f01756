//! Network driver for Podman 4.5 and later: netavark starts `weft` for each network and container.

mod convert;

use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use self::convert::{NetworkConfig, SetupInput};
use crate::api::client::Client;
use crate::api::types::{AttachRequest, ErrorCode};
use crate::cli::CliContext;
use crate::exit::{CliError, EXIT_REFUSED};
use crate::runtime;

/// Largest input; a container with 65,535 separate port mappings fits.
const MAX_INPUT: u64 = 16 << 20;

/// Time for removing an endpoint. If it fails, the agent removes the endpoint when the namespace has ended.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);

/// Commands of netavark's plugin interface, version 1.0.0.
#[derive(Debug, Subcommand)]
pub enum NetavarkCommand {
    /// Print the version of Podman's plugin interface; Podman runs this
    #[command(hide = true)]
    Info,
    /// Check a new network of Podman; Podman runs this. For weft's networks, see 'weft network create'
    #[command(hide = true)]
    Create,
    /// Attach a container of Podman; Podman runs this
    #[command(hide = true)]
    Setup {
        /// Path of the container's network namespace
        netns: PathBuf,
    },
    /// Detach a container of Podman; Podman runs this
    #[command(hide = true)]
    Teardown {
        /// Path of the container's network namespace
        netns: PathBuf,
    },
}

/// Serves one call: reads standard input, writes the result or the error to standard output.
pub(crate) fn run(context: &CliContext, command: &NetavarkCommand) -> Result<ExitCode, CliError> {
    if !matches!(command, NetavarkCommand::Info) && io::stdin().is_terminal() {
        return Err(CliError::usage(
            "Podman starts this command and passes its input; 'weft network create' creates a network, and \
             'weft attach' attaches a container",
        ));
    }
    let (answer, status) = match context.block_on(serve(command, &context.client()))? {
        Ok(answer) => (answer, ExitCode::SUCCESS),
        Err(error) => {
            let answer = json!({"error": format!("weft: {error}")});
            (Some(answer), ExitCode::from(EXIT_REFUSED))
        }
    };
    if let Some(answer) = answer {
        writeln!(io::stdout(), "{answer}")?;
    }
    Ok(status)
}

async fn serve(command: &NetavarkCommand, client: &Client) -> Result<Option<Value>, CliError> {
    match command {
        NetavarkCommand::Info => Ok(Some(json!({
            "version": env!("CARGO_PKG_VERSION"),
            "api_version": "1.0.0",
        }))),
        NetavarkCommand::Create => {
            let wanted: Value = input()?;
            let config = NetworkConfig::parse(&wanted)?;
            client.network(config.network()).await?;
            Ok(Some(convert::created(wanted)))
        }
        NetavarkCommand::Setup { netns } => setup(client, netns).await.map(Some),
        NetavarkCommand::Teardown { .. } => {
            let interface = input::<SetupInput>()?.interface();
            // A failure would keep Podman from removing the container.
            let _ = timeout(DETACH_TIMEOUT, runtime::detach(client, &interface)).await;
            Ok(None)
        }
    }
}

async fn setup(client: &Client, netns: &Path) -> Result<Value, CliError> {
    let input: SetupInput = input()?;
    let (name, request) = convert::attach_request(&input, netns)?;
    let network = client.network(&request.network).await?;
    let interface = input.interface();
    let attach = async || {
        let request = with_replicas(client, &name, request.clone()).await;
        runtime::attach(client, &interface, &network.name, &name, request).await
    };
    let mut endpoint = attach().await;
    let is_outdated = |code| matches!(code, ErrorCode::Conflict | ErrorCode::NotFound);
    if let Err(CliError::Api(error)) = &endpoint
        && request.publish.is_some()
        && is_outdated(error.code)
    {
        // The service was created for a replica on another host, or ended with an earlier endpoint.
        endpoint = attach().await;
    }
    Ok(convert::result(&endpoint?, &network))
}

/// Lets a container join the service of containers with the same name and host ports on other hosts.
async fn with_replicas(client: &Client, name: &str, request: AttachRequest) -> AttachRequest {
    let Some(wanted) = &request.publish else {
        return request;
    };
    match client.service(name).await {
        Ok(service) if convert::is_replicated(&service, &wanted.ports) => AttachRequest {
            service: Some(service.id),
            publish: None,
            ..request
        },
        _ => request,
    }
}

fn input<T: DeserializeOwned>() -> Result<T, CliError> {
    let mut input = Vec::new();
    io::stdin().take(MAX_INPUT).read_to_end(&mut input)?;
    serde_json::from_slice(&input)
        .map_err(|error| CliError::failed(format!("invalid input from Podman: {error}")))
}

#[cfg(test)]
mod tests;
