//! Detects external changes to weft's kernel objects and triggers a repair.
//!
//! The kernel reports changes of links, forwarding entries, addresses, routes and rules, but not their
//! author. [`DriftMonitor::next`] therefore returns the places to compare. Changes reported while the
//! caller itself makes changes may be its own or external: [`DriftMonitor::defer`] postpones these
//! places until the caller has been idle for a while. The kernel does not report sysctl changes; a
//! regular comparison finds them. In the host's namespace, only reports about weft's own objects count.
//!
//! A changed endpoint must not cause a comparison of all others. So reports about its port, and about its entries
//! while the caller changes it, concern only that endpoint. nftables names the author of a change.

mod findings;
mod listeners;
mod relevance;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use self::findings::Finding;
use self::listeners::Listeners;
use crate::names::{self, PROTOCOL};
use crate::{Mac, NetnsRef};

/// `rtm_protocol` and `FRA_PROTOCOL` of weft's routes and rules in the host's namespace: the gateway's,
/// then those for encrypted networks.
pub const HOST_PROTOCOLS: [u8; 2] = [PROTOCOL, 121];
/// Delay before a change is returned, because changes come in bursts.
const DELAY: Duration = Duration::from_millis(100);
/// Idle time of the caller after which deferred places are returned, and the maximum delay while it
/// stays busy.
const RECHECK: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(10));

/// Location of weft's kernel objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DriftLocation {
    /// This process's network namespace, shared with other software: links, addresses, routes and
    /// rules.
    Host,
    /// The packet filter of the host's namespace.
    HostFilter,
    /// The namespace that connects the gateway interfaces.
    Hub,
    /// The sandbox of a network, by network ID.
    Sandbox(String),
    /// The namespace of an endpoint's container, by endpoint ID.
    Container(String),
    /// The port and the entries of an endpoint in its sandbox, by endpoint ID. It may run on another host.
    Endpoint(String),
}

/// Monitors changes in the namespaces that contain weft's objects.
#[derive(Debug, Default)]
pub struct DriftMonitor {
    listeners: Listeners,
    found: BTreeSet<Finding>,
    since: Option<Instant>,
    deferred: Deferred,
}

/// Places where external changes may have coincided with the caller's own changes.
#[derive(Debug, Default)]
struct Deferred {
    places: BTreeSet<Finding>,
    /// Time at which the first place was added.
    first: Option<Instant>,
    /// Time at which the places are returned.
    due: Option<Instant>,
    /// Earliest time for any of them.
    not_before: Option<Instant>,
}

impl Deferred {
    fn add(&mut self, places: BTreeSet<Finding>, now: Instant) {
        if places.is_empty() {
            return;
        }
        self.places.extend(places);
        let (pause, longest) = RECHECK;
        let first = *self.first.get_or_insert(now);
        self.due = Some((now + pause).min(first + longest)).max(self.not_before);
    }

    fn take(&mut self) -> BTreeSet<Finding> {
        std::mem::take(self).places
    }
}

impl DriftMonitor {
    /// Monitors exactly these namespaces from now on. Skips any that cannot be opened; reconciliation
    /// reports the reason. Call it inside a tokio runtime.
    ///
    /// The monitor's socket keeps a namespace alive, even if nothing else uses it.
    pub fn watch(&mut self, wanted: &BTreeMap<DriftLocation, NetnsRef>) {
        let unwanted = self
            .listeners
            .places()
            .filter(|place| !wanted.contains_key(place));
        for place in unwanted.cloned().collect::<Vec<_>>() {
            self.set(&place, None);
        }
        for (place, netns) in wanted {
            self.set(place, Some(netns));
        }
    }

    /// Like [`DriftMonitor::watch`], for one place. `None` ends its monitoring.
    pub fn set(&mut self, place: &DriftLocation, netns: Option<&NetnsRef>) {
        let Some(netns) = netns else {
            self.listeners.remove(place);
            let finding = Finding::Place(place.clone());
            self.found.remove(&finding);
            self.deferred.places.remove(&finding);
            return;
        };
        if let Err(error) = self.listeners.insert(place, netns) {
            tracing::debug!(?place, %error, "cannot watch this namespace for changes");
        }
    }

    /// Waits for a change and for the end of its burst; returns the changed places. Cancel-safe: the
    /// next call returns the places found so far.
    pub async fn next(&mut self) -> BTreeSet<DriftLocation> {
        if self.found.is_empty() {
            let due = self.deferred.due;
            tokio::select! {
                places = self.listeners.next() => {
                    self.found = places;
                    self.since = Some(Instant::now());
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    self.found = self.deferred.take();
                }
            }
        }
        if let Some(since) = self.since {
            sleep_until(since + DELAY).await;
        }
        let news = self.listeners.drain();
        self.found.extend(news);
        self.since = None;
        let found = std::mem::take(&mut self.found).into_iter();
        let places = found.filter_map(|finding| self.locate(finding)).collect();
        tracing::debug!(?places, "the kernel has reported changes");
        places
    }

    /// Returns the place to compare; `None` for the former port of a former endpoint.
    fn locate(&self, finding: Finding) -> Option<DriftLocation> {
        match finding {
            Finding::Place(place) | Finding::Entry { sandbox: place, .. } => Some(place),
            Finding::Port {
                sandbox,
                name,
                is_gone,
            } => {
                let endpoint = self.listeners.places().find_map(|place| match place {
                    DriftLocation::Container(id) if names::port(id) == name => Some(id),
                    _ => None,
                });
                // A deleted port without a container takes its entries along, whose reports lead to the sandbox.
                let endpoint = endpoint.cloned().map(DriftLocation::Endpoint);
                endpoint.or((!is_gone).then_some(sandbox))
            }
        }
    }

    /// Discards deferred places: the caller has compared everything since.
    pub fn compared_all(&mut self) {
        self.deferred = Deferred::default();
    }

    /// Keeps the places that are deferred from now on until at least `until`, because comparing them is costly.
    pub fn pace(&mut self, until: Instant) {
        self.deferred.not_before = Some(until);
    }

    /// Defers all changes reported so far, and `also`. Call it after making changes: an external change
    /// may have followed the caller's last read. `changed` has the endpoints that it has changed.
    pub fn defer(&mut self, changed: &BTreeMap<Mac, String>, also: Option<DriftLocation>) {
        let narrow = |finding| match &finding {
            Finding::Entry { mac, .. } if changed.contains_key(mac) => {
                Finding::Place(DriftLocation::Endpoint(changed[mac].clone()))
            }
            _ => finding,
        };
        let mut places: BTreeSet<_> = self.listeners.drain().into_iter().map(narrow).collect();
        places.append(&mut self.found);
        places.extend(also.map(Finding::Place));
        self.since = None;
        self.deferred.add(places, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: Finding = Finding::Place(DriftLocation::Host);
    const HUB: Finding = Finding::Place(DriftLocation::Hub);

    #[test]
    fn deferred_checks_return_in_time() {
        let (pause, longest) = RECHECK;
        let start = Instant::now();
        let mut deferred = Deferred::default();
        deferred.add(BTreeSet::new(), start);
        assert_eq!(deferred.due, None);
        deferred.add([HOST].into(), start);
        assert_eq!(deferred.due, Some(start + pause));
        let later = start + pause / 2;
        deferred.add([HUB].into(), later);
        assert_eq!(deferred.due, Some(later + pause));
        deferred.add([HUB].into(), start + longest);
        assert_eq!(deferred.due, Some(start + longest));
        assert_eq!(deferred.take(), [HOST, HUB].into());
        assert_eq!(deferred.due, None);
    }

    #[test]
    fn costly_comparison_delays_the_next_one() {
        let start = Instant::now();
        let due = |pause| {
            let mut monitor = DriftMonitor::default();
            monitor.pace(start + pause);
            monitor.deferred.add([HUB].into(), start);
            monitor.deferred.due.unwrap() - start
        };
        assert_eq!(due(RECHECK.0 / 2), RECHECK.0);
        assert_eq!(due(RECHECK.1 * 3), RECHECK.1 * 3);
    }
}
