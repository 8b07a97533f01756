//! CNI plugin (specification 0.3.0 to 1.1.0): container runtimes start `weft` for each container, and it
//! attaches the container through the agent's API.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use serde_json::{Value, json};
use tokio::time::timeout;
use weft_api::client::{Client, block_on};
use weft_api::exit::{CliError, EXIT_REFUSED};
use weft_api::types::{EndpointsQuery, ErrorCode};
use weft_lb::dns::address_for;
use weft_plugins::ContainerInterface;
use weft_plugins::cni::{self, Call, CniError, CniVersion, Code, Command, NetworkConfig};

use crate::runtime::links::Links;
use crate::runtime::{self, AGENT_TIMEOUT};

/// Variable by which a runtime passes the command.
const COMMAND: &str = "CNI_COMMAND";

/// Whether a runtime started this process as a plugin: it passes the command in the environment and no
/// arguments.
pub fn is_call(arguments: &[OsString]) -> bool {
    arguments.is_empty() && std::env::var_os(COMMAND).is_some_and(|command| !command.is_empty())
}

/// Serves one call: reads the environment and standard input, writes the result or the error to standard
/// output.
pub fn run(client: &Client) -> Result<ExitCode, CliError> {
    if std::env::var_os(COMMAND).is_none() {
        return Err(CliError::usage(format!(
            "container runtimes start this command, with {COMMAND} set; 'weft network cni NETWORK' prints the \
             configuration for them"
        )));
    }
    let config = cni::config(&runtime::input()?);
    let version = config.as_ref().map(NetworkConfig::version);
    let version = version
        .ok()
        .and_then(Result::ok)
        .unwrap_or(CniVersion::LATEST);
    let variable = |name: &str| std::env::var(name).ok();
    let outcome = match config.and_then(|config| cni::call(&variable, config)) {
        Ok(call) => {
            let socket = call.config.socket.as_deref().unwrap_or(client.socket());
            block_on(serve(&call, &Client::new(socket)))?
        }
        Err(error) => Err(error),
    };
    let (answer, status) = match outcome {
        Ok(answer) => (answer, ExitCode::SUCCESS),
        Err(error) => (Some(error.to_json(version)), ExitCode::from(EXIT_REFUSED)),
    };
    if let Some(answer) = answer {
        writeln!(io::stdout(), "{answer}")?;
    }
    Ok(status)
}

async fn serve(call: &Call, client: &Client) -> Result<Option<Value>, CniError> {
    match &call.command {
        Command::Add(interface, netns) => {
            let previous = call.previous()?;
            let (own, gateway) = runtime::attach(client, interface, netns, call.container()?)
                .await
                .map_err(cni_error)?;
            let links = (&own, gateway.as_ref());
            Ok(Some(call.result(
                previous,
                netns,
                links,
                address_for(&own.name),
            )))
        }
        Command::Del(interface) => {
            runtime::detach(client, interface)
                .await
                .map_err(cni_error)?;
            Ok(None)
        }
        Command::Check(interface, netns) => {
            check(call, client, interface, netns).await?;
            Ok(None)
        }
        Command::Gc(valid) => {
            collect(call.config.network(), client, valid).await?;
            Ok(None)
        }
        Command::Status => {
            available(call.config.network(), client).await?;
            Ok(None)
        }
        Command::Version => Ok(Some(json!({
            "cniVersion": call.version.text(),
            "supportedVersions": CniVersion::ALL.map(CniVersion::text),
        }))),
    }
}

/// Verifies a container's interface. Runtimes end a container after a failure, so an absent agent is none.
async fn check(
    call: &Call,
    client: &Client,
    interface: &ContainerInterface,
    netns: &Path,
) -> Result<(), CniError> {
    let ContainerInterface {
        container,
        ifname,
        network,
    } = interface;
    let id = match timeout(AGENT_TIMEOUT, runtime::find(client, interface)).await {
        Ok(Ok(None)) => {
            let message =
                format!("container {container} is not attached to network {network} as {ifname}");
            return Err(CniError::new(Code::UnknownContainer, message));
        }
        Ok(Ok(id)) => id,
        Ok(Err(CliError::Api(error))) if error.code == ErrorCode::NotFound => {
            return Err(cni_error(CliError::Api(error)));
        }
        _ => None,
    };
    let previous = call.previous()?;
    Links::open(netns)
        .and_then(|mut links| links.verify(ifname, id.as_deref(), previous.addresses(ifname)))
        .map_err(|why| CniError::new(Code::Refused, why))?;
    if let Some(id) = id
        && let Ok(Ok(endpoint)) = timeout(AGENT_TIMEOUT, client.endpoint(&id)).await
        && let Some(reason) = endpoint.error
    {
        let message = format!("endpoint {} has failed: {reason}", endpoint.name);
        return Err(CniError::new(Code::Refused, message));
    }
    Ok(())
}

/// Removes the endpoints of this node's containers on a network, except the valid ones.
async fn collect(
    network: &str,
    client: &Client,
    valid: &[ContainerInterface],
) -> Result<(), CniError> {
    let network = client.network(network).await.map_err(cni_error)?;
    let query = EndpointsQuery {
        node: Some("self".to_owned()),
        label: Some(weft_model::CONTAINER.to_owned()),
    };
    for endpoint in client.endpoints_with(&query).await.map_err(cni_error)? {
        let is_valid = valid.iter().any(|interface| {
            endpoint.labels.get(weft_model::CONTAINER) == Some(&interface.container)
                && endpoint.ifname == interface.ifname
        });
        if endpoint.network_id == network.id && !is_valid {
            runtime::remove(client, &endpoint.id)
                .await
                .map_err(cni_error)?;
        }
    }
    Ok(())
}

/// Fails while this host cannot attach containers to a network.
async fn available(network: &str, client: &Client) -> Result<(), CniError> {
    let unavailable = |reason: String| CniError::new(Code::NotAvailable, reason);
    let network = client
        .network(network)
        .await
        .map_err(|error| unavailable(error.to_string()))?;
    let status = client
        .status()
        .await
        .map_err(|error| unavailable(error.to_string()))?;
    if status.leader.is_none() {
        return Err(unavailable(
            "no manager leads the cluster; see 'weft status'".to_owned(),
        ));
    }
    let (v4, v6): (Vec<_>, Vec<_>) = network
        .subnets
        .iter()
        .partition(|it| it.cidr.addr().is_ipv4());
    if [v4, v6]
        .iter()
        .any(|all| !all.is_empty() && all.iter().all(|it| it.free == 0))
    {
        return Err(unavailable(format!(
            "network {} has no free address; add a subnet with 'weft network update'",
            network.name
        )));
    }
    match network.error {
        None => Ok(()),
        Some(error) => Err(unavailable(format!("network {}: {error}", network.name))),
    }
}

fn cni_error(error: CliError) -> CniError {
    let code = match &error {
        _ if runtime::is_temporary(&error) => Code::TryAgainLater,
        CliError::Api(error) => match error.code {
            ErrorCode::Locked | ErrorCode::NotMember => Code::TryAgainLater,
            ErrorCode::Invalid | ErrorCode::NotFound => Code::InvalidConfig,
            _ => Code::Refused,
        },
        _ => Code::Io,
    };
    CniError::new(code, error.to_string())
}

#[cfg(test)]
mod tests {
    use weft_api::types::ApiError;

    use super::*;

    #[test]
    fn busy_agent_asks_for_another_attempt() {
        let error = cni_error(CliError::Api(ApiError::busy()));
        let message = "weft: too many concurrent requests to the agent; try again";
        assert_eq!(
            error.to_json(CniVersion::V0_4_0),
            json!({"cniVersion": "0.4.0", "code": 11, "msg": message})
        );
        let full = ApiError::new(ErrorCode::Exhausted, "no free address");
        assert_eq!(cni_error(CliError::Api(full)).code, 100);
    }
}
