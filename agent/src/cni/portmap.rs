//! Host ports, which the standard plugin `portmap` forwards to a container's gateway interface. The overlay
//! network itself is not reachable from outside.

use std::ffi::OsStr;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::ifaddrs::getifaddrs;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use weft_netns::Netns;
use weft_overlay::gateway::layout::LEG;

use super::call::NetworkConfig;
use super::error::{CniError, Code};

/// Name of the plugin's program.
const PORTMAP: &str = "portmap";

/// Version that every release of `portmap` supports.
const VERSION: &str = "0.4.0";

/// Whether the runtime requests host ports.
pub(super) fn are_wanted(config: &NetworkConfig) -> bool {
    mappings(config).is_some()
}

/// Forwards the requested host ports to the container in `netns`.
pub(super) async fn publish(
    config: &NetworkConfig,
    path: &OsStr,
    netns: &Path,
) -> Result<(), CniError> {
    let Some(mappings) = mappings(config) else {
        return Ok(());
    };
    let addresses = gateway_addresses(netns)?;
    if addresses.is_empty() {
        let message = format!(
            "host ports need a gateway interface, which containers of the internal network {} lack; \
             remove the host ports, or use a network without --internal",
            config.network()
        );
        return Err(CniError::new(Code::InvalidConfig, message));
    }
    let input = input(config.name(), &mappings, Some((netns, &addresses)));
    run(path, "ADD", &input).await
}

/// Removes the rules of a container's host ports.
pub(super) async fn withdraw(config: &NetworkConfig, path: &OsStr) -> Result<(), CniError> {
    match mappings(config) {
        // Without the program, there are no rules.
        Some(mappings) if program(path).is_some() => {
            run(path, "DEL", &input(config.name(), &mappings, None)).await
        }
        _ => Ok(()),
    }
}

fn mappings(config: &NetworkConfig) -> Option<Vec<Value>> {
    config
        .runtime()
        .port_mappings
        .filter(|mappings| !mappings.is_empty())
}

/// Returns the addresses of the container's gateway interface.
fn gateway_addresses(netns: &Path) -> Result<Vec<IpAddr>, CniError> {
    let found = Netns::open(netns).and_then(|netns| netns.run(own_gateway_addresses));
    let found = found.map_err(|error| CniError::new(Code::Io, error.to_string()))?;
    found.map_err(|errno| {
        CniError::new(
            Code::Io,
            format!("cannot read the container's addresses: {errno}"),
        )
    })
}

/// Omits link-local addresses, which are not unique on the host.
fn own_gateway_addresses() -> nix::Result<Vec<IpAddr>> {
    let gateway = getifaddrs()?.filter(|interface| interface.interface_name == LEG);
    let addresses = gateway.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    });
    let is_local =
        |address: &IpAddr| matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
    Ok(addresses.filter(|address| !is_local(address)).collect())
}

/// Builds the configuration for `portmap`, with the gateway interface as the previous plugin's result.
fn input(name: &str, mappings: &[Value], container: Option<(&Path, &[IpAddr])>) -> Value {
    let mut input = json!({
        "cniVersion": VERSION,
        "name": name,
        "type": PORTMAP,
        "runtimeConfig": {"portMappings": mappings},
    });
    if let Some((netns, addresses)) = container {
        let ips = addresses.iter().map(|address| match address {
            IpAddr::V4(v4) => {
                json!({"version": "4", "interface": 0, "address": format!("{v4}/32")})
            }
            IpAddr::V6(v6) => {
                json!({"version": "6", "interface": 0, "address": format!("{v6}/128")})
            }
        });
        input["prevResult"] = json!({
            "cniVersion": VERSION,
            "interfaces": [{"name": LEG, "sandbox": netns}],
            "ips": ips.collect::<Vec<_>>(),
        });
    }
    input
}

/// Finds the program in `CNI_PATH`.
fn program(path: &OsStr) -> Option<PathBuf> {
    let files = std::env::split_paths(path).map(|folder| folder.join(PORTMAP));
    files.into_iter().find(|file| file.is_file())
}

/// Runs the plugin with this process's environment.
async fn run(path: &OsStr, command: &str, input: &Value) -> Result<(), CniError> {
    let program = program(path).ok_or_else(|| {
        let message = format!(
            "host ports need the plugin {PORTMAP}, which is not in {path:?}; install the standard CNI \
             plugins (Debian: containernetworking-plugins)"
        );
        CniError::new(Code::InvalidConfig, message)
    })?;
    let failed = |reason: String| CniError::new(Code::Io, format!("{PORTMAP} failed: {reason}"));
    let io = |error: std::io::Error| failed(error.to_string());
    let mut child = Command::new(program)
        .env("CNI_COMMAND", command)
        .env("CNI_IFNAME", LEG)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(io)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A plugin that fails early does not read everything; its output has the reason.
        let _ = stdin.write_all(input.to_string().as_bytes()).await;
    }
    let output = child.wait_with_output().await.map_err(io)?;
    if output.status.success() {
        return Ok(());
    }
    let said: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    Err(failed(match said["msg"].as_str() {
        Some(message) => message.to_owned(),
        None => output.status.to_string(),
    }))
}
