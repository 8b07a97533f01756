//! Keeps the DNS names that the operator has given, and resolves them again when addresses change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use weft_base::tick;
use weft_model::command::NodeChange;
use weft_model::{NodeId, is_public};

use super::running::ActiveMembership;
use super::{ControlPlane, DnsTarget, local};

/// Interval at which a node behind NAT resolves its own name. Other nodes do not wait for it, because they resolve the
/// name themselves.
const INTERVAL: Duration = Duration::from_secs(10);
/// Limits for the names from `weft join`, and for the addresses that are tried for each name.
const NAMES_MAX: usize = 16;
const ADDRESSES_MAX: usize = 8;

impl ControlPlane {
    /// Keeps the names that the operator has given to `weft join`, to find the managers there later.
    pub fn remember_names(&self, names: Vec<DnsTarget>) {
        let Some(running) = self.inner.running() else {
            return;
        };
        let mut local = running.lock_local();
        let mut all = names;
        let earlier = local.joined_at.iter().filter(|name| !all.contains(name));
        all.extend(earlier.cloned().collect::<Vec<DnsTarget>>());
        all.truncate(NAMES_MAX);
        if all == local.joined_at {
            return;
        }
        local.joined_at = all;
        if let Err(error) = local::save(running.data_dir(), &local) {
            tracing::warn!(%error, "cannot save the managers' DNS names");
        }
    }
}

impl ActiveMembership {
    /// Returns the names that managers advertise: those in the view or, before there is one, the saved ones.
    pub(super) fn dns_names_of_managers(&self) -> BTreeMap<NodeId, String> {
        let managers = self.hub.managers();
        if managers.is_empty() {
            return self.lock_local().dns_names.clone();
        }
        self.hub.with_view(|view| {
            let named =
                |(node, _): &(NodeId, _)| Some((*node, view.nodes.get(node)?.dns_name.clone()?));
            managers.iter().filter_map(named).collect()
        })
    }

    /// Returns the addresses of all names that may lead to a manager with this control port. The node's name is its
    /// host name, unless the operator chose another.
    pub(super) async fn resolve_manager(&self, node: NodeId, port: u16) -> Vec<SocketAddr> {
        let own_names = [
            self.dns_names_of_managers().remove(&node),
            self.name_of(node),
        ];
        let own_names = own_names.into_iter().flatten();
        let mut targets: BTreeSet<DnsTarget> =
            own_names.map(|name| DnsTarget { name, port }).collect();
        targets.extend(self.lock_local().joined_at.clone());
        let lookups = targets.iter().map(|target| async move {
            let found = self
                .transport
                .host()
                .resolve(&target.name)
                .await
                .into_iter();
            found
                .take(ADDRESSES_MAX)
                .map(|ip| SocketAddr::new(ip, target.port))
        });
        let found: BTreeSet<SocketAddr> = join_all(lookups).await.into_iter().flatten().collect();
        found.into_iter().collect()
    }

    /// Keeps the advertised address equal to that of this node's DNS name, if it belongs to a router.
    pub(super) async fn keep_advertised_name(&self) {
        loop {
            tick::sleep(INTERVAL).await;
            let Some(row) = self
                .hub
                .with_view(|view| view.nodes.get(&self.node).cloned())
            else {
                continue;
            };
            let Some(name) = &row.dns_name else {
                continue;
            };
            // The node follows the addresses of its own interfaces without DNS.
            if row.has_on_interface(row.addr.ip()) {
                continue;
            }
            let found = self.transport.host().resolve(name).await;
            if let Some(ip) = successor(row.addr.ip(), &found) {
                tracing::info!(name, %ip, "this node's DNS name has a new address");
                let change = NodeChange {
                    addr: Some(SocketAddr::new(ip, row.addr.port())),
                    ..NodeChange::default()
                };
                self.update_own_row(change).await;
            }
        }
    }
}

/// Returns the address that replaces the `advertised` one, if the name no longer has that. A home's own name server may
/// answer with a private address, which is of no use to other sites.
fn successor(advertised: IpAddr, found: &[IpAddr]) -> Option<IpAddr> {
    if found.contains(&advertised) {
        return None;
    }
    found.iter().copied().find(|ip| {
        ip.is_ipv4() == advertised.is_ipv4()
            && is_public(*ip) == is_public(advertised)
            && !ip.is_loopback()
            && !ip.is_unspecified()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_of_the_same_kind_succeeds() {
        for (found, expected) in [
            (&["203.0.113.7"][..], Some("203.0.113.7")),
            (&["2001:db8::1", "203.0.113.7"], Some("203.0.113.7")),
            (&["203.0.113.7", "203.0.113.1"], None),
            (&["192.168.1.2", "127.0.1.1", "0.0.0.0"], None),
            (&[], None),
        ] {
            let found: Vec<IpAddr> = found.iter().map(|ip| ip.parse().unwrap()).collect();
            let next = successor("203.0.113.1".parse().unwrap(), &found);
            assert_eq!(next, expected.map(|ip| ip.parse().unwrap()), "{found:?}");
        }
    }
}
