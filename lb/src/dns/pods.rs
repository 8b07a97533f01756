//! Names of Kubernetes pods, which are unique only within a namespace.

use std::net::IpAddr;

use super::zones::{ContainerZones, LookupResult, NameRecords, Zone};

const SUFFIX: &str = ".pod";

/// Returns the alias that identifies a pod in all namespaces.
pub fn pod_name(name: &str, namespace: &str) -> String {
    format!("{name}.{namespace}{SUFFIX}")
}

/// Whether an alias has the form of [`pod_name`].
pub fn is_pod_name(alias: &str) -> bool {
    alias.ends_with(SUFFIX)
}

impl ContainerZones {
    /// Looks up a pod's name in the container's own namespace. `found` is its meaning for other containers. Returns
    /// `None` if that applies here too.
    pub(super) fn in_namespace(
        &self,
        name: &str,
        found: Option<&NameRecords<'_>>,
    ) -> Option<LookupResult<'_>> {
        let own = pod_name(name, self.namespace.as_ref()?);
        let found = found.map(|known| known.addresses);
        let found =
            found.or_else(|| Some(self.zones.iter().find_map(|zone| zone.dotted.get(name))?));
        // Services and other containers keep their names.
        let is_pod = |address| self.zones.iter().any(|zone| has_pod(zone, name, address));
        if found.is_some_and(|addresses| !addresses.iter().all(is_pod)) {
            return None;
        }
        match self.zones.iter().find_map(|zone| zone.dotted.get(&own)) {
            Some(addresses) => Some(LookupResult::Known(NameRecords {
                addresses,
                ..NameRecords::default()
            })),
            None => found?.first().map(|_| LookupResult::Missing),
        }
    }
}

/// Whether a pod of any namespace has this name and address.
fn has_pod(zone: &Zone, name: &str, address: &IpAddr) -> bool {
    let prefix = format!("{name}.");
    let aliases = zone.dotted.iter_from(prefix.as_str());
    let mut aliases =
        aliases.map_while(|(alias, addresses)| Some((alias.strip_prefix(&prefix)?, addresses)));
    aliases.any(|(rest, addresses)| is_pod_name(rest) && addresses.contains(address))
}
