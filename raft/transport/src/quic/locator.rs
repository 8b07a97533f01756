//! Orders the addresses at which a node may respond.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use weft_base::mutex::lock;
use weft_model::{NodeId, PathEnds, is_public, limits};

use super::is_placeholder;
use crate::HostNetwork;

/// Returns the addresses that a node may have, besides the one that callers name.
type Directory = Arc<dyn Fn(NodeId) -> Vec<SocketAddr> + Send + Sync>;

/// The addresses of other nodes. A certificate verifies each, so a wrong one only costs a dial. None of this is
/// replicated, because paths must heal without a quorum.
pub struct Locator {
    host: Arc<dyn HostNetwork>,
    listen: IpAddr,
    directory: Mutex<Directory>,
    contacts: Mutex<BTreeMap<NodeId, Contact>>,
    dialled: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
struct Contact {
    /// Where the node has answered a dial. It applies while callers name `advertised`.
    found: Option<SocketAddr>,
    advertised: Option<SocketAddr>,
    /// Source of the node's last connection. Those leave from the listening port, so a dial passes its NAT there.
    seen: Option<SocketAddr>,
    /// The more recent of both.
    last: Option<SocketAddr>,
    /// Where another member has met the node.
    suggested: Option<SocketAddr>,
    /// Whether a dial has begun since the last connection.
    is_missing: bool,
    /// Whether the last connection took a detour.
    is_relayed: bool,
    /// See [`Locator::take_dialled`].
    is_dialled: bool,
}

/// The kind of path to an address, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Private,
    Public,
    /// This host has the address itself, or no way there. Providers take packets to private addresses for a scan.
    Unlikely,
}

impl Rank {
    fn of(ends: Option<PathEnds>) -> Self {
        match ends {
            None => Self::Unlikely,
            Some(ends) if ends.local == ends.remote && !ends.local.is_loopback() => Self::Unlikely,
            Some(ends) if is_public(ends.remote) => Self::Public,
            Some(ends) if is_public(ends.local) => Self::Unlikely,
            Some(_) => Self::Private,
        }
    }
}

impl Locator {
    pub(super) fn new(host: Arc<dyn HostNetwork>, listen: IpAddr) -> Self {
        Self {
            host,
            listen,
            directory: Mutex::new(Arc::new(|_| Vec::new())),
            contacts: Mutex::default(),
            dialled: Notify::new(),
        }
    }

    /// Sets the source of further addresses at which a node may answer.
    pub fn set_directory(
        &self,
        directory: impl Fn(NodeId) -> Vec<SocketAddr> + Send + Sync + 'static,
    ) {
        *lock(&self.directory) = Arc::new(directory);
    }

    /// Returns the addresses to dial, in this order. The node counts as missing until it answers.
    pub(super) fn begin_dial(&self, node: NodeId, advertised: SocketAddr) -> Vec<SocketAddr> {
        self.update(node, |contact| contact.is_missing = true);
        self.addresses(node, advertised)
    }

    /// Returns the addresses at which a node may answer, the most likely first.
    pub fn addresses(&self, node: NodeId, advertised: SocketAddr) -> Vec<SocketAddr> {
        let contact = self.update(node, |_| {});
        contact.order(advertised, self.candidates(node), |addr| {
            Rank::of(self.ends(addr))
        })
    }

    /// Returns the addresses at which this host may reach a node through a private network.
    pub fn private_addresses(&self, node: NodeId, advertised: SocketAddr) -> Vec<SocketAddr> {
        let all = [advertised].into_iter().chain(self.candidates(node));
        all.filter(|addr| Rank::of(self.ends(*addr)) == Rank::Private)
            .collect()
    }

    /// Whether a dial to an address can reach another host.
    pub fn is_likely(&self, addr: SocketAddr) -> bool {
        Rank::of(self.ends(addr)) != Rank::Unlikely
    }

    /// Returns the addresses of a dial to `remote`; `None` without a route.
    pub fn ends(&self, remote: SocketAddr) -> Option<PathEnds> {
        let local = if self.listen.is_unspecified() {
            self.host.source_towards(remote)?
        } else {
            self.listen
        };
        Some(PathEnds {
            local,
            remote: remote.ip(),
        })
    }

    /// Returns the address of the last direct connection with a node, in either direction.
    pub fn last(&self, node: NodeId) -> Option<SocketAddr> {
        lock(&self.contacts).get(&node)?.last
    }

    /// Records the source of a node's connection.
    pub(super) fn saw(&self, node: NodeId, from: SocketAddr) {
        if is_placeholder(from) {
            return self.note_detour(node);
        }
        self.update(node, |contact| {
            contact.met(from);
            contact.seen = Some(from);
        });
    }

    pub(super) fn note_detour(&self, node: NodeId) {
        self.update(node, |contact| contact.is_relayed = true);
    }

    /// Whether the last connection with a node took a detour.
    pub fn is_relayed(&self, node: NodeId) -> bool {
        lock(&self.contacts)
            .get(&node)
            .is_some_and(|it| it.is_relayed)
    }

    /// Returns the address of the last connection with a node, unless that took a detour.
    pub fn direct(&self, node: NodeId) -> Option<SocketAddr> {
        let contacts = lock(&self.contacts);
        contacts.get(&node).filter(|it| !it.is_relayed)?.last
    }

    /// Records where a node has answered.
    pub fn note(&self, node: NodeId, advertised: SocketAddr, at: SocketAddr) {
        self.update(node, |contact| {
            contact.met(at);
            contact.found = Some(at);
            contact.advertised = Some(advertised);
            contact.is_dialled = true;
        });
        self.dialled.notify_one();
    }

    /// Waits until any node has answered a dial since the last call. Only one task may call it.
    pub async fn dialled(&self) {
        self.dialled.notified().await;
    }

    /// Returns whether a node has answered a dial since the last call.
    pub fn take_dialled(&self, node: NodeId) -> bool {
        let mut contacts = lock(&self.contacts);
        contacts
            .get_mut(&node)
            .is_some_and(|contact| std::mem::take(&mut contact.is_dialled))
    }

    /// Adds an address to the next dials.
    pub fn suggest(&self, node: NodeId, at: SocketAddr) {
        self.update(node, |contact| contact.suggested = Some(at));
    }

    /// Returns the nodes that were dialled since the last call, and have not answered.
    pub fn take_missing(&self) -> Vec<NodeId> {
        let mut missing = Vec::new();
        for (node, contact) in lock(&self.contacts).iter_mut() {
            if std::mem::take(&mut contact.is_missing) {
                missing.push(*node);
            }
        }
        missing
    }

    fn update(&self, node: NodeId, change: impl FnOnce(&mut Contact)) -> Contact {
        let mut contacts = lock(&self.contacts);
        // Only former nodes can fill the table, and the next connection restores a member's entry.
        if contacts.len() >= 2 * limits::NODES {
            contacts.clear();
        }
        let contact = contacts.entry(node).or_default();
        change(contact);
        *contact
    }

    fn candidates(&self, node: NodeId) -> Vec<SocketAddr> {
        let directory = lock(&self.directory).clone();
        directory(node)
    }
}

impl Contact {
    fn met(&mut self, at: SocketAddr) {
        self.last = Some(at);
        self.is_missing = false;
        self.is_relayed = false;
    }

    fn order(
        self,
        advertised: SocketAddr,
        mut all: Vec<SocketAddr>,
        rank: impl Fn(SocketAddr) -> Rank,
    ) -> Vec<SocketAddr> {
        all.retain(|addr| rank(*addr) != Rank::Unlikely);
        if all.is_empty() || rank(advertised) != Rank::Unlikely {
            all.insert(0, advertised);
        }
        all.sort_by_cached_key(|addr| rank(*addr));
        // The node's own source is likely to work, but must not take a pair off its private network.
        all.splice(1..1, self.seen.into_iter().chain(self.suggested));
        if self.advertised == Some(advertised) {
            all.splice(..0, self.found);
        }
        let mut known = BTreeSet::new();
        all.retain(|addr| known.insert(*addr));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ip: &str) -> SocketAddr {
        SocketAddr::new(ip.parse().unwrap(), 2377)
    }

    fn order(contact: Contact, local: &str, advertised: &str, others: &[&str]) -> String {
        let rank = |addr: SocketAddr| {
            Rank::of(Some(PathEnds {
                local: at(local).ip(),
                remote: addr.ip(),
            }))
        };
        let all = contact.order(
            at(advertised),
            others.iter().map(|ip| at(ip)).collect(),
            rank,
        );
        Vec::from_iter(all.iter().map(|addr| addr.ip().to_string())).join(" ")
    }

    #[test]
    fn private_addresses_come_first_where_they_can_work() {
        let others = ["10.0.0.2", "10.0.0.1"];
        assert_eq!(
            order(Contact::default(), "10.0.0.1", "192.0.2.2", &others),
            "10.0.0.2 192.0.2.2"
        );
        assert_eq!(
            order(Contact::default(), "192.0.2.1", "192.0.2.2", &others),
            "192.0.2.2"
        );
    }

    #[test]
    fn public_host_dials_a_private_address_only_without_another() {
        let dialled = |others| order(Contact::default(), "192.0.2.1", "10.0.0.2", others);
        assert_eq!(dialled(&[]), "10.0.0.2");
        assert_eq!(dialled(&["192.0.2.2"]), "192.0.2.2");
    }

    #[test]
    fn found_address_applies_until_the_advertised_one_changes() {
        let contact = Contact {
            found: Some(at("192.0.2.2")),
            advertised: Some(at("10.0.0.2")),
            seen: Some(at("192.0.2.3")),
            ..Contact::default()
        };
        assert_eq!(
            order(contact, "10.0.0.1", "10.0.0.2", &[]),
            "192.0.2.2 10.0.0.2 192.0.2.3"
        );
        assert_eq!(
            order(contact, "10.0.0.1", "10.0.0.3", &[]),
            "10.0.0.3 192.0.2.3"
        );
    }
}
