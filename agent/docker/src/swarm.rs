//! Reads which port and address ranges Docker Swarm uses on this host.

use std::path::Path;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_engine::Engine;
use weft_engine::objects::Membership;
use weft_engine::objects::items;
use weft_host::config::Config;
use weft_host::ports::DATA_PATH_PORT;

/// Time limit for each request.
const LIMIT: Duration = Duration::from_secs(5);
/// A stopped Docker with this file resumes its swarm at the next start.
const STATE: &str = "/var/lib/docker/swarm/docker-state.json";

/// A swarm's port and address ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Swarm {
    /// Whether this host manages it.
    #[serde(default)]
    pub is_manager: bool,
    /// UDP port of its tunnels. Unknown on workers.
    pub port: Option<u16>,
    /// Its address pools. Empty on workers.
    pub pools: Vec<IpNet>,
    /// Subnets of Docker's networks.
    pub subnets: Vec<IpNet>,
}

impl Swarm {
    /// Returns `None` unless this host is in a swarm.
    pub async fn read(config: &Config) -> Option<Self> {
        let engine = Engine::new(config.docker.socket.clone());
        let Ok(info) = engine.get::<Value>("/info", LIMIT).await else {
            return Path::new(STATE).exists().then(|| Self {
                port: Some(DATA_PATH_PORT),
                ..Self::default()
            });
        };
        let networks = engine.get("/networks", LIMIT).await;
        Self::of(&info, &networks.unwrap_or_default())
    }

    fn of(info: &Value, networks: &Value) -> Option<Self> {
        let range = |text: &Value| text.as_str()?.parse().ok();
        let membership = Membership::deserialize(&info["Swarm"]).ok()?;
        let cluster = &info["Swarm"]["Cluster"];
        let configs = items(networks).flat_map(|network| items(&network["IPAM"]["Config"]));
        membership.is_member().then(|| Self {
            is_manager: cluster.is_object(),
            port: { cluster["DataPathPort"].as_u64() }.and_then(|port| port.try_into().ok()),
            pools: items(&cluster["DefaultAddrPool"])
                .filter_map(range)
                .collect(),
            subnets: configs.filter_map(|one| range(&one["Subnet"])).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn manager_tells_port_and_ranges() {
        let cluster = json!({"DataPathPort": 7777, "DefaultAddrPool": ["10.64.0.0/16"]});
        let info = |state| json!({"Swarm": {"LocalNodeState": state, "Cluster": cluster}});
        let networks =
            json!([{"IPAM": {"Config": null}}, {"IPAM": {"Config": [{"Subnet": "10.80.1.0/24"}]}}]);
        let expected = Swarm {
            is_manager: true,
            port: Some(7777),
            pools: vec!["10.64.0.0/16".parse().unwrap()],
            subnets: vec!["10.80.1.0/24".parse().unwrap()],
        };
        assert_eq!(Swarm::of(&info("active"), &networks), Some(expected));
        assert_eq!(Swarm::of(&info("inactive"), &networks), None);
        assert_eq!(Swarm::of(&json!([]), &networks), None);
    }
}
