//! Removes host ports that release 0.2.0 has set up through the standard plugin `portmap`, on hosts with
//! iptables-legacy. Elsewhere the agent takes them over.

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::json;
use weft_lb::dns::has_legacy_nat;
use weft_overlay::gateway::layout::LEG;
use weft_plugins::cni::NetworkConfig;

/// Passes a `DEL` on. Returns `None` if `portmap` does not run, in which case it has made no rules either.
pub(super) fn withdraw(config: &NetworkConfig) -> Option<()> {
    let mappings = &config.runtime_config["portMappings"];
    if mappings.as_array()?.is_empty() || !has_legacy_nat() {
        return None;
    }
    let path = std::env::var_os("CNI_PATH")?;
    let mut files = std::env::split_paths(&path).map(|folder| folder.join("portmap"));
    let input = json!({
        "cniVersion": "0.4.0",
        "name": config.name(),
        "type": "portmap",
        "runtimeConfig": {"portMappings": mappings},
    });
    let mut child = Command::new(files.find(|file| file.is_file())?)
        .env("CNI_IFNAME", LEG)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;
    let _ = child
        .stdin
        .as_mut()?
        .write_all(input.to_string().as_bytes());
    child.wait().ok().map(drop)
}
