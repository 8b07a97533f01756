//! Port that connects an encrypted network's bridge to the data path, where the kernel's VXLAN devices
//! cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::forwarding::{DropCounters, Mac, RemoteSpec};

/// Specification of one encrypted network's port: a device in its sandbox. The sandbox's owner attaches the
/// device to the network's bridge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortSpec {
    /// The sandbox: path of a network namespace, which need not exist yet.
    pub netns: PathBuf,
    /// Whether broadcasts and multicasts are copied to [`flood`](Self::flood).
    pub multicast: bool,
    /// Endpoints on other nodes. There may be many, so they are shared, and an unchanged map compares
    /// quickly.
    #[serde(with = "macs")]
    pub remotes: Arc<Remotes>,
    /// VTEP addresses of the network's other nodes.
    pub flood: BTreeSet<IpAddr>,
}

/// Endpoints on other nodes, by MAC address.
pub type Remotes = BTreeMap<Mac, RemoteSpec>;

/// State of one encrypted network's port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortState {
    /// Reason why it is not open, if so. Every specification that contains it tries again.
    pub error: Option<String>,
    /// Number of devices that this process has created for it. A new device is not attached to the bridge
    /// yet.
    #[serde(default)]
    pub opened: u64,
    /// Dropped frames from and for the bridge.
    #[serde(default)]
    pub dropped: DropCounters,
}

/// Serialises maps by MAC address with text as keys: six pairs of hexadecimal digits, separated by colons.
mod macs {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Mac, RemoteSpec, Remotes};

    pub(super) fn serialize<S: Serializer>(
        map: &Remotes,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let text =
            |[a, b, c, d, e, f]: &Mac| format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}");
        serializer.collect_map(map.iter().map(|(mac, value)| (text(mac), value)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<Remotes>, D::Error> {
        let map = BTreeMap::<String, RemoteSpec>::deserialize(deserializer)?;
        let entries = map.into_iter().map(|(text, value)| {
            let mac = parse(&text).ok_or_else(|| {
                D::Error::custom(format!(
                    "invalid MAC address {text:?}: expected the form 02:00:00:00:00:01"
                ))
            });
            mac.map(|mac| (mac, value))
        });
        entries.collect::<Result<_, _>>().map(Arc::new)
    }

    fn parse(text: &str) -> Option<Mac> {
        let mut mac = Mac::default();
        let mut pairs = text.split(':');
        for byte in &mut mac {
            let pair = pairs.next()?;
            let is_pair = pair.len() == 2 && pair.bytes().all(|digit| digit.is_ascii_hexdigit());
            *byte = u8::from_str_radix(pair, 16).ok().filter(|_| is_pair)?;
        }
        pairs.next().is_none().then_some(mac)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_addresses_round_trip_as_text() {
        let remote = RemoteSpec {
            addresses: vec!["10.0.0.7".parse().unwrap()],
            vtep: "192.0.2.2".parse().unwrap(),
        };
        let port = PortSpec {
            remotes: Arc::new([([2, 0, 0, 0, 0xab, 7], remote)].into()),
            ..PortSpec::default()
        };
        let json = serde_json::to_string(&port).unwrap();
        assert!(json.contains("\"02:00:00:00:ab:07\""), "{json}");
        assert_eq!(serde_json::from_str::<PortSpec>(&json).unwrap(), port);
        for wrong in [
            "",
            "02",
            "02:00:00:00:ab:07:",
            "02:00:00:00:ab:+7",
            "2:0:0:0:ab:7",
            "0200:00:00:ab:07",
        ] {
            let other = json.replace("02:00:00:00:ab:07", wrong);
            let refused = serde_json::from_str::<PortSpec>(&other).unwrap_err();
            assert!(
                refused.to_string().contains("invalid MAC address"),
                "{refused}"
            );
        }
    }
}
