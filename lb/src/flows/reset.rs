//! Resets the clients of connections whose backend is gone.
//!
//! A client accepts only a reset with the right sequence number, which connection tracking does not reveal. So a
//! segment in the backend's name makes the client send an acknowledgement, and a temporary table rejects that:
//!
//! ```text
//! table inet weft-resets-1 {
//!     set clients4 { type ipv4_addr . inet_service . ipv4_addr . inet_service }
//!     chain prerouting { ip saddr . tcp sport . ip daddr . tcp dport @clients4 reject with tcp reset }
//! }
//! ```
//!
//! Both segments pass the flow's own translation and reply routing, so they take the way of the backend's packets.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};

use weft_netns::challenge::Challenger;
use weft_netns::conntrack::Flow;
use weft_netns::nft::condition::{is_family, is_tcp};
use weft_netns::nft::{
    Chain, Expr, Hook, KeyType, Map, MapTarget, OwnedTable, Register, Rule, TableContent, priority,
};
use weft_netns::{Netns, octets};

use crate::layout::padded;
use crate::spec::Family;

/// Keys per transaction. They fit into a socket's default buffer, which a user namespace cannot enlarge.
const KEYS_AT_ONCE: usize = 1024;
const HOOKS: [(&str, Hook); 2] = [("prerouting", Hook::PREROUTING), ("output", Hook::OUTPUT)];

/// Answers the next segments of some clients with a reset, until it is dropped.
#[derive(Debug)]
pub struct Reset(Option<OwnedTable>);

impl Reset {
    /// Challenges the clients of those flows that may still wait for their server. Returns `None` if there are none.
    /// After an error, they learn of the end only when they send.
    pub(super) fn start(netns: &Netns, flows: &[Flow]) -> Option<Self> {
        let waits = |flow: &&Flow| flow.is_open_tcp() && flow.replied && !flow.closed_by_server;
        let waiting: Vec<&Flow> = flows.iter().filter(waits).collect();
        if waiting.is_empty() {
            return None;
        }
        let started = Self::challenge(netns, &waiting);
        let warn = |error: &io::Error| tracing::warn!(%error, "cannot reset the clients of a removed backend");
        started.inspect_err(warn).ok()
    }

    fn challenge(netns: &Netns, flows: &[&Flow]) -> io::Result<Self> {
        // Several threads may reset clients in one namespace.
        static NUMBER: AtomicU32 = AtomicU32::new(1);
        let name = format!("weft-resets-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        let table = OwnedTable::open_in(netns, &name).map_err(io::Error::other)?;
        let mut reset = Self(None);
        let table = reset.0.insert(table.temporary());
        table.reconcile(&content(&name)).map_err(io::Error::other)?;
        for family in Family::ALL {
            let is_its = |flow: &&Flow| Family::of(flow.reply.source.address) == family;
            let flows: Vec<&Flow> = flows.iter().copied().filter(is_its).collect();
            for part in flows.chunks(KEYS_AT_ONCE) {
                let keys: Vec<Vec<u8>> = part.iter().map(|flow| key(flow)).collect();
                let mut batch = table.batch();
                batch.add_elements(&name, set(family), &keys);
                table.commit(batch).map_err(io::Error::other)?;
                let challenger = netns
                    .visit(|| Challenger::open(family))
                    .map_err(io::Error::other)??;
                send(&challenger, part);
            }
        }
        Ok(reset)
    }
}

impl Drop for Reset {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.0.take().map(OwnedTable::discard) {
            tracing::debug!(%error, "cannot remove the table that resets clients");
        }
    }
}

/// Skips clients without a route. Ends if the socket stays full, because each further segment would wait as long.
fn send(challenger: &Challenger, flows: &[&Flow]) {
    for flow in flows {
        let sent = challenger.send(flow.reply.source.into(), flow.reply.destination.into());
        if sent.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return;
        }
    }
}

const fn set(family: Family) -> &'static str {
    match family {
        Family::V4 => "clients4",
        Family::V6 => "clients6",
    }
}

/// Encodes the addresses and ports of the client's segments.
fn key(flow: &Flow) -> Vec<u8> {
    let ends = [flow.original.source, flow.original.destination];
    let fields =
        ends.map(|end| [&octets(end.address)[..], &padded(&end.port.to_be_bytes())].concat());
    fields.concat()
}

fn content(table: &str) -> TableContent {
    let mut content = TableContent::default();
    for (chain, hook) in HOOKS {
        // After connection tracking, which the reset needs to find its way, and before destination NAT.
        content
            .chains
            .push(Chain::new(table, chain).at("filter", hook, priority::MANGLE));
        content
            .rules
            .extend(Family::ALL.map(|family| Rule::new(table, chain, reject(family))));
    }
    for family in Family::ALL {
        let end = [KeyType::address(family), KeyType::PORT];
        content.maps.push(Map::new(
            table,
            set(family),
            &end.repeat(2),
            MapTarget::Nothing,
        ));
    }
    content
}

fn reject(family: Family) -> Vec<Expr> {
    let address = family.address_len() / 4;
    let mut exprs = [is_family(family), is_tcp()].concat();
    exprs.extend([
        Register::slot(0).source_address(family),
        Register::slot(address).source_port(),
        Register::slot(address + 1).destination_address(family),
        Register::slot(2 * address + 1).destination_port(),
        Register::slot(0).is_in(set(family)),
        Expr::RejectReset,
    ]);
    exprs
}
