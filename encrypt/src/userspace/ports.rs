//! The set of ports, and a poll set per thread for their frames.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weft_netns::NamespaceIdentity;

use super::port::{self, NetworkPort, PortDevice};
use super::tap::{PORT_IFNAME, Tap};
use crate::datapath::{PortSpec, PortState};
use crate::forwarding::{DropCounters, ForwardingTable};
use crate::sys::Epoll;

/// Ports by VNI. Empty in the VXLAN form.
#[derive(Debug, Default)]
pub(super) struct PortSet {
    ports: BTreeMap<u32, NetworkPort>,
    /// Poll set of each thread, with its queues of all open ports.
    polls: Vec<Arc<Epoll>>,
    /// Whether the ports carry GSO packets of UDP.
    udp: bool,
}

/// Parts of one port that must be created.
#[derive(Clone, Copy, Debug)]
pub(super) struct MissingPortParts {
    table: bool,
    /// Namespace of its current device.
    netns: Option<NamespaceIdentity>,
}

/// New parts of one port; unchanged parts are none. Creating them takes long, so it happens without a lock.
#[derive(Debug)]
pub(super) struct NewPortParts {
    table: Option<ForwardingTable>,
    device: Option<PortDevice>,
}

/// State of a port for the next process. The descriptors of its queues are passed separately.
#[derive(Serialize, Deserialize)]
pub(super) struct CarriedPort {
    /// Device and inode of the namespace, if the port has a device.
    netns: Option<(u64, u64)>,
    dropped: DropCounters,
}

impl PortSet {
    /// Creates an empty set for `threads` threads.
    pub(super) fn new(threads: usize, udp: bool) -> io::Result<Self> {
        let polls: io::Result<_> = (0..threads).map(|_| Epoll::new().map(Arc::new)).collect();
        Ok(Self {
            ports: BTreeMap::new(),
            polls: polls?,
            udp,
        })
    }

    /// Whether the ports carry GSO packets of UDP.
    pub(super) fn takes_udp(&self) -> bool {
        self.udp
    }

    /// Returns the poll set of a thread.
    pub(super) fn poll(&self, thread: usize) -> Option<Arc<Epoll>> {
        self.polls.get(thread).map(Arc::clone)
    }

    /// Returns the port of a network, if it is open.
    pub(super) fn open(&self, vni: u32) -> Option<&NetworkPort> {
        self.ports.get(&vni).filter(|port| port.device.is_some())
    }

    pub(super) fn states(&self) -> BTreeMap<u32, PortState> {
        let states = self.ports.iter();
        states.map(|(vni, port)| (*vni, port.state())).collect()
    }

    /// Returns the sandboxes of the open ports.
    pub(super) fn sandboxes(&self) -> Vec<PathBuf> {
        let open = self.ports.values().filter(|port| port.device.is_some());
        open.map(|port| port.spec.netns.clone()).collect()
    }

    /// Determines the missing parts of the wanted ports.
    pub(super) fn needed(
        &self,
        wanted: &BTreeMap<u32, PortSpec>,
    ) -> BTreeMap<u32, MissingPortParts> {
        let needed = wanted.iter().map(|(vni, spec)| {
            let port = self.ports.get(vni);
            let needed = MissingPortParts {
                table: port.is_none_or(|port| port.spec != *spec),
                netns: port.and_then(NetworkPort::netns),
            };
            (*vni, needed)
        });
        needed.collect()
    }

    /// Creates the missing parts, with one queue per thread.
    pub(super) fn make(
        wanted: &BTreeMap<u32, PortSpec>,
        needed: &BTreeMap<u32, MissingPortParts>,
        threads: usize,
    ) -> BTreeMap<u32, Result<NewPortParts, String>> {
        let make = |spec: &PortSpec, needed: &MissingPortParts| {
            let table = needed.table.then(|| port::table(spec)).transpose();
            let table = table.map_err(|error| error.to_string())?;
            let device = PortDevice::open(&spec.netns, needed.netns, threads)?;
            Ok(NewPortParts { table, device })
        };
        let made = wanted.iter().filter_map(|(vni, spec)| {
            let needed = needed.get(vni)?;
            Some((*vni, make(spec, needed)))
        });
        made.collect()
    }

    /// Replaces the ports by the wanted ones. Returns the removed devices, which the caller closes without a
    /// lock.
    pub(super) fn want(
        &mut self,
        wanted: &BTreeMap<u32, PortSpec>,
        made: BTreeMap<u32, Result<NewPortParts, String>>,
    ) -> Vec<PortDevice> {
        let unwanted: Vec<u32> = { self.ports.keys() }
            .filter(|vni| !wanted.contains_key(vni))
            .copied()
            .collect();
        let unwanted = unwanted.iter().filter_map(|vni| self.ports.remove(vni));
        let mut gone: Vec<PortDevice> = unwanted.filter_map(|port| port.device).collect();
        for (vni, made) in made {
            let Some(spec) = wanted.get(&vni) else {
                continue;
            };
            let port = self.ports.entry(vni).or_default();
            let renewed = made.and_then(|NewPortParts { table, device }| {
                if let Some(table) = table {
                    port.table = table;
                    port.spec.clone_from(spec);
                }
                if let Some(device) = device {
                    register(&device, vni, &self.polls)?;
                    gone.extend(port.device.replace(device));
                    port.opened += 1;
                }
                Ok(())
            });
            if renewed.is_err() {
                gone.extend(port.device.take());
            }
            port.error = renewed.err();
        }
        gone
    }

    /// Returns the state for the next process, which also needs [the queues](Self::into_queues).
    pub(super) fn carried(&self) -> BTreeMap<u32, CarriedPort> {
        let ports = self.ports.iter().map(|(vni, port)| {
            let netns = port.netns().map(|netns| (netns.device, netns.inode));
            let dropped = port.dropped();
            (*vni, CarriedPort { netns, dropped })
        });
        ports.collect()
    }

    /// Returns the queues of all open devices, port by port.
    pub(super) fn into_queues(self) -> impl Iterator<Item = OwnedFd> {
        let ports = self.ports.into_values();
        ports
            .filter(|port| port.netns().is_some())
            .filter_map(|port| port.device)
            .flat_map(|device| device.queues)
            .map(OwnedFd::from)
    }

    /// Continues with the ports of another process. Their specifications are set later.
    pub(super) fn adopt(
        carried: BTreeMap<u32, CarriedPort>,
        udp: bool,
        threads: usize,
        queues: &mut impl Iterator<Item = OwnedFd>,
    ) -> io::Result<Self> {
        let mut ports = Self::new(threads, udp)?;
        for (vni, carried) in carried {
            let device = carried.netns.and_then(|(device, inode)| {
                let queues: Vec<OwnedFd> = queues.take(threads).collect();
                // If a device is gone, all its queues fail.
                let queues: io::Result<_> = queues.into_iter().map(Tap::adopt).collect();
                let device = PortDevice::new(NamespaceIdentity { device, inode }, queues.ok()?);
                register(&device, vni, &ports.polls).ok()?;
                Some(device)
            });
            let port = NetworkPort::adopt(device, carried.dropped);
            ports.ports.insert(vni, port);
        }
        Ok(ports)
    }
}

impl CarriedPort {
    /// Whether it has queues.
    pub(super) fn is_open(&self) -> bool {
        self.netns.is_some()
    }
}

/// Adds a device's queues to the poll sets.
fn register(device: &PortDevice, vni: u32, polls: &[Arc<Epoll>]) -> Result<(), String> {
    for (tap, poll) in device.queues.iter().zip(polls) {
        let added = poll.add(tap.as_fd(), vni);
        added.map_err(|error| format!("cannot poll TAP {PORT_IFNAME}: {error}"))?;
    }
    Ok(())
}
