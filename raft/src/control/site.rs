//! Notices that this node no longer shares a private network with the managers.
//!
//! A join tests that once, but hosts move. Each such change breaks the node's connections, so the test is repeated for
//! each new connection to a manager, and an idle node has no work. Until the cluster encrypts, the guard keeps
//! containers' packets off the new path.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::sleep;
use weft_model::command::NodeChange;
use weft_model::protocol::Feature;
use weft_model::{Node, NodeId, View, is_public};

use super::public_address::mirror;
use super::running::ActiveMembership;

/// Pause between tests.
const PAUSE: Duration = Duration::from_secs(2);
/// Tests in a row that must agree, because only an operator can end the encryption. One answer may get lost.
const REMOTE_TESTS: u32 = 2;
/// Likewise for [`Meeting::Unlisted`]. A manager reports a new address of its own within 10 s.
const UNLISTED_TESTS: u32 = 8;

/// How this node reaches a manager. The better one is less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Meeting {
    /// At untranslated private addresses.
    Local,
    /// At a private address that the manager's row lacks: that of its NAT, or a new one.
    Unlisted,
    /// At a public address, or through this host's NAT.
    Remote,
}

impl Meeting {
    /// Judges a connection to `at`. The manager has seen `source`, which `is_own` if this host has that address.
    fn of(manager: &Node, at: IpAddr, source: IpAddr, is_own: bool) -> Self {
        if is_public(at) || is_public(source) || !(is_own || source.is_loopback()) {
            Self::Remote
        } else if manager.has_on_interface(at) || at == manager.addr.ip() {
            Self::Local
        } else {
            Self::Unlisted
        }
    }
}

impl ActiveMembership {
    /// Sets [`weft_model::NodeSite::is_remote`] when this node meets a manager as a host of another site.
    pub(super) async fn keep_site(&self) {
        let locator = self.transport.locator();
        loop {
            locator.dialled().await;
            while !self.hub.with_view(|view| view.has(Feature::MovedNodes)) {
                sleep(PAUSE).await;
            }
            for (manager, _) in self.managers() {
                if manager != self.node && locator.take_dialled(manager) {
                    self.test_site(manager).await;
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn test_site(&self, manager: NodeId) {
        let mut tests = 0;
        while !self.hub.with_view(View::spans_sites) {
            let needed = match self.meeting(manager).await {
                // The next connection repeats the test.
                None | Some(Meeting::Local) => return,
                Some(Meeting::Unlisted) => UNLISTED_TESTS,
                Some(Meeting::Remote) => REMOTE_TESTS,
            };
            // Without a leader, the manager's row may be outdated.
            tests = if self.leader().is_some() {
                tests + 1
            } else {
                0
            };
            if tests >= needed {
                tracing::info!(%manager, "this node meets a manager at a public address or through NAT");
                let change = NodeChange {
                    is_remote: true,
                    ..NodeChange::default()
                };
                self.update_own_row(change).await;
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns the best way to a manager; `None` if it does not answer.
    async fn meeting(&self, manager: NodeId) -> Option<Meeting> {
        let row = self
            .hub
            .with_view(|view| view.nodes.get(&manager).cloned())?;
        let meet = async |at: SocketAddr| {
            let source = mirror(&self.transport, manager, at).await?.ip();
            let host = self.transport.host().clone();
            let is_own = weft_base::task::blocking(move || host.has_address(source));
            Some(Meeting::of(&row, at.ip(), source, is_own.await.ok()?))
        };
        let at = self.transport.locator().direct(manager)?;
        let current = meet(at).await?;
        if current == Meeting::Local || at.ip() == row.data_path_addr {
            return Some(current);
        }
        // The agents may use a public address, while the tunnels have a private network.
        let tunnel = meet(SocketAddr::new(row.data_path_addr, row.addr.port())).await;
        Some(tunnel.map_or(current, |tunnel| tunnel.min(current)))
    }
}

#[cfg(test)]
mod tests {
    use weft_model::samples::node;

    use super::*;

    #[test]
    fn only_untranslated_private_addresses_are_local() {
        let manager = node(1, 1500);
        let vtep = manager.data_path_addr.to_string();
        for (at, source, is_own, expected) in [
            (vtep.as_str(), "10.0.0.2", true, Meeting::Local),
            (&vtep, "10.0.0.254", false, Meeting::Remote),
            (&vtep, "192.0.2.2", true, Meeting::Remote),
            ("192.0.2.1", "10.0.0.2", true, Meeting::Remote),
            ("10.9.9.9", "10.0.0.2", true, Meeting::Unlisted),
        ] {
            let found = Meeting::of(
                &manager,
                at.parse().unwrap(),
                source.parse().unwrap(),
                is_own,
            );
            assert_eq!(found, expected, "{at} {source}");
        }
    }
}
