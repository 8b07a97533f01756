//! Drives the [steering](crate::steering) beside the kernel's ESP: a thread exchanges the probes, keeps the
//! [rules](super::path_rules) on the selected paths, and relays.
//!
//! It has locks of its own, so that reading the kernel's SAs delays no relayed packet.

use std::io::{self, IoSliceMut, PipeReader, PipeWriter};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quinn_udp::RecvMeta;
use weft_base::mutex::lock;
use weft_netns::Netns;
use weft_netns::nft::{OwnedTable, TableError};

use super::KernelError;
use super::path_rules::{PathRules, TABLE};
use crate::datapath::PathSpec;
use crate::outlet::{Outlet, Sockets};
use crate::socket::{EspSocket, Sources};
use crate::steering::{CarriedSteering, Steering};
use crate::sys;

/// Buffers filled at once, and the length that merged datagrams need.
const BUFFERS: usize = 32;
const BUFFER: usize = 65_535;
/// Receive buffer of the relay. It is small, because nothing keeps a bulk flow from filling it.
const RELAY_BUFFER: usize = 1 << 19;
/// Time after a relayed datagram in which more may come. Probes of relayed pairs are more frequent.
const RELAYED_MS: u64 = 60_000;

/// What the next process needs beside the socket of ESP.
#[derive(Debug, Default)]
pub struct HandedOverSteering {
    /// It contains keys.
    pub state: CarriedSteering,
    /// The socket that receives ESP for other hosts.
    pub relay: Option<OwnedFd>,
}

#[derive(Debug)]
pub(super) struct Steered {
    shared: Arc<Shared>,
    relay: Option<Arc<EspSocket>>,
    /// For the socket of the next thread.
    sources: Sources,
    thread: Option<Running>,
}

#[derive(Debug)]
struct Shared {
    start: Instant,
    steering: Mutex<Steering>,
    /// Locked before `steering`.
    rules: Mutex<Rules>,
}

#[derive(Debug)]
struct Rules {
    table: OwnedTable,
    wanted: Option<PathRules>,
}

/// The thread, which ends when this is dropped.
#[derive(Debug)]
struct Running {
    socket: Arc<EspSocket>,
    thread: Option<JoinHandle<()>>,
    end: Option<PipeWriter>,
}

impl Steered {
    /// Changes nothing in the kernel yet.
    pub(super) fn open(
        netns: &Netns,
        spec: &PathSpec,
        from: HandedOverSteering,
    ) -> Result<Self, TableError> {
        let rules = Rules {
            table: OwnedTable::open_in(netns, TABLE)?,
            wanted: None,
        };
        let shared = Shared {
            start: Instant::now(),
            steering: Mutex::new(Steering::resume(spec.steering.as_ref(), from.state)),
            rules: Mutex::new(rules),
        };
        // Without it, the first specification opens a new one.
        let relay = from
            .relay
            .and_then(|fd| EspSocket::adopt(fd, RELAY_BUFFER).ok());
        Ok(Self {
            shared: Arc::new(shared),
            relay: relay.map(Arc::new),
            sources: Sources::new(),
            thread: None,
        })
    }

    pub(super) fn steering(&self) -> MutexGuard<'_, Steering> {
        lock(&self.shared.steering)
    }

    /// Returns how many datagrams did not fit into the relay's receive buffer.
    pub(super) fn dropped(&self) -> u64 {
        self.relay.as_deref().map_or(0, EspSocket::dropped)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.shared.now_ms()
    }

    /// Applies a specification, and repairs the table. `learned` returns the address of a peer behind NAT from before
    /// the first one.
    pub(super) fn want(
        &mut self,
        netns: &Netns,
        spec: &PathSpec,
        learned: impl Fn(IpAddr) -> Option<SocketAddr>,
    ) -> Result<(), KernelError> {
        self.sources = spec.sources();
        if let Some(running) = &self.thread {
            running.socket.set_sources(self.sources.clone());
        }
        self.steering().want(spec.steering.as_ref());
        self.steering()
            .retain_keys(|peer| spec.peers.contains_key(&peer));
        let Some(steering) = &spec.steering else {
            return Ok(self.remove()?);
        };
        for &peer in spec.peers.keys() {
            if let Some(address) = learned(peer) {
                self.steering().assume(peer, address);
            }
        }
        let local = SocketAddr::new(spec.local, spec.esp_port);
        let relay_port = self.relay_port(netns, local);
        lock(&self.shared.rules).wanted = Some(PathRules {
            local,
            relay_port: relay_port.map_err(|source| KernelError::Socket { local, source })?,
            spec: steering.clone(),
            destinations: Default::default(),
        });
        Ok(self.shared.follow()?)
    }

    fn relay_port(&mut self, netns: &Netns, local: SocketAddr) -> io::Result<u16> {
        if self.relay.is_none() {
            let opened =
                netns.run(|| EspSocket::open(SocketAddr::new(local.ip(), 0), 1, RELAY_BUFFER));
            self.relay = opened.map_err(io::Error::other)??.pop().map(Arc::new);
        }
        let relay = self.relay.as_ref().ok_or(io::ErrorKind::NotFound)?;
        Ok(relay.local().port())
    }

    /// Whether the rules have nothing to translate, so that the kernel may open packets before them.
    pub(super) fn is_plain(&self) -> bool {
        let rules = lock(&self.shared.rules);
        rules.wanted.as_ref().is_none_or(PathRules::is_plain)
            && !self
                .steering()
                .has_relayed_within(self.now_ms(), RELAYED_MS)
    }

    /// Starts the thread on the socket of ESP, if it is needed and does not run.
    pub(super) fn run(&mut self, socket: BorrowedFd<'_>) -> io::Result<()> {
        let (Some(relay), None) = (&self.relay, &self.thread) else {
            return Ok(());
        };
        let (reader, writer) = io::pipe()?;
        let socket = Arc::new(EspSocket::borrow(socket, relay)?);
        socket.set_sources(self.sources.clone());
        let worker = Worker {
            shared: self.shared.clone(),
            socket: socket.clone(),
            relay: relay.clone(),
            end: reader,
        };
        let thread = thread::Builder::new().name("esp-paths".to_owned());
        self.thread = Some(Running {
            socket,
            thread: Some(thread.spawn(move || worker.run())?),
            end: Some(writer),
        });
        Ok(())
    }

    /// Ends the thread, which releases the socket of ESP.
    pub(super) fn pause(&mut self) {
        self.thread = None;
    }

    /// Leaves the table in the kernel.
    pub(super) fn hand_over(&mut self) -> HandedOverSteering {
        self.pause();
        let relay = self.relay.take().and_then(Arc::into_inner);
        HandedOverSteering {
            state: self.steering().hand_over(),
            relay: relay.map(OwnedFd::from),
        }
    }

    pub(super) fn remove(&mut self) -> Result<(), TableError> {
        self.pause();
        self.relay = None;
        let mut rules = lock(&self.shared.rules);
        rules.wanted = None;
        rules.table.remove()
    }
}

impl Shared {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Brings the table to the selected paths.
    fn follow(&self) -> Result<(), TableError> {
        let Rules { table, wanted } = &mut *lock(&self.rules);
        let Some(wanted) = wanted else {
            return Ok(());
        };
        let mut steering = lock(&self.steering);
        steering.take_moved();
        let destination = |name: &_| Some((*name, steering.destination(*name)?));
        wanted.destinations = wanted.spec.peers.keys().filter_map(destination).collect();
        drop(steering);
        table.reconcile(&wanted.content()).map(drop)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.end = None;
        // A panicked thread returns no result.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Worker {
    shared: Arc<Shared>,
    socket: Arc<EspSocket>,
    relay: Arc<EspSocket>,
    end: PipeReader,
}

impl Worker {
    fn run(self) {
        let mut buffers: [_; BUFFERS] = std::array::from_fn(|_| vec![0; BUFFER]);
        let (mut outlet, mut tick_ms) = (Outlet::default(), 0);
        loop {
            let now_ms = self.shared.now_ms();
            if now_ms >= tick_ms {
                self.tick(now_ms);
                tick_ms = now_ms + lock(&self.shared.steering).pause_ms();
            }
            let wanted = [self.socket.as_fd(), self.relay.as_fd(), self.end.as_fd()];
            let longest = Duration::from_millis(tick_ms - now_ms);
            // `poll` fails only for invalid arguments.
            let Ok([probes, foreign, 0]) = sys::poll(wanted.map(|fd| (fd, libc::POLLIN)), longest)
            else {
                return;
            };
            for (events, socket) in [(probes, &self.socket), (foreign, &self.relay)] {
                if events != 0 {
                    self.receive(socket, &mut buffers, &mut outlet);
                }
            }
        }
    }

    fn sockets(&self) -> Sockets<'_> {
        Sockets {
            own: &self.socket,
            second: None,
        }
    }

    fn tick(&self, now_ms: u64) {
        let mut steering = lock(&self.shared.steering);
        let (probes, has_moved) = (steering.poll(now_ms), steering.take_moved());
        drop(steering);
        self.sockets().send_all(&probes);
        // The next specification tries again, and reports the error.
        if has_moved && let Err(error) = self.shared.follow() {
            tracing::warn!(%error, "cannot change the path to a peer");
        }
    }

    fn receive(&self, socket: &EspSocket, buffers: &mut [Vec<u8>; BUFFERS], outlet: &mut Outlet) {
        let mut meta = [RecvMeta::default(); BUFFERS];
        let mut slices = buffers.each_mut().map(|buffer| IoSliceMut::new(buffer));
        // Errors report earlier sends (ICMP), and need no action here.
        let filled = socket.receive(&mut slices, &mut meta).unwrap_or(0);
        let now_ms = self.shared.now_ms();
        for (meta, buffer) in meta.iter().zip(buffers).take(filled) {
            let datagrams = buffer.get(..meta.len).unwrap_or_default();
            for datagram in datagrams.chunks(meta.stride.max(1)) {
                let handled = lock(&self.shared.steering).receive(now_ms, meta.addr, datagram);
                let ecn = meta.ecn.map_or(0, |ecn| ecn as u8);
                outlet.take(self.sockets(), handled, datagram, ecn);
            }
        }
        outlet.flush(self.sockets());
    }
}
