//! User-space data path: threads of this process perform ESP in UDP, for kernels without ESP or by
//! configuration.
//!
//! ```text
//!  VXLAN device of the kernel            VXLAN socket of the kernel
//!        |  rule and route to                  ^
//!        v  wf-esp                             |  as if the peer had sent it unencrypted
//!  TAP wf-esp  ---- GSO packets of 64 KiB ---- TAP wf-esp
//!        |  segmented, sealed                  ^  opened, coalesced
//!        v                                     |
//!  UDP socket, port 4500  --- ESP in UDP --- UDP socket, port 4500
//! ```
//!
//! Before Linux 6.17, a TAP cannot carry these GSO packets. Each network's bridge then has a TAP `esp0` as a
//! port instead, and this module adds VXLAN to its frames ([`DeviceForm::Port`]):
//!
//! ```text
//!  bridge of the network  ---- GSO packets of 64 KiB ---- bridge of the network
//!        v  esp0, in the sandbox                               ^  esp0, in the sandbox
//!  looked up, wrapped in VXLAN, sealed                   opened, coalesced
//!        v                                                     |
//!  UDP socket, port 4500  ---------- ESP in UDP ---------- UDP socket, port 4500
//! ```
//!
//! A device exists while a process holds it open. The [`host`](crate::host) module configures the device, its
//! rule and its routes. Nothing leaves unencrypted: packets that cannot be sealed are dropped and counted.
#![expect(clippy::disallowed_methods, reason = "a data path does I/O")]

mod backlog;
mod device_drops;
mod engine;
mod error;
mod hand_over;
pub(crate) mod keepalive;
mod open;
mod port;
mod ports;
mod probe;
mod receive;
mod tables;
mod tap;
mod throttle;
mod transmit;

pub use error::{PathError, StartError};
pub use hand_over::{HandedOver, HandedOverState};
pub use probe::probe_form;
pub use tap::{IFNAME, PORT_IFNAME};

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, PipeWriter};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZero;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use weft_netns::Netns;

use crate::datapath::{DeviceForm, PathSpec, PathState, SaName};
use crate::esp::Spi;
use crate::keys::SaKey;
use crate::sa::{InboundSa, KeyLimits, OutboundSa};
use crate::socket::EspSocket;
use crate::steering::probe::ProbeKey;

use engine::{DeviceQueues, Engine, EngineState};
use open::EngineResources;
use ports::PortSet;

/// Minimum number of cores for one thread per core. With fewer, a single thread is the fastest, since the
/// workloads need cores, too.
const MANY_CORES: usize = 4;
/// Limit for threads.
const MOST_THREADS: usize = 16;
/// Running user-space data path; ends when it is dropped or [handed over](Userspace::hand_over).
///
/// Changes take effect before the call returns, and wait for one batch of packets at most.
pub struct Userspace {
    shared: Arc<EngineState>,
    threads: Vec<JoinHandle<DeviceQueues>>,
    /// One socket per thread.
    sockets: Vec<Arc<EspSocket>>,
    /// Namespace of the sockets and the tunnel device.
    netns: Netns,
    /// Serialises changes of the specification. It has the second address for which a failure was logged.
    changing: Mutex<Option<SocketAddr>>,
    /// Closed to end the threads.
    end: Option<PipeWriter>,
}

impl Userspace {
    /// Starts the path in this thread's network namespace, or continues the path of another process.
    ///
    /// # Errors
    /// See [`StartError`]. The descriptors in `from` are then closed, which removes the device.
    pub fn start(spec: PathSpec, from: Option<HandedOver>) -> Result<Self, StartError> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let threads = if cores < MANY_CORES { 1 } else { cores };
        Self::start_with(spec, from, threads)
    }

    /// Like `start`, with `threads` threads, from 1 to 16. A continued path keeps its number of threads.
    ///
    /// # Errors
    /// As [`Userspace::start`].
    pub fn start_with(
        spec: PathSpec,
        from: Option<HandedOver>,
        threads: usize,
    ) -> Result<Self, StartError> {
        let EngineResources {
            tables,
            pairs,
            config,
        } = match from {
            None => EngineResources::open(&spec, threads.clamp(1, MOST_THREADS))?,
            Some(from) => EngineResources::adopt(&spec, from)?,
        };
        let netns =
            Netns::current().map_err(|error| StartError::Thread(io::Error::other(error)))?;
        let (reader, writer) = io::pipe().map_err(StartError::Thread)?;
        let mut path = Self {
            shared: Arc::new(EngineState::new(tables)),
            threads: Vec::new(),
            sockets: pairs.iter().map(|(_, socket)| Arc::clone(socket)).collect(),
            netns,
            changing: Mutex::new(None),
            end: Some(writer),
        };
        path.want(&spec).map_err(StartError::HandOver)?;
        for (index, pair) in pairs.into_iter().enumerate() {
            let end = reader.try_clone().map_err(StartError::Thread)?;
            let engine = Engine::new(pair, end, index == 0, config);
            let shared = Arc::clone(&path.shared);
            let thread = thread::Builder::new()
                .name(format!("esp-{index}"))
                .spawn(move || engine.run(&shared))
                .map_err(StartError::Thread)?;
            path.threads.push(thread);
        }
        Ok(path)
    }

    /// Applies a specification: opens missing ports and erases the keys of removed peers. Traffic continues.
    ///
    /// # Errors
    /// [`PathError::Moved`], [`PathError::OtherForm`].
    pub fn want(&self, spec: &PathSpec) -> Result<(), PathError> {
        let mut failed = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let none = BTreeMap::new();
        let wanted = match spec.form {
            DeviceForm::Vxlan => &none,
            DeviceForm::Port => &spec.ports,
        };
        let needed = {
            let tables = self.shared.read();
            tables.check(spec)?;
            tables.ports.needed(wanted)
        };
        let made = PortSet::make(wanted, &needed, self.sockets.len());
        let second = self.second_socket(spec, &mut failed);
        for socket in &self.sockets {
            socket.set_sources(spec.sources());
        }
        let gone = {
            let mut tables = self.shared.write();
            tables.want(spec, self.shared.now_ms())?;
            tables.second = second;
            tables.ports.want(wanted, made)
        };
        // Closing a device takes some milliseconds, so it happens without the lock.
        drop(gone);
        Ok(())
    }

    /// Returns the socket of the other IP version. A failure leaves the other peers alone, and the next call tries again.
    fn second_socket(
        &self,
        spec: &PathSpec,
        failed: &mut Option<SocketAddr>,
    ) -> Option<Arc<EspSocket>> {
        let local = SocketAddr::new(spec.steering.as_ref()?.second?, spec.esp_port);
        let open = self.shared.read().second.clone();
        if let Some(open) = open.filter(|socket| socket.local() == local) {
            return Some(open);
        }
        match EspSocket::open(local, 1, receive::RECEIVE_BUFFER) {
            Ok(mut sockets) => sockets.pop().map(Arc::new),
            Err(error) => {
                if failed.replace(local) != Some(local) {
                    tracing::warn!(%local, %error, "cannot reach the hosts of the other IP version");
                }
                None
            }
        }
    }

    /// Accepts packets of this SA from now on.
    ///
    /// # Errors
    /// [`PathError::UnknownPeer`], [`PathError::Insert`].
    pub fn install_inbound(&self, name: SaName, key: SaKey) -> Result<(), PathError> {
        let probes = ProbeKey::of(&key);
        let mut tables = self.shared.write();
        tables.install_inbound(name, InboundSa::new(name.spi, key))?;
        tables
            .steering()
            .install_inbound(name.peer, name.spi, probes);
        Ok(())
    }

    /// Seals with this SA from now on. Erases the key of the previous one.
    ///
    /// The key must never have been used by another outbound SA.
    ///
    /// # Errors
    /// [`PathError::UnknownPeer`], [`PathError::UsedKey`].
    pub fn switch_outbound(&self, name: SaName, key: SaKey) -> Result<(), PathError> {
        let probes = ProbeKey::of(&key);
        let sa = OutboundSa::new(name.spi, key, KeyLimits::default());
        let mut tables = self.shared.write();
        tables.switch_outbound(name, sa)?;
        tables
            .steering()
            .switch_outbound(name.peer, name.spi, probes);
        Ok(())
    }

    /// Removes an inbound SA and erases its key.
    pub fn remove_inbound(&self, spi: Spi) {
        self.shared.write().remove_inbound(spi);
    }

    /// Erases all keys shared with a peer, which stops all traffic with it.
    pub fn remove_peer(&self, peer: IpAddr) {
        self.shared.write().remove_peer(peer);
    }

    /// Returns the peers to which containers have just sent packets, and lets the steering check the `suspects`.
    pub fn recent_peers(&self, suspects: &[IpAddr]) -> Vec<IpAddr> {
        let tables = self.shared.read();
        let now_ms = self.shared.now_ms();
        tables.steering().check(now_ms, suspects);
        tables.recent_peers(now_ms)
    }

    /// Returns the current SAs and counters.
    pub fn state(&self) -> PathState {
        let mut state = self.shared.read().state(self.shared.now_ms());
        state.queues.device_queue = self.dropped_by_devices();
        state.queues.receive_buffer = self.dropped_by_sockets();
        // A thread ends by itself only if it panics.
        let ended = self.threads.iter().any(JoinHandle::is_finished);
        let ended = ended.then(|| "a thread of the data path stopped unexpectedly".to_owned());
        state.error = self.shared.error().or(ended);
        state
    }

    fn dropped_by_devices(&self) -> u64 {
        let tables = self.shared.read();
        let form = tables.spec.form;
        let sandboxes = tables.ports.sandboxes();
        drop(tables);
        match form {
            DeviceForm::Vxlan => device_drops::read(&self.netns, IFNAME).unwrap_or(0),
            DeviceForm::Port => sandboxes
                .iter()
                .filter_map(|sandbox| device_drops::read(&Netns::open(sandbox).ok()?, PORT_IFNAME))
                .sum(),
        }
    }

    fn dropped_by_sockets(&self) -> u64 {
        let tables = self.shared.read();
        let sockets = self.sockets.iter().chain(&tables.second);
        sockets.map(|socket| socket.dropped()).sum()
    }

    /// Stops the path, and returns its state and descriptors for the next process ([`HandedOver::new`]).
    /// Packets wait in the descriptors until then: for each thread, as many frames as the device's queue
    /// holds.
    pub fn hand_over(mut self) -> (HandedOverState, Vec<OwnedFd>) {
        let sources = self.stop();
        let sockets = self.sockets.drain(..).filter_map(Arc::into_inner);
        let mut tables = self.shared.write();
        let second = tables.second.take().and_then(Arc::into_inner);
        let mut state = HandedOverState::of(&tables);
        state.has_second = second.is_some();
        let taps = sources.into_iter().filter_map(|source| match source {
            DeviceQueues::Tunnel(tap) => Some(OwnedFd::from(tap)),
            DeviceQueues::Ports { .. } => None,
        });
        let fds = taps
            .chain(std::mem::take(&mut tables.ports).into_queues())
            .chain(sockets.chain(second).map(OwnedFd::from));
        (state, fds.collect())
    }

    /// Stops all threads: nothing is sealed or opened afterwards.
    fn stop(&mut self) -> Vec<DeviceQueues> {
        self.shared.stop();
        self.end = None;
        let threads = self.threads.drain(..);
        threads.filter_map(|thread| thread.join().ok()).collect()
    }
}

impl fmt::Debug for Userspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Userspace")
    }
}

impl Drop for Userspace {
    fn drop(&mut self) {
        self.stop();
    }
}
