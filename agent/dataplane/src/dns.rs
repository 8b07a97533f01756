//! DNS inside containers. Each container has a server on 127.0.0.11, port 53, over UDP and TCP. Its sockets
//! are opened in the container's namespace and served by this process. They are bound to another port (`steering`).
//! On a Docker network, the server also needs `precedence`.
//!
//! An open socket keeps its namespace alive. The process therefore checks by itself whether containers still
//! exist, instead of relying on the agent to report it.

mod counts;
mod other_server;
mod precedence;
mod private_links;
mod private_names;
mod recent;
mod server;
mod serving;
mod sites;
mod sockets;
mod spec;
mod steering;
mod upstream;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, UdpSocket};
use tracing::{debug, info, warn};
use weft_base::mutex;
use weft_lb::dns::{OWN_ADDRESS, Zone, has_legacy_nat, remove_leftovers};
use weft_netns::{NamespaceIdentity, Netns};

use recent::RecentNames;
use server::DnsContext;
use serving::Serving;
use sites::{Site, Sites};
use sockets::Sockets;

pub use counts::DnsCounts;
pub use spec::{DnsSpec, DnsUpdate, PlaceSpec};

/// Interval between checks for ended containers.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// State of the DNS servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsState {
    /// Number of containers with working DNS.
    pub serving: usize,
    /// Containers without working DNS, with the reason.
    pub failed: BTreeMap<String, String>,
    /// Containers whose own DNS servers answer after the end of this process only if the agent calls
    /// [`release`]: the kernel does not (before Linux 5.12).
    #[serde(default)]
    pub to_release: BTreeSet<String>,
    /// DNS servers to which external names are forwarded.
    pub upstreams: Vec<String>,
    /// Why there are no such servers, if so.
    pub upstream_error: Option<String>,
    /// Query counters.
    pub counts: DnsCounts,
}

/// State for a successor process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsHandedOver {
    number: u64,
    spec: DnsSpec,
    /// Containers of the sockets that follow: for each one UDP, then TCP. Each is `KEY@ADDRESS`.
    sockets: Vec<String>,
}

impl DnsHandedOver {
    /// Number of descriptors that follow.
    pub(super) fn descriptors(&self) -> usize {
        self.sockets.len().saturating_mul(2)
    }
}

/// A socket to hand over.
#[derive(Debug)]
pub(super) enum DnsSocket {
    Udp(Arc<UdpSocket>),
    Tcp(Arc<TcpListener>),
}

impl AsFd for DnsSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Udp(socket) => socket.as_fd(),
            Self::Tcp(socket) => socket.as_fd(),
        }
    }
}

/// All DNS servers of this process.
#[derive(Debug)]
pub(super) struct Dns {
    inner: Mutex<DnsServerState>,
    shared: Arc<DnsContext>,
}

#[derive(Debug, Default)]
struct DnsServerState {
    needed: bool,
    /// Whether a successor answers queries.
    succeeded: bool,
    /// Number of the last update.
    number: Option<u64>,
    spec: DnsSpec,
    recent: RecentNames,
    sites: Sites,
    serving: BTreeMap<String, Serving>,
    /// Containers of the spec without a server, with the reason.
    failed: BTreeMap<String, String>,
    /// Containers to serve with the next update, although they have not changed.
    unsettled: BTreeSet<String>,
}

impl Dns {
    /// Creates an instance without servers.
    pub(super) fn new() -> Self {
        Self {
            inner: Mutex::default(),
            shared: Arc::new(DnsContext::new()),
        }
    }

    /// Whether container DNS is needed.
    pub(super) fn is_needed(&self) -> bool {
        self.inner().needed
    }

    /// Whether forwarded queries are in progress.
    pub(super) fn is_busy(&self) -> bool {
        self.shared.is_busy()
    }

    /// Sets whether container DNS is needed. If not, stops all servers.
    pub(super) fn need(&self, needed: bool) {
        let mut inner = self.inner();
        if inner.succeeded {
            return;
        }
        match needed {
            true => inner.needed = true,
            false => *inner = DnsServerState::default(),
        }
    }

    /// Stops for good because a successor answers queries.
    pub(super) fn succeeded(&self) {
        let mut inner = self.inner();
        inner.serving.values_mut().for_each(Serving::hand_over);
        *inner = DnsServerState {
            succeeded: true,
            ..DnsServerState::default()
        };
    }

    /// Applies an update and returns the resulting state. Retries servers that failed to start. Must be
    /// called inside a tokio runtime. Blocks for some milliseconds per new container.
    ///
    /// # Errors
    /// With a one-line reason, if the update cannot be applied.
    pub(super) fn want(&self, update: DnsUpdate) -> Result<DnsState, String> {
        let mut inner = self.inner();
        if inner.succeeded {
            return Err("another process serves DNS".to_owned());
        }
        if update.after.is_some() && update.after != inner.number {
            return Err("the preceding DNS update is missing".to_owned());
        }
        inner.needed = true;
        inner.number = Some(update.number);
        let before = inner.spec.zones.clone();
        let touched = inner.spec.apply(update);
        inner.note_removed(&before);
        self.shared.upstreams.read_from(&inner.spec.resolv_conf);
        inner.refresh();
        inner.serve(&self.shared, touched);
        Ok(self.state(&inner))
    }

    /// Closes the sockets of ended containers, which would keep their namespaces alive, and drops removed
    /// names after their retention time. Notices redirections that cause no notification.
    pub(super) fn look(&self) {
        let mut inner = self.inner();
        let current = inner.spec.zones.clone();
        if inner.note_removed(&current) {
            inner.refresh();
        }
        let inner = &mut *inner;
        let ended = inner.serving.extract_if(.., |key, _| {
            let place = inner.spec.places.get(key);
            place.is_none_or(|place| place.netns.iter().all(|netns| netns.is_gone()))
        });
        inner.unsettled.extend(ended.map(|(key, _)| key));
        let is_legacy = has_legacy_nat();
        for serving in inner.serving.values() {
            serving.precedence.poll(is_legacy);
        }
    }

    /// Returns the state for a successor. This process keeps answering queries for now.
    pub(super) fn to_hand_over(&self) -> Option<(DnsHandedOver, Vec<DnsSocket>)> {
        let inner = self.inner();
        let number = inner.number?;
        let (mut keys, mut sockets) = (Vec::new(), Vec::new());
        for (key, serving) in &inner.serving {
            for Sockets { bound, udp, tcp } in serving.sockets() {
                keys.push(format!("{key}@{}", bound.ip()));
                sockets.extend([DnsSocket::Udp(udp.clone()), DnsSocket::Tcp(tcp.clone())]);
            }
        }
        let handed = DnsHandedOver {
            number,
            spec: inner.spec.clone(),
            sockets: keys,
        };
        Some((handed, sockets))
    }

    /// Continues with the state of a predecessor. Must be called inside a tokio runtime.
    pub(super) fn adopt(&self, handed: DnsHandedOver, sockets: Vec<OwnedFd>) -> io::Result<()> {
        let mut inner = self.inner();
        inner.needed = true;
        inner.number = Some(handed.number);
        inner.unsettled = { handed.spec.places.iter() }
            .map(|(key, _)| key.clone())
            .collect();
        inner.spec = handed.spec;
        self.shared.upstreams.read_from(&inner.spec.resolv_conf);
        let mut sockets = sockets.into_iter();
        for key in handed.sockets {
            let (Some(udp), Some(tcp)) = (sockets.next(), sockets.next()) else {
                break;
            };
            let key = key.split_once('@').map_or(key.as_str(), |(key, _)| key);
            // The next update tries again, and reports the error.
            if let Err(why) = inner.adopt(&self.shared, key, Sockets::adopt(udp, tcp)?) {
                debug!(container = key, why, "cannot take over DNS");
            }
        }
        Ok(())
    }

    fn state(&self, inner: &DnsServerState) -> DnsState {
        let (upstreams, upstream_error) = self.shared.upstreams.known();
        let exceptions = self.shared.precedence.exceptions();
        DnsState {
            serving: inner.serving.len(),
            failed: { inner.failed.clone().into_iter() }
                .chain(exceptions.errors)
                .collect(),
            to_release: exceptions.permanent,
            upstreams: upstreams.iter().map(|at| at.ip().to_string()).collect(),
            upstream_error,
            counts: self.shared.counter.read(),
        }
    }

    fn inner(&self) -> MutexGuard<'_, DnsServerState> {
        // Every change leaves the state consistent, so a poisoned lock is usable.
        mutex::lock(&self.inner)
    }
}

impl DnsServerState {
    /// Records names that were removed since `before`. Returns whether responses change.
    fn note_removed(&mut self, before: &BTreeMap<String, Arc<Zone>>) -> bool {
        self.recent.update(before, &self.spec.zones, Instant::now())
    }

    /// Gives the current zones to all servers.
    fn refresh(&mut self) {
        self.sites.refresh(|key| self.spec.site(key, &self.recent));
    }

    fn site(&mut self, place: &PlaceSpec) -> Arc<Site> {
        self.sites
            .of(place, |key| self.spec.site(key, &self.recent))
    }

    /// Starts, changes or stops the servers of these containers, and retries what has failed.
    fn serve(&mut self, shared: &Arc<DnsContext>, mut keys: BTreeSet<String>) {
        keys.append(&mut self.unsettled);
        keys.extend(self.failed.keys().cloned());
        keys.extend(shared.precedence.exceptions().errors.into_keys());
        for key in keys {
            let known = self.failed.remove(&key);
            let Err(why) = self.serve_one(shared, &key) else {
                continue;
            };
            match why.as_str() {
                _ if known.as_ref() == Some(&why) => {}
                ENDED => info!(container = key, "not starting DNS: the container has ended"),
                _ => warn!(container = key, why, "cannot start DNS"),
            }
            self.failed.insert(key, why);
        }
    }

    fn serve_one(&mut self, shared: &Arc<DnsContext>, key: &str) -> Result<(), String> {
        let Some(place) = self.spec.places.get(key).cloned() else {
            self.serving.remove(key);
            return Ok(());
        };
        let site = self.site(&place);
        let serving = match self.serving.entry(key.to_owned()) {
            Entry::Occupied(known) => {
                known.get().server.set(site);
                known.get().precedence.retry(place.of_docker);
                known.into_mut()
            }
            Entry::Vacant(free) => {
                let serving = Serving::start(shared, key, &place, site, None)?;
                info!(container = key, "DNS started");
                free.insert(serving)
            }
        };
        // Addresses of former interfaces stay: many programs read resolv.conf only once.
        for address in &place.further {
            serving.listen(*address, None)?;
        }
        Ok(())
    }

    fn adopt(
        &mut self,
        shared: &Arc<DnsContext>,
        key: &str,
        sockets: Sockets,
    ) -> Result<(), String> {
        let address = *sockets.bound.ip();
        if let Some(serving) = self.serving.get_mut(key) {
            return serving.listen(address, Some(sockets));
        }
        if let Some(place) = self.spec.places.get(key).cloned()
            && address == OWN_ADDRESS
        {
            let serving = Serving::start(shared, key, &place, self.site(&place), Some(sockets))?;
            self.serving.insert(key.to_owned(), serving);
        }
        Ok(())
    }
}

/// Lets the own DNS server of a container answer after the end of a data-plane process. Blocks for some
/// milliseconds.
pub fn release(place: &PlaceSpec) {
    let released =
        find(place).and_then(|netns| remove_leftovers(&netns).map_err(|error| error.to_string()));
    if let Err(why) = released {
        debug!(why, "a container's own DNS server does not answer");
    }
}

/// Why no reference leads to a container's namespace.
const ENDED: &str = "the container has ended";

/// Opens the container's namespace through the first reference that still leads to it.
fn find(place: &PlaceSpec) -> Result<Netns, String> {
    let mut why = ENDED.to_owned();
    for reference in &place.netns {
        let meant = NamespaceIdentity {
            device: reference.device,
            inode: reference.inode,
        };
        match Netns::open(&reference.path) {
            Ok(found) if found.identity() == meant => return Ok(found),
            Ok(_) => {}
            Err(_) if reference.is_gone() => {}
            Err(error) => why = error.to_string(),
        }
    }
    Err(why)
}
