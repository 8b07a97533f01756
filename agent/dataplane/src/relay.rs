//! TCP relay: listening sockets and the connection counters of every backend.

mod connection;

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use weft_base::mutex;
use weft_lb::relay::{
    self, BackendSelector, ListenerBackend, PortQuotas, RelayBackend, RelaySpec, RelaySpecError,
};

use self::connection::IdleLimits;
use crate::listening::{listen, set_mss};
use crate::wire::{RelaySnapshot, RelayedBackend};

/// Descriptors reserved for other purposes. Each connection takes two.
const DESCRIPTORS_KEPT: u64 = 1024;
/// Maximum number of connections if the descriptor limit allows it.
const CONNECTIONS_MAX: u64 = 32_768;
/// Pause after a connection could not be accepted for lack of descriptors or memory.
const SHORTAGE: Duration = Duration::from_millis(50);

/// The relay of this process.
#[derive(Debug)]
pub(super) struct Relay {
    inner: Mutex<RelayState>,
    places: Mutex<PortQuotas>,
    patience: IdleLimits,
    refused: AtomicU64,
    unreachable: AtomicU64,
    started: Instant,
    random: RandomState,
    drawn: AtomicU64,
    /// Notified when the relay may have become idle.
    pub(super) changed: Notify,
}

#[derive(Debug, Default)]
struct RelayState {
    /// Last specification received, if any.
    wanted: Option<RelaySpec>,
    open: BTreeMap<SocketAddr, OpenListener>,
    failed: BTreeMap<SocketAddr, String>,
    choosers: BTreeMap<SocketAddr, BackendSelector>,
    accounts: BTreeMap<ListenerBackend, Arc<BackendCounters>>,
    succeeded: bool,
}

/// A listening socket and its accept task.
#[derive(Debug)]
struct OpenListener {
    socket: Arc<TcpListener>,
    task: AbortHandle,
}

/// Connection counters of a backend.
#[derive(Debug, Default)]
pub(super) struct BackendCounters {
    active: AtomicU64,
    total: AtomicU64,
    pub(super) bytes_in: AtomicU64,
    pub(super) bytes_out: AtomicU64,
    over: CancellationToken,
}

/// A backend chosen for a connection. The connection counts as active until this is dropped.
#[derive(Debug)]
pub(super) struct SelectedBackend {
    pub(super) backend: SocketAddr,
    pub(super) account: Arc<BackendCounters>,
}

impl BackendCounters {
    /// Waits until the backend is removed.
    pub(super) async fn is_over(&self) {
        self.over.cancelled().await;
    }
}

/// A connection's slot in the relay.
struct ConnectionSlot {
    relay: Arc<Relay>,
    port: u16,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.relay.places().give_back(self.port);
        self.relay.changed.notify_one();
    }
}

impl Drop for SelectedBackend {
    fn drop(&mut self) {
        self.account.active.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for OpenListener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Relay {
    /// Creates an idle relay. `descriptors` is the process's descriptor limit.
    pub(super) fn new(descriptors: u64) -> Self {
        let most = (descriptors.saturating_sub(DESCRIPTORS_KEPT) / 2).clamp(1, CONNECTIONS_MAX);
        Self {
            inner: Mutex::default(),
            places: Mutex::new(PortQuotas::new(usize::try_from(most).unwrap_or(1))),
            patience: IdleLimits::default(),
            refused: AtomicU64::new(0),
            unreachable: AtomicU64::new(0),
            started: Instant::now(),
            random: RandomState::new(),
            drawn: AtomicU64::new(0),
            changed: Notify::new(),
        }
    }

    /// Adopts the sockets and the specification of a predecessor. Must be called inside a tokio runtime, like
    /// [`want`](Self::want).
    pub(super) fn adopt(
        self: &Arc<Self>,
        wanted: Option<RelaySpec>,
        sockets: Vec<(SocketAddr, OwnedFd)>,
    ) -> io::Result<()> {
        let mut inner = self.inner();
        for (at, listener) in wanted.iter().flatten() {
            inner
                .choosers
                .insert(*at, BackendSelector::new(listener.clone()));
        }
        for (at, socket) in sockets {
            let socket = std::net::TcpListener::from(socket);
            // The predecessor has set this already: the flag belongs to the shared open file description.
            socket.set_nonblocking(true)?;
            let open = self.open(at, TcpListener::from_std(socket)?);
            inner.open.insert(at, open);
        }
        if wanted.is_some() {
            inner.wanted = wanted;
        }
        Ok(())
    }

    /// Applies a specification.
    pub(super) fn want(self: &Arc<Self>, wanted: RelaySpec) -> Result<(), RelaySpecError> {
        relay::check(&wanted)?;
        let mut inner = self.inner();
        let listening: BTreeSet<SocketAddr> = inner.open.keys().copied().collect();
        let used: BTreeSet<ListenerBackend> = inner.accounts.keys().copied().collect();
        let plan = relay::plan(&wanted, &listening, &used);
        for at in &plan.close {
            inner.open.remove(at);
            info!(%at, "listener closed");
        }
        for used in &plan.reset {
            if let Some(account) = inner.accounts.remove(used) {
                account.over.cancel();
            }
        }
        inner.choosers.retain(|at, _| wanted.contains_key(at));
        for (at, listener) in &wanted {
            match inner.choosers.get_mut(at) {
                Some(chooser) => chooser.update(listener.clone()),
                None => {
                    inner
                        .choosers
                        .insert(*at, BackendSelector::new(listener.clone()));
                }
            }
            if let Some(open) = inner.open.get(at)
                && let Err(error) = set_mss(&open.socket, listener.mss)
            {
                debug!(%at, %error, "cannot change the maximum segment size");
            }
        }
        inner.failed.clear();
        let missing = plan.open.into_iter().filter(|_| !inner.succeeded);
        for at in missing.collect::<Vec<_>>() {
            match listen(at, wanted.get(&at).and_then(|listener| listener.mss)) {
                Ok(socket) => {
                    let open = self.open(at, socket);
                    inner.open.insert(at, open);
                    info!(%at, "listening");
                }
                Err(error) => {
                    warn!(%at, %error, "cannot listen");
                    inner.failed.insert(at, error.to_string());
                }
            }
        }
        inner.wanted = Some(wanted);
        drop(inner);
        self.changed.notify_one();
        Ok(())
    }

    /// Returns the specification and the sockets for a successor.
    pub(super) fn to_hand_over(&self) -> (Option<RelaySpec>, Vec<(SocketAddr, Arc<TcpListener>)>) {
        let inner = self.inner();
        let sockets = inner.open.iter();
        let sockets = sockets.map(|(at, open)| (*at, open.socket.clone()));
        (inner.wanted.clone(), sockets.collect())
    }

    /// Stops listening after a successor has taken over the sockets. Open connections continue.
    pub(super) fn succeeded(&self) {
        let mut inner = self.inner();
        inner.succeeded = true;
        inner.open.clear();
        drop(inner);
        self.changed.notify_one();
    }

    /// Returns a snapshot of the relay.
    pub(super) fn state(&self) -> RelaySnapshot {
        let inner = self.inner();
        let backends = inner.accounts.iter().map(|(used, account)| RelayedBackend {
            listener: used.listener,
            backend: used.backend,
            tag: used.tag,
            active: account.active.load(Ordering::Relaxed),
            total: account.total.load(Ordering::Relaxed),
            bytes_in: account.bytes_in.load(Ordering::Relaxed),
            bytes_out: account.bytes_out.load(Ordering::Relaxed),
        });
        RelaySnapshot {
            succeeded: inner.succeeded,
            failed: inner.failed.clone(),
            backends: backends.collect(),
            connections: self.connections(),
            refused: self.refused.load(Ordering::Relaxed),
            unreachable: self.unreachable.load(Ordering::Relaxed),
        }
    }

    /// Whether the relay has received a specification.
    pub(super) fn is_told(&self) -> bool {
        self.inner().wanted.is_some()
    }

    /// Whether the relay has neither listeners to serve nor connections.
    pub(super) fn is_done(&self) -> bool {
        let inner = self.inner();
        let idle = inner.wanted.as_ref().is_some_and(RelaySpec::is_empty);
        (idle || inner.succeeded) && self.connections() == 0
    }

    /// Chooses a backend for a connection; `None` if all have refused it.
    pub(super) fn choose(
        &self,
        listener: SocketAddr,
        client: SocketAddr,
        refused: &BTreeSet<SocketAddr>,
    ) -> Option<SelectedBackend> {
        let mut inner = self.inner();
        let RelayState {
            choosers, accounts, ..
        } = &mut *inner;
        let chooser = choosers.get_mut(&listener)?;
        let of = |backend: SocketAddr, tag| ListenerBackend {
            listener,
            backend,
            tag,
        };
        let active = |backend: &SocketAddr, member: &RelayBackend| {
            let account = accounts.get(&of(*backend, member.tag));
            account.map_or(0, |account| account.active.load(Ordering::Relaxed))
        };
        let random = self
            .random
            .hash_one(self.drawn.fetch_add(1, Ordering::Relaxed));
        let now = self.started.elapsed();
        let backend = chooser.choose(client, now, random, active, refused)?;
        let tag = chooser.listener().backends.get(&backend)?.tag;
        let account = accounts.entry(of(backend, tag)).or_default().clone();
        account.active.fetch_add(1, Ordering::Relaxed);
        account.total.fetch_add(1, Ordering::Relaxed);
        Some(SelectedBackend { backend, account })
    }

    pub(super) fn count_unreachable(&self) {
        self.unreachable.fetch_add(1, Ordering::Relaxed);
    }

    fn open(self: &Arc<Self>, at: SocketAddr, socket: TcpListener) -> OpenListener {
        let socket = Arc::new(socket);
        let accepting = weft_base::task::spawn(accept(self.clone(), at, socket.clone()));
        let task = accepting.abort_handle();
        OpenListener { socket, task }
    }

    fn take(self: &Arc<Self>, listener: SocketAddr, client: TcpStream, from: SocketAddr) {
        let Some(place) = self.place(listener.port()) else {
            self.refused.fetch_add(1, Ordering::Relaxed);
            connection::reset(&client);
            return;
        };
        weft_base::task::spawn(async move {
            connection::serve(&place.relay, listener, client, from).await;
        });
    }

    fn place(self: &Arc<Self>, port: u16) -> Option<ConnectionSlot> {
        let alone = self.inner().open.keys().all(|at| at.port() == port);
        let relay = self.clone();
        self.places()
            .take(port, alone)
            .then(|| ConnectionSlot { relay, port })
    }

    fn connections(&self) -> u64 {
        self.places().taken() as u64
    }

    fn places(&self) -> MutexGuard<'_, PortQuotas> {
        // Every change leaves the state consistent, so a poisoned lock is usable.
        mutex::lock(&self.places)
    }

    fn inner(&self) -> MutexGuard<'_, RelayState> {
        // Every change leaves the state consistent, so a poisoned lock is usable.
        mutex::lock(&self.inner)
    }
}

async fn accept(relay: Arc<Relay>, at: SocketAddr, socket: Arc<TcpListener>) {
    loop {
        match socket.accept().await {
            Ok((client, from)) => relay.take(at, client, from),
            // accept(2): a connection that was aborted before it was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                debug!(%at, %error, "cannot accept a connection");
                tokio::time::sleep(SHORTAGE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests;
