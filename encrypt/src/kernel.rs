//! Kernel data path: ESP in UDP by XFRM states and policies.
//!
//! Policies match the inner port, which is reserved for encrypted networks:
//!
//! ```text
//! out  LOCAL -> PEER   udp dport 4790   esp with the current outbound SA
//! in   PEER  -> LOCAL  udp dport 4790   esp
//! out  any   -> any    udp dport 4790   block          (lower priority)
//! in   any   -> any    udp dport 4790   block          (lower priority)
//! ```
//!
//! - The outbound policy names the SPI, so replacing the policy switches to another SA atomically. Without an
//!   outbound SA there is no such policy, and the block policy applies.
//! - Each SA has a selector: it drops decrypted packets unless they go from its peer to this node and the
//!   inner port. Without it, a peer could forge packets of another one.
//! - SAs survive this process. A file in the run directory records the key ID of each SA, never the key. The
//!   next process adopts the recorded SAs and removes all other ones.
//! - An open socket at port 4500 passes received ESP to XFRM (`UDP_ENCAP`), so it must be handed over to the
//!   next process. `socket` also decides on its receive offload.
//! - `translation` reaches peers behind NAT without changing an SA. In a cluster that is encrypted as a whole, `steered` does.
//! - No hardware offload: older kernels, such as 6.1, refuse it for ESP in UDP.
#![expect(clippy::disallowed_methods, reason = "a data path does I/O")]

mod ledger;
mod link;
mod message;
mod path_rules;
mod probe;
mod report;
mod socket;
mod steered;
mod translation;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use weft_netns::Netns;
use weft_netns::nft::{NftError, NftSocket, recent};

use crate::datapath::{DeviceForm, ESP_PORT, PathSpec, PathState, PeerSpec, SaName};
use crate::esp::Spi;
use crate::keys::SaKey;
use crate::sa::KeyLimits;
use crate::steering::probe::ProbeKey;
use crate::{InboundCounters, OutboundCounters};
use ledger::{Ledger, RecordedSa};
use link::{Mappings, XfrmSocket};
use message::{Direction, Mapping, Policy, Selector, Template, XfrmMessage, XfrmState, kind};
use socket::EncapSocket;
use steered::Steered;
use translation::Translation;
use watch::Watch;

pub use ledger::FILE as LEDGER_FILE;
pub use probe::{ProbeError, probe};
pub use steered::HandedOverSteering;
use weft_netns::netlink::NetlinkError;

/// Request ID that marks our states and templates; its digits are ASCII "wfes".
const REQID: u32 = 0x7766_6573;
/// Priorities of our policies; lower values match first, so these precede the policies of IKE daemons.
const PRIORITY_PEER: u32 = 0x7766;
const PRIORITY_BLOCK: u32 = PRIORITY_PEER + 1;
/// Limit for simultaneous SAs with one peer. A rotation needs a few.
const PER_PEER_MAX: usize = 64;

/// Reason why the data path cannot start, or why a change failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KernelError {
    /// The namespace or the netlink socket cannot be opened.
    #[error("cannot access the kernel's ESP: {0}")]
    Open(String),
    /// The UDP socket cannot be opened or configured.
    #[error("cannot use UDP socket {local} for ESP: {source}")]
    Socket {
        /// Its address and port.
        local: SocketAddr,
        /// The kernel's error.
        source: io::Error,
    },
    /// The ledger file cannot be written.
    #[error("cannot write the list of kernel associations: {0}")]
    Ledger(io::Error),
    /// The kernel rejected a request.
    #[error("the kernel refused to {operation}: {source}")]
    Refused {
        /// The attempted operation.
        operation: &'static str,
        /// The kernel's error.
        source: NetlinkError,
    },
    /// The address belongs to no peer of the specification.
    #[error("{0} is not a configured peer")]
    UnknownPeer(IpAddr),
    /// Another SA uses the SPI.
    #[error("SPI {0} is in use by another association: use a free one")]
    SpiTaken(Spi),
    /// The NAT table for peers cannot be changed.
    #[error("cannot update the packet rules for peers behind NAT: {0}")]
    Translation(#[from] weft_netns::nft::TableError),
    /// The peer has the maximum number of SAs.
    #[error("{0} already has {PER_PEER_MAX} associations, the maximum")]
    TooMany(IpAddr),
    /// The specification has another local address or port.
    #[error("the data path uses {local}: restart it to change the address or port")]
    Moved {
        /// The current address and port.
        local: SocketAddr,
    },
}

fn refused(operation: &'static str) -> impl Fn(NetlinkError) -> KernelError {
    move |source| KernelError::Refused { operation, source }
}

fn open_nft(netns: &Netns) -> Result<NftSocket, KernelError> {
    NftSocket::open_in(netns).map_err(|error| KernelError::Open(error.to_string()))
}

/// The running data path. Dropping it closes the socket and leaves SAs and policies in the kernel.
#[derive(Debug)]
pub struct KernelPath {
    inner: Arc<Mutex<KernelPathState>>,
    watch: Watch,
}

#[derive(Debug)]
struct KernelPathState {
    netns: Netns,
    link: XfrmSocket,
    /// Reads the peers with traffic from the host's table.
    nft: NftSocket,
    spec: PathSpec,
    ledger: Ledger,
    /// Summed counters of removed SAs, by peer.
    past: BTreeMap<IpAddr, (InboundCounters, OutboundCounters)>,
    /// Inbound packet count of each peer, and when it last grew.
    heard: BTreeMap<IpAddr, (u64, Instant)>,
    translation: Translation,
    steered: Steered,
    /// Open from the start until the hand-over.
    socket: Option<EncapSocket>,
}

impl KernelPath {
    /// Starts the data path in this thread's network namespace: adopts the SAs recorded by an earlier
    /// process, and removes unknown ones. `socket` is the socket handed over by that process.
    ///
    /// # Errors
    /// [`KernelError`]; `socket` is closed then.
    pub fn start(
        spec: PathSpec,
        run_dir: &Path,
        socket: Option<OwnedFd>,
    ) -> Result<Self, KernelError> {
        Self::start_steered(spec, run_dir, socket, HandedOverSteering::default())
    }

    /// Like [`Self::start`], and continues on the paths that the earlier process has selected.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_steered(
        spec: PathSpec,
        run_dir: &Path,
        socket: Option<OwnedFd>,
        steering: HandedOverSteering,
    ) -> Result<Self, KernelError> {
        let netns = Netns::current().map_err(|e| KernelError::Open(e.to_string()))?;
        let link = XfrmSocket::open(&netns).map_err(|e| KernelError::Open(e.to_string()))?;
        let translation = Translation::open(&netns, spec.esp_port)?;
        // Subscribe before reading the state, so that no new mapping is missed.
        let mappings = Mappings::open(&netns).map_err(|e| KernelError::Open(e.to_string()))?;
        let mut inner = KernelPathState {
            steered: Steered::open(&netns, &spec, steering)?,
            nft: open_nft(&netns)?,
            netns,
            link,
            ledger: Ledger::open(run_dir),
            past: BTreeMap::new(),
            heard: BTreeMap::new(),
            translation,
            socket: None,
            spec,
        };
        // Policies first: packets arrive as soon as the socket is open.
        inner.adopt()?;
        inner.match_policies()?;
        inner.follow_routes(&BTreeMap::new())?;
        let local = SocketAddr::new(inner.spec.local, inner.spec.esp_port);
        let failed = |source| KernelError::Socket { local, source };
        inner.socket = Some(EncapSocket::open(local, socket).map_err(failed)?);
        inner.match_offload();
        let inner = Arc::new(Mutex::new(inner));
        let watch = Watch::start(inner.clone(), mappings);
        let watch = watch.map_err(|e| KernelError::Open(e.to_string()))?;
        Ok(Self { inner, watch })
    }

    fn inner(&self) -> MutexGuard<'_, KernelPathState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a specification, and repairs changes made by other programs. Erases the keys of removed peers.
    ///
    /// # Errors
    /// [`KernelError::Moved`], [`KernelError::Refused`].
    pub fn want(&self, spec: &PathSpec) -> Result<(), KernelError> {
        let mut inner = self.inner();
        let local = SocketAddr::new(inner.spec.local, inner.spec.esp_port);
        if SocketAddr::new(spec.local, spec.esp_port) != local {
            return Err(KernelError::Moved { local });
        }
        let former = std::mem::replace(&mut inner.spec, spec.clone());
        let KernelPathState { past, heard, .. } = &mut *inner;
        past.retain(|peer, _| spec.peers.contains_key(peer));
        heard.retain(|peer, _| spec.peers.contains_key(peer));
        inner.adopt()?;
        inner.match_policies()?;
        let is_peer = |end| spec.peers.contains_key(&end);
        inner.translation.keep(is_peer)?;
        inner.follow_routes(&former.peers)?;
        inner.match_offload();
        Ok(())
    }

    /// Records the source address of a peer's packets, as a kernel notification would. For tests on hosts
    /// without ESP.
    ///
    /// # Errors
    /// [`KernelError::Translation`].
    #[doc(hidden)]
    pub fn learn(&self, peer: IpAddr, from: SocketAddr) -> Result<(), KernelError> {
        self.inner().learn_address(peer, from)
    }

    /// Accepts packets of this SA from now on.
    ///
    /// # Errors
    /// [`KernelError`]; nothing has changed then.
    pub fn install_inbound(&self, name: SaName, key: SaKey) -> Result<(), KernelError> {
        let (mut inner, inbound) = (self.inner(), true);
        inner.install(RecordedSa { name, inbound }, &key)?;
        inner
            .steered
            .steering()
            .install_inbound(name.peer, name.spi, ProbeKey::of(&key));
        Ok(())
    }

    /// Seals with this SA from now on. The previous one stays until the next call of [`state`](Self::state)
    /// or of this method, for packets in flight.
    ///
    /// The key must never have been used by another outbound SA.
    ///
    /// # Errors
    /// [`KernelError`]; nothing has changed then.
    pub fn switch_outbound(&self, name: SaName, key: SaKey) -> Result<(), KernelError> {
        let mut inner = self.inner();
        inner.retire();
        // A pair has few SPIs. A peer that offers one for another key has lost the former.
        inner.remove(|entry| {
            !entry.inbound
                && (entry.name.peer, entry.name.spi) == (name.peer, name.spi)
                && entry.name.key != name.key
        });
        let inbound = false;
        inner.install(RecordedSa { name, inbound }, &key)?;
        let policy = inner.outbound_policy(&name);
        let switched = inner.link.change(&XfrmMessage::set_policy(&policy));
        switched.map_err(|source| {
            inner.remove(|entry| !entry.inbound && entry.name == name);
            refused("switch to an association")(source)
        })?;
        inner
            .steered
            .steering()
            .switch_outbound(name.peer, name.spi, ProbeKey::of(&key));
        Ok(())
    }

    /// Removes an inbound SA and erases its key.
    pub fn remove_inbound(&self, spi: Spi) {
        let mut inner = self.inner();
        inner.steered.steering().remove_inbound(spi);
        inner.remove(|entry| entry.inbound && entry.name.spi == spi);
    }

    /// Erases all keys shared with a peer, which stops all traffic with it.
    pub fn remove_peer(&self, peer: IpAddr) {
        let mut inner = self.inner();
        inner.steered.steering().retain_keys(|other| other != peer);
        inner.remove(|entry| entry.name.peer == peer);
        // Removes the policy that names the deleted SA.
        if let Err(error) = inner.match_policies() {
            tracing::warn!(%error, "cannot update the policies after removing a peer");
        }
    }

    /// Returns the peers to which containers have just sent packets, and lets the steering check the `suspects`.
    ///
    /// # Errors
    /// If the host's table cannot be read.
    pub fn recent_peers(&self, suspects: &[IpAddr]) -> Result<Vec<IpAddr>, NftError> {
        let mut inner = self.inner();
        let now_ms = inner.steered.now_ms();
        inner.steered.steering().check(now_ms, suspects);
        recent::read(&mut inner.nft, crate::host::TABLE)
    }

    /// Returns the current SAs and counters.
    pub fn state(&self) -> PathState {
        let mut inner = self.inner();
        inner.retire();
        inner.state().unwrap_or_else(|error| PathState {
            error: Some(error.to_string()),
            ..PathState::default()
        })
    }

    /// Stops probing and relaying, before [`Self::hand_over`].
    pub fn hand_over_steering(&self) -> HandedOverSteering {
        self.inner().steered.hand_over()
    }

    /// Returns the socket for the next process, and releases everything else.
    pub fn hand_over(self) -> Vec<OwnedFd> {
        let Self { inner, watch } = self;
        // The watch could enable the offload again.
        drop(watch);
        let mut inner = inner.lock().unwrap_or_else(PoisonError::into_inner);
        // An earlier version would not disable it for a peer behind NAT.
        inner.set_offload(false);
        inner.socket.take().map(OwnedFd::from).into_iter().collect()
    }

    /// Removes everything from the kernel: SAs with their keys, then policies.
    ///
    /// # Errors
    /// [`KernelError::Refused`].
    pub fn remove(self) -> Result<(), KernelError> {
        let mut inner = self.inner();
        inner.remove(|_| true);
        inner.adopt()?;
        inner.set_policies(&BTreeSet::new())?;
        inner.steered.remove()?;
        Ok(inner.translation.remove()?)
    }
}

/// Removes the SAs and policies that a terminated process left in this thread's network namespace: SAs hold
/// keys, and the policies would block the traffic of another data path. Does nothing on kernels without XFRM.
///
/// # Errors
/// [`KernelError::Open`], [`KernelError::Refused`].
pub fn remove_left(run_dir: &Path) -> Result<(), KernelError> {
    let netns = Netns::current().map_err(|e| KernelError::Open(e.to_string()))?;
    let Ok(link) = XfrmSocket::open(&netns) else {
        return Ok(());
    };
    let nobody = PathSpec {
        local: Ipv4Addr::UNSPECIFIED.into(),
        esp_port: ESP_PORT,
        inner_port: 0,
        underlay_mtu: 0,
        peers: BTreeMap::new(),
        form: DeviceForm::Vxlan,
        ports: BTreeMap::new(),
        steering: None,
        test_vni: None,
    };
    let mut inner = KernelPathState {
        translation: Translation::open(&netns, ESP_PORT)?,
        steered: Steered::open(&netns, &nobody, HandedOverSteering::default())?,
        nft: open_nft(&netns)?,
        netns,
        link,
        spec: nobody,
        ledger: Ledger::open(run_dir),
        past: BTreeMap::new(),
        heard: BTreeMap::new(),
        socket: None,
    };
    inner.adopt()?;
    inner.set_policies(&BTreeSet::new())?;
    inner.steered.remove()?;
    Ok(inner.translation.remove()?)
}

impl KernelPathState {
    /// Applies the kernel's notifications of changed peer addresses.
    fn learn(&mut self, told: impl Iterator<Item = Mapping>) {
        let is_followed = self.spec.steering.is_none();
        for mapping in told.filter(|mapping| is_followed && mapping.reqid == REQID) {
            let is_its = |e: &&RecordedSa| e.inbound && e.name.spi.get() == mapping.spi;
            let entry = self.ledger.entries().iter().find(is_its);
            let Some(peer) = entry.map(|e| e.name.peer) else {
                continue;
            };
            match self.learn_address(peer, mapping.from) {
                Ok(()) => tracing::info!(
                    %peer, from = %mapping.from,
                    "a peer sends from a new address"
                ),
                Err(error) => tracing::warn!(
                    %peer, %error,
                    "cannot record the new address of a peer"
                ),
            }
        }
    }

    fn learn_address(&mut self, peer: IpAddr, from: SocketAddr) -> Result<(), KernelError> {
        let is_peer = |end| self.spec.peers.contains_key(&end);
        self.translation.learn(peer, from, is_peer)?;
        self.match_offload();
        Ok(())
    }

    /// Sends to the addresses of new routes.
    fn follow_routes(&mut self, former: &BTreeMap<IpAddr, PeerSpec>) -> Result<(), KernelError> {
        self.steered
            .want(&self.netns, &self.spec, |peer| self.translation.seen(peer))?;
        if self.spec.steering.is_some() && self.translation.is_used() {
            self.translation.remove()?;
        }
        let moves = Vec::from_iter(self.spec.peers.keys().filter_map(|&peer| {
            let current = self
                .translation
                .seen(peer)
                .unwrap_or(SocketAddr::new(peer, self.spec.esp_port));
            let silent_ms = self
                .heard
                .get(&peer)
                .map(|(_, at)| at.elapsed().as_millis() as u64);
            let route = former.get(&peer).and_then(|it| it.route);
            Some((peer, self.spec.redirect(peer, route, current, silent_ms)?))
        }));
        Ok(self
            .translation
            .suggest(&moves, |end| self.spec.peers.contains_key(&end))?)
    }

    /// Uses the receive offload unless rules must translate the addresses of a pair first.
    fn match_offload(&mut self) {
        let has_other_local = self
            .spec
            .peers
            .values()
            .filter_map(|peer| peer.route)
            .any(|route| route.local != self.spec.local);
        self.set_offload(
            !self.translation.is_used() && !has_other_local && self.steered.is_plain(),
        );
        // The next specification repeats the call.
        if let Some(socket) = &self.socket
            && let Err(error) = self.steered.run(socket.as_fd())
        {
            tracing::warn!(%error, "cannot probe the paths to other sites");
        }
    }

    /// A failure exposes nothing, and the next specification or packet from behind NAT repeats the call.
    fn set_offload(&mut self, is_wanted: bool) {
        let Some(socket) = &mut self.socket else {
            return;
        };
        if socket.must_be_replaced(is_wanted) {
            self.steered.pause();
        }
        if let Err(error) = socket.set_offload(&self.netns, is_wanted) {
            tracing::warn!(%error, is_wanted, "cannot change the receive offload of ESP");
        }
    }

    /// Deletes SAs that are not in the ledger or whose peer was removed, and ledger entries without an SA.
    fn adopt(&mut self) -> Result<(), KernelError> {
        let Self { ledger, spec, .. } = self;
        let local = spec.local;
        let seen = self.link.dump(kind::GET_STATE, message::read_state);
        let seen = seen.map_err(refused("list associations"))?;
        let seen = seen.iter().filter(|state| state.reqid == REQID);
        let mut unknown: BTreeSet<_> = seen.map(|state| (state.to, state.spi)).collect();
        ledger.retain(|entry| {
            spec.peers.contains_key(&entry.name.peer) && unknown.contains(&entry.key(local))
        });
        for entry in ledger.entries() {
            unknown.remove(&entry.key(local));
        }
        for (to, spi) in unknown {
            let message = XfrmMessage::about_state(kind::DELETE_STATE, to, spi);
            let deleted = self.link.settle(&message, &[libc::ESRCH]);
            deleted.map_err(refused("delete an association"))?;
        }
        Ok(())
    }

    fn install(&mut self, entry: RecordedSa, key: &SaKey) -> Result<(), KernelError> {
        let name = entry.name;
        if !self.spec.peers.contains_key(&name.peer) {
            return Err(KernelError::UnknownPeer(name.peer));
        }
        let entries = self.ledger.entries();
        if entries.iter().filter(|e| e.name.peer == name.peer).count() >= PER_PEER_MAX {
            return Err(KernelError::TooMany(name.peer));
        }
        let (to, spi) = entry.key(self.spec.local);
        let known = |other: &RecordedSa| other.key(self.spec.local) == (to, spi);
        if entries.iter().any(known) {
            return Err(KernelError::SpiTaken(name.spi));
        }
        let from = match entry.inbound {
            true => name.peer,
            false => self.spec.local,
        };
        // Only the sender limits the use of a key.
        let limits = match entry.inbound {
            true => (u64::MAX, u64::MAX),
            false => KeyLimits::default().hard(),
        };
        let state = XfrmState {
            from,
            to,
            spi,
            reqid: REQID,
            esp_port: self.spec.esp_port,
            inner_port: self.spec.inner_port,
            limits,
        };
        self.ledger.add(entry).map_err(KernelError::Ledger)?;
        self.link
            .change(&XfrmMessage::add_state(&state, key))
            .map_err(|source| {
                self.ledger.retain(|other| *other != entry);
                match source.errno() {
                    Some(libc::EEXIST) => KernelError::SpiTaken(name.spi),
                    _ => refused("add an association")(source),
                }
            })
    }

    /// Removes the SAs of the selected entries.
    fn remove(&mut self, which: impl Fn(&RecordedSa) -> bool) {
        let gone: Vec<RecordedSa> = self
            .ledger
            .entries()
            .iter()
            .copied()
            .filter(&which)
            .collect();
        for entry in gone {
            let (to, spi) = entry.key(self.spec.local);
            let get = XfrmMessage::about_state(kind::GET_STATE, to, spi);
            if let Ok(Some(seen)) = self.link.get(&get, message::read_state) {
                self.remember(&entry, &seen);
            }
            let delete = XfrmMessage::about_state(kind::DELETE_STATE, to, spi);
            if let Err(error) = self.link.settle(&delete, &[libc::ESRCH]) {
                // Keep the entry, so that a later call can delete the SA.
                tracing::warn!(%error, spi, "cannot delete an association");
                continue;
            }
            self.ledger.retain(|other| *other != entry);
        }
    }

    /// Removes all outbound SAs except the newest of each peer.
    fn retire(&mut self) {
        let newest = self.outbound();
        let current: BTreeSet<SaName> = newest.into_values().collect();
        self.remove(|entry| !entry.inbound && !current.contains(&entry.name));
    }

    /// Returns the newest outbound SA of each peer.
    fn outbound(&self) -> BTreeMap<IpAddr, SaName> {
        let entries = self.ledger.entries().iter();
        let outbound = entries.filter(|entry| !entry.inbound);
        outbound
            .map(|entry| (entry.name.peer, entry.name))
            .collect()
    }

    fn outbound_policy(&self, name: &SaName) -> Policy {
        self.peer_policy(Direction::Out, name.peer, name.spi.get())
    }

    fn peer_policy(&self, direction: Direction, peer: IpAddr, spi: u32) -> Policy {
        let (from, to) = match direction {
            Direction::In => (peer, self.spec.local),
            Direction::Out => (self.spec.local, peer),
        };
        Policy {
            direction,
            selector: Selector::between(from, to, self.spec.inner_port),
            priority: PRIORITY_PEER,
            template: Some(Template {
                from,
                to,
                spi,
                reqid: REQID,
            }),
        }
    }

    fn match_policies(&mut self) -> Result<(), KernelError> {
        let mut wanted = BTreeSet::new();
        for direction in [Direction::In, Direction::Out] {
            wanted.insert(Policy {
                direction,
                selector: Selector::everything(self.spec.local, self.spec.inner_port),
                priority: PRIORITY_BLOCK,
                template: None,
            });
        }
        for peer in self.spec.peers.keys() {
            wanted.insert(self.peer_policy(Direction::In, *peer, 0));
        }
        for name in self.outbound().values() {
            wanted.insert(self.outbound_policy(name));
        }
        self.set_policies(&wanted)
    }

    /// Replaces our policies by the wanted ones.
    fn set_policies(&mut self, wanted: &BTreeSet<Policy>) -> Result<(), KernelError> {
        let seen = self.link.dump(kind::GET_POLICY, message::read_policy);
        let seen = seen.map_err(refused("list policies"))?;
        let ours = |policy: &Policy| match policy.template {
            Some(template) => template.reqid == REQID,
            None => policy.priority == PRIORITY_BLOCK,
        };
        let seen: BTreeSet<Policy> = seen.into_iter().filter(ours).collect();
        // Add block policies first, and remove them last.
        let block = |policy: &&Policy| policy.template.is_none();
        let (first, last): (Vec<_>, Vec<_>) = wanted.difference(&seen).partition(block);
        for policy in first.into_iter().chain(last) {
            let set = self.link.change(&XfrmMessage::set_policy(policy));
            set.map_err(refused("set a policy"))?;
        }
        let replaced = |policy: &Policy| {
            let same = |other: &Policy| {
                (other.direction, other.selector) == (policy.direction, policy.selector)
            };
            wanted.iter().any(same)
        };
        let (last, first): (Vec<_>, Vec<_>) = seen.difference(wanted).partition(block);
        for policy in first
            .into_iter()
            .chain(last)
            .filter(|policy| !replaced(policy))
        {
            let deleted = self
                .link
                .settle(&XfrmMessage::delete_policy(&policy), &[libc::ENOENT]);
            deleted.map_err(refused("delete a policy"))?;
        }
        Ok(())
    }
}
