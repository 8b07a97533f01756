//! Network configuration file for CNI runtimes.

use std::path::Path;

use serde_json::{Value, json};

/// Builds the configuration of a network. `socket` is the agent's, unless the plugin finds it by itself.
///
/// It does not offer version 1.1.0, because runtimes select one version for the whole chain, and the plugins of
/// Debian 12 lack that one.
/// Garbage collection is disabled, because a runtime would remove the containers of other runtimes.
pub fn network_config(network: &str, socket: Option<&Path>) -> Value {
    let mut plugin = json!({
        "type": "weft",
        "network": network,
        "capabilities": {
            "aliases": true,
            "io.kubernetes.cri.pod-annotations": true,
            "ips": true,
            "mac": true,
            "portMappings": true,
        },
    });
    if let Some(socket) = socket {
        plugin["socket"] = json!(socket);
    }
    json!({
        "cniVersion": "1.0.0",
        "cniVersions": ["0.4.0", "1.0.0"],
        "disableGC": true,
        "name": network,
        "plugins": [plugin],
    })
}
