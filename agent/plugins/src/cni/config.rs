//! Network configuration file for CNI runtimes.

#![deny(clippy::disallowed_methods)]

use std::path::Path;

use serde_json::{Value, json};

/// Builds the configuration of a network. `socket` is the agent's, unless the plugin finds it by itself.
///
/// Runtimes that know `cniVersions` use the latest version that they support, the others `cniVersion`.
/// Garbage collection is disabled, because a runtime would remove the containers of other runtimes.
pub(crate) fn network_config(network: &str, socket: Option<&Path>) -> Value {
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
        "cniVersions": ["0.4.0", "1.0.0", "1.1.0"],
        "disableGC": true,
        "name": network,
        "plugins": [plugin],
    })
}
