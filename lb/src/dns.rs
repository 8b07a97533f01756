//! DNS server for containers (RFC 1034, RFC 1035): names of networks and services.
//!
//! The core of a server, without clock or random numbers, and without sockets except in [`Datagrams`]:
//!
//! - [`Zone`]: names of one network. [`ContainerZones`]: zones of one container.
//! - [`resolve`]: answers a packet, or returns a [`ForwardedQuery`] to forward.
//! - [`Datagrams`]: receives and sends batches of packets.
//! - [`Exchange`]: forwards a query to the host's resolvers, which [`ResolvConf`] lists.
//! - [`Budget`]: limits the forwarded queries of one container.
//! - [`DnsPrecedence`]: answers before another server in the container, Docker's, which then gets all names
//!   that no zone has.
//! - [`probe`]: asks that server whether a private network of the container has a name of the zones.
//!
//! Names that exist in a zone, or did recently, are never forwarded to the host's resolvers. Unknown names are,
//! even below a network's name: `dev` is also a top-level domain. Names that a container could have get a fast
//! negative response, regardless of the state of the host's resolvers.
//!
//! The `domain` crate implements the wire format.

mod budget;
mod datagrams;
mod exchange;
mod forwarded;
mod negative;
mod packet;
mod pods;
mod precedence;
mod private;
mod process_table;
mod records;
mod redirect;
mod reply_socket;
mod resolv_conf;
#[cfg(test)]
mod tests;
mod zones;

pub use budget::Budget;
pub use datagrams::{Datagrams, send_responses};
pub use exchange::{Exchange, ExchangeStep, RetryPolicy};
pub use forwarded::QueryKey;
pub use packet::{DnsTransport, ForwardedQuery, QueryOutcome, ResponseKind, resolve};
pub use pods::{is_pod_name, pod_name};
pub use precedence::{DnsPrecedence, MARK, has_legacy_nat, remove_leftovers};
pub use private::{barrier, probe, probed};
pub use records::Records;
pub use redirect::DnsRedirect;
pub use reply_socket::ReplySocket;
pub use resolv_conf::{NameServer, OWN_ADDRESS, ResolvConf, address_for};
pub use zones::{ContainerZones, SrvTarget, Zone};

/// Port of the DNS server, for UDP and TCP.
pub const PORT: u16 = 53;
/// Ports to which the server's sockets may be bound, so that the container can bind [`PORT`]. They are unassigned, and
/// above the usual ephemeral ports. A restarted server takes the same one, to which tracked flows may still lead.
pub const BOUND_PORTS: std::ops::Range<u16> = 61_053..61_117;
/// Maximum length of a query in bytes. Queries with many options have only some hundred.
pub const QUERY_MAX: usize = 4096;
/// TTL of records in a zone, in seconds.
pub const TTL_S: u32 = 5;
/// Maximum length of a UDP response, and the advertised EDNS buffer size, in bytes. These packets never leave
/// the host, so size causes no loss.
pub const UDP_MAX: u16 = 4096;
/// EDNS buffer size advertised to upstream resolvers, in bytes: avoids fragmentation on all common paths.
pub const UPSTREAM_UDP_MAX: u16 = 1232;
/// Maximum length of a TCP message in bytes (RFC 1035 section 4.2.2).
pub const TCP_MAX: u16 = u16::MAX;
