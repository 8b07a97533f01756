//! Probes many attempts at once.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{IpAddr, UdpSocket};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use weft_lb::dns;
use weft_model::EndpointId;
use weft_netns::half_open::{Dialer, HalfOpen, source_for};
use weft_netns::{Family, Netns};
use weft_overlay::host::{self, HostFacts, is_own_link};
use weft_overlay::names::HOST_END;

use super::trap::Caught;
use crate::Observer;
use crate::attempt::{Attempt, Fate, Responder, Way};
use crate::headers::{ACK, RST};
use crate::place::Place;

/// Interval between the copies of an attempt, so that few are open at a server, and between reads of the answers.
const POLL: Duration = Duration::from_millis(10);
/// Probes between two reads. Their answers fit into a socket's default buffer.
const BATCH: usize = 64;

/// The probes of an attempt that were not answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Losses {
    pub(crate) fate: Fate,
    pub(crate) count: usize,
}

struct Volley<'a> {
    observer: &'a Observer,
    attempts: &'a [Attempt],
    host: HostFacts,
    slot: u8,
    dialers: BTreeMap<(EndpointId, IpAddr), Dialer>,
    /// Unanswered probes by their source ports, and unanswered queries, each with the index of its attempt.
    pending: BTreeMap<u16, (usize, HalfOpen)>,
    queries: Vec<(usize, UdpSocket)>,
    losses: Vec<Losses>,
}

/// Returns the losses of each attempt. `slot` selects the sequence number, and `limit` is the time for an answer.
pub(crate) fn volley(
    observer: &Observer,
    attempts: &[Attempt],
    slot: u8,
    limit: Duration,
) -> Result<Vec<Losses>> {
    if attempts.iter().any(|it| it.way.is_confined()) {
        observer.state.prober.prepare()?;
    }
    let mut volley = Volley {
        observer,
        attempts,
        host: Handle::current().block_on(host::links_and_addresses())?,
        slot,
        dialers: BTreeMap::new(),
        pending: BTreeMap::new(),
        queries: Vec::new(),
        losses: vec![
            Losses {
                fate: Fate::Answered,
                count: 0
            };
            attempts.len()
        ],
    };
    for copy in 0..attempts.iter().map(|it| it.copies).max().unwrap_or(0) {
        let mut due =
            Vec::from_iter((0..attempts.len()).filter(|index| copy < attempts[*index].copies));
        // In a fixed order, round robin could give each attempt at a port always the same backend.
        fastrand::shuffle(&mut due);
        for batch in due.chunks(BATCH) {
            batch.iter().try_for_each(|index| volley.send(*index))?;
            volley.receive()?;
        }
    }
    // Reads are counted instead of time, so that a stalled host gives its backends more of it.
    for _ in 0..limit.as_millis() / POLL.as_millis() {
        if volley.pending.is_empty() && volley.queries.is_empty() {
            break;
        }
        volley.receive()?;
    }
    for port in Vec::from_iter(volley.pending.keys().copied()) {
        volley.end(port, Fate::Silent)?;
    }
    for (index, _) in std::mem::take(&mut volley.queries) {
        volley.record(index, Fate::Silent);
    }
    Ok(volley.losses)
}

impl Volley<'_> {
    fn send(&mut self, index: usize) -> Result<()> {
        let attempt = &self.attempts[index];
        let from = match &attempt.way {
            Way::Port(entry) => {
                let probe = self.begin(index, entry.client);
                let sent = self.observer.state.prober.inject(entry.link, &probe, false);
                return sent.context("cannot inject probes, which needs the kernel modules sch_ingress, cls_u32 and act_mirred");
            }
            Way::Service(from) | Way::Egress(from) | Way::Name(from, _) => *from,
        };
        let fate = match self
            .observer
            .state
            .places
            .open(self.observer.plugin(), Place::Container(from))
        {
            Ok(Some(netns)) => self.send_inside(index, from, &netns)?,
            _ => Some(Fate::Skipped),
        };
        if let Some(fate) = fate {
            self.record(index, fate);
        }
        Ok(())
    }

    /// Sends from a container. Returns the fate of a probe that was not sent.
    fn send_inside(
        &mut self,
        index: usize,
        from: EndpointId,
        netns: &Netns,
    ) -> Result<Option<Fate>> {
        let attempt = &self.attempts[index];
        let Ok(source) = netns.visit(|| source_for(attempt.target))? else {
            return Ok(Some(Fate::Unrouted));
        };
        match &attempt.way {
            Way::Name(_, name) => {
                let socket = netns.udp((source, 0).into())?;
                socket.set_nonblocking(true)?;
                let family = if self
                    .observer
                    .plugin()
                    .row(from)
                    .is_ok_and(|row| row.ipv4.is_none())
                {
                    Family::V6
                } else {
                    Family::V4
                };
                // A query that a filter refuses counts as lost.
                let _ = socket.send_to(
                    &dns::probe(name, family, 0).unwrap_or_default(),
                    attempt.target,
                );
                self.queries.push((index, socket));
                return Ok(None);
            }
            // A VPN or a macvlan interface in the container would carry the probe past the trap.
            Way::Egress(_) if !self.gateways().any(|subnet| subnet.contains(&source)) => {
                return Ok(Some(Fate::Skipped));
            }
            _ => {}
        }
        let probe = self.begin(index, source);
        let dialer = match self.dialers.entry((from, source)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(netns.visit(|| Dialer::open(source))??),
        };
        dialer.send(&probe);
        Ok(None)
    }

    /// Returns the subnets through which containers reach the host.
    fn gateways(&self) -> impl Iterator<Item = IpNet> {
        let own = self.host.addresses.iter().filter(|own| {
            own.ifname == HOST_END
                || self
                    .host
                    .link(own.ifindex)
                    .is_some_and(|link| self.host.is_of_containers(link))
        });
        own.map(|own| own.address)
    }

    fn begin(&mut self, index: usize, from: IpAddr) -> HalfOpen {
        let attempt = &self.attempts[index];
        let probe = HalfOpen::new(
            from,
            attempt.target,
            attempt.way.signature().sequence(self.slot),
        );
        self.pending.insert(probe.from.port(), (index, probe));
        probe
    }

    fn receive(&mut self) -> Result<()> {
        sleep(POLL);
        for port in Vec::from_iter(self.dialers.values().flat_map(Dialer::answered)) {
            // Only a filter answers a probe to the outside.
            if self
                .pending
                .get(&port)
                .is_some_and(|(index, _)| !self.attempts[*index].way.is_confined())
            {
                self.end(port, Fate::Answered)?;
            }
        }
        for caught in self.observer.state.prober.caught()? {
            if let Some((index, _)) = self.pending.get(&caught.probe)
                && let Some(fate) = self.fate(&self.attempts[*index].way, &caught)
            {
                self.end(caught.probe, fate)?;
            }
        }
        self.queries.retain(|(_, socket)| {
            let mut response = [0; 1500];
            let length = socket.recv(&mut response).unwrap_or(0);
            dns::probed(&response[..length]).is_none_or(|(_, addresses)| addresses.is_empty())
        });
        Ok(())
    }

    fn fate(&self, way: &Way, caught: &Caught) -> Option<Fate> {
        let is_answer = caught.flags & ACK != 0;
        let is_reset = caught.flags & RST != 0;
        let entry = match way {
            Way::Port(entry) => entry,
            Way::Egress(_) if !is_answer => {
                let is_floating = self
                    .host
                    .floating
                    .iter()
                    .any(|(address, _)| *address == caught.source);
                return Some(if is_floating || self.host.is_local(caught.source) {
                    Fate::Answered
                } else {
                    Fate::Unmasked(caught.source)
                });
            }
            _ => return None,
        };
        let [input, output] = [caught.input, caught.output]
            .map(|index| self.host.link(index).map_or("", |link| &link.name));
        let is_of_backend = match entry.responder {
            Responder::Relay | Responder::Docker if caught.input == 0 => !is_reset,
            Responder::Docker => true,
            Responder::Relay | Responder::Backend => is_own_link(input),
        };
        Some(if !is_answer || !is_of_backend {
            Fate::Diverted
        } else if !entry.exits.iter().any(|it| it == output) {
            Fate::Astray(output.to_owned())
        } else if !is_reset {
            Fate::Answered
        } else if input == HOST_END || entry.responder == Responder::Docker {
            Fate::Refused
        } else {
            Fate::Reset
        })
    }

    /// Records the fate of a probe, and resets it in place of a fictitious client.
    fn end(&mut self, port: u16, fate: Fate) -> Result<()> {
        let Some((index, probe)) = self.pending.remove(&port) else {
            return Ok(());
        };
        if let Way::Port(entry) = &self.attempts[index].way {
            self.observer
                .state
                .prober
                .inject(entry.link, &probe, true)?;
        }
        self.record(index, fate);
        Ok(())
    }

    fn record(&mut self, index: usize, fate: Fate) {
        let losses = &mut self.losses[index];
        losses.count += usize::from(fate != Fate::Answered);
        if fate > losses.fate {
            losses.fate = fate;
        }
    }
}
