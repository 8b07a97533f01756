//! Port of one network's bridge: the device in its sandbox, and the network's forwarding table.

use std::io::IoSlice;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

use weft_netns::{NamespaceIdentity, Netns};

use super::tap::{PORT_IFNAME, Tap};
use crate::datapath::{PortSpec, PortState};
use crate::forwarding::{DropCounters, ForwardingTable, FrameDropReason, TableError};
use crate::sys::Epoll;

/// The port of one network, open or not.
#[derive(Debug, Default)]
pub(super) struct NetworkPort {
    /// Specification of the current table.
    pub(super) spec: PortSpec,
    pub(super) table: ForwardingTable,
    /// None while it cannot be opened.
    pub(super) device: Option<PortDevice>,
    /// Error of the last update, if it failed.
    pub(super) error: Option<String>,
    /// Number of devices so far.
    pub(super) opened: u64,
    dropped: Mutex<DropCounters>,
}

/// A device, which exists as long as this.
#[derive(Debug)]
pub(super) struct PortDevice {
    /// Its namespace, which lives as long as the device.
    pub(super) netns: NamespaceIdentity,
    /// One queue per thread.
    pub(super) queues: Vec<Tap>,
    /// Whether another program has removed it.
    pub(super) lost: AtomicBool,
}

impl NetworkPort {
    /// Continues a port of another process. Its specification is set later.
    pub(super) fn adopt(device: Option<PortDevice>, dropped: DropCounters) -> Self {
        Self {
            device,
            dropped: Mutex::new(dropped),
            ..Self::default()
        }
    }

    /// Returns the namespace of its device, if the device exists.
    pub(super) fn netns(&self) -> Option<NamespaceIdentity> {
        let device = self.device.as_ref()?;
        (!device.lost.load(Relaxed)).then_some(device.netns)
    }

    /// Returns the queue of a thread.
    pub(super) fn queue(&self, thread: usize) -> Option<&Tap> {
        self.device.as_ref()?.queues.get(thread)
    }

    /// Writes `frames` frames to the bridge in one call, or counts them as undelivered.
    pub(super) fn write(&self, thread: usize, parts: &[IoSlice<'_>], frames: usize) {
        let written = self.queue(thread).map(|tap| tap.write(parts));
        if !matches!(written, Some(Ok(()))) {
            self.drop_frames(FrameDropReason::Undelivered, frames as u64);
        }
    }

    /// Counts dropped frames.
    pub(super) fn drop_frames(&self, cause: FrameDropReason, frames: u64) {
        let mut dropped = self.dropped.lock().unwrap_or_else(PoisonError::into_inner);
        dropped.count(cause, frames);
    }

    /// Returns the counters of dropped frames.
    pub(super) fn dropped(&self) -> DropCounters {
        *self.dropped.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the device as lost after a failed read: another program has removed it. Stops polling it until
    /// there is a new one.
    pub(super) fn lose(&self, thread: usize, poll: &Epoll) {
        if let Some(device) = &self.device {
            device.lost.store(true, Relaxed);
            if let Some(tap) = device.queues.get(thread) {
                // Fails if the descriptor has already left the set.
                let _ = poll.remove(tap.as_fd());
            }
        }
    }

    pub(super) fn state(&self) -> PortState {
        let lost = self.device.as_ref().is_some_and(|d| d.lost.load(Relaxed));
        let lost = lost.then(|| format!("device {PORT_IFNAME} was lost; creating it again"));
        PortState {
            error: self.error.clone().or(lost),
            opened: self.opened,
            dropped: self.dropped(),
        }
    }
}

/// Creates the table for a specification.
pub(super) fn table(spec: &PortSpec) -> Result<ForwardingTable, TableError> {
    if spec.multicast {
        ForwardingTable::new(&spec.remotes, &spec.flood)
    } else {
        ForwardingTable::new(&spec.remotes, &Default::default())
    }
}

impl PortDevice {
    pub(super) fn new(netns: NamespaceIdentity, queues: Vec<Tap>) -> Self {
        Self {
            netns,
            queues,
            lost: AtomicBool::new(false),
        }
    }

    /// Creates the device in this sandbox, with one queue per thread; `None` if `there`, the namespace of the
    /// current device, is the sandbox's.
    pub(super) fn open(
        sandbox: &Path,
        there: Option<NamespaceIdentity>,
        queues: usize,
    ) -> Result<Option<Self>, String> {
        let netns = Netns::open(sandbox).map_err(|error| error.to_string())?;
        if there == Some(netns.identity()) {
            return Ok(None);
        }
        let (queues, _) = open(&netns, queues)?;
        Ok(Some(Self::new(netns.identity(), queues)))
    }
}

/// Creates the device in this namespace. Also returns whether it carries GSO packets of UDP.
pub(super) fn open(netns: &Netns, queues: usize) -> Result<(Vec<Tap>, bool), String> {
    let opened = netns
        .run(|| Tap::open_port(queues))
        .map_err(|e| e.to_string())?;
    opened.map_err(|(step, e)| format!("cannot use TAP {PORT_IFNAME}: {step}: {e}"))
}
