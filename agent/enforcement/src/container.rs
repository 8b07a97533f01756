//! Reads and ends the TCP connections of a container.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use tracing::debug;
use weft_api::plugin::ContainerNamespace;
use weft_model::Endpoint;
use weft_netns::connections::{self, TcpConnection};
use weft_netns::conntrack::{Conntrack, Flow, Tuple};
use weft_netns::listeners::{IPPROTO_TCP, IPPROTO_UDP, listeners};
use weft_netns::{NamespaceIdentity, Netns, NetnsError};
use weft_policy::Port;
use weft_policy::gateway::GuardedContainer;

/// Returns the identity of an endpoint's namespace; `None` if it is not known yet.
pub(crate) fn identity(row: &Endpoint) -> Option<NamespaceIdentity> {
    (!row.attachment.is_reserved()).then_some(NamespaceIdentity {
        device: row.attachment.device,
        inode: row.attachment.inode,
    })
}

/// What an attempt to open a container's network namespace has found.
pub(crate) enum Namespace {
    Open(Netns),
    Ended,
    /// The container may still run.
    Unreadable,
}

impl Namespace {
    pub(crate) fn of_endpoint(row: &Endpoint) -> Self {
        let Some(wanted) = identity(row) else {
            return Self::Ended;
        };
        match Netns::open(Path::new(&row.attachment.path)) {
            Ok(netns) if netns.identity() == wanted => Self::Open(netns),
            Err(NetnsError::Open { source, .. }) if source.kind() != ErrorKind::NotFound => {
                Self::Unreadable
            }
            _ => Self::Ended,
        }
    }

    pub(crate) fn of_container(container: &GuardedContainer) -> Self {
        let mut described = container.docker.iter();
        let mut is_unreadable =
            described.any(|docker| docker.namespace == ContainerNamespace::Unreadable);
        for row in container.rows() {
            match Self::of_endpoint(row) {
                Self::Ended => {}
                Self::Unreadable => is_unreadable = true,
                open @ Self::Open(_) => return open,
            }
        }
        if is_unreadable {
            Self::Unreadable
        } else {
            Self::Ended
        }
    }
}

/// Opens the namespace of an endpoint, for work that the rules do not depend on.
pub(crate) fn open(row: &Endpoint) -> Option<Netns> {
    match Namespace::of_endpoint(row) {
        Namespace::Open(netns) => Some(netns),
        Namespace::Ended | Namespace::Unreadable => None,
    }
}

/// A connection as it appears outside its container.
#[derive(Debug)]
pub struct Connection {
    /// The side that has connected.
    pub client: SocketAddr,
    /// The other side; for a virtual IP, its backend.
    pub server: SocketAddr,
    /// Whether the container is the server.
    pub is_inbound: bool,
    socket: TcpConnection,
}

impl Connection {
    pub(crate) fn port(&self) -> Port {
        Port {
            protocol: IPPROTO_TCP,
            number: self.server.port(),
        }
    }

    /// Returns the container's end.
    pub fn local(&self) -> SocketAddr {
        self.socket.local
    }

    /// Whether neither side has closed it.
    pub fn is_open(&self) -> bool {
        self.socket.is_established
    }

    /// Makes the program see an error, and resets the peer. Without the kernel's support, the connection only falls silent.
    pub(crate) fn abort(&self, netns: &Netns) {
        // The program may not have read the last data of a closed connection yet.
        if self.is_open()
            && let Ok(Err(error)) = netns.visit(|| connections::destroy(&self.socket))
        {
            debug!(client = %self.client, server = %self.server, %error, "cannot reset a forbidden connection");
        }
    }
}

/// Lists the connections of a container. The side with a listener on its port is the server. Blocks.
///
/// # Errors
/// If the kernel does not list its sockets.
pub fn connections(netns: &Netns) -> Result<Vec<Connection>> {
    let mut sockets = netns.visit(connections::list)??;
    sockets.retain(|socket| !socket.local.ip().is_loopback());
    if sockets.is_empty() {
        return Ok(Vec::new());
    }
    let listening = netns.visit(|| listeners(IPPROTO_TCP))??;
    let listening: BTreeSet<u16> = listening.iter().map(|it| it.address.port()).collect();
    // A client's socket names the virtual IP, and its packets the backend.
    let mut backends = BTreeMap::new();
    Conntrack::open_in(netns)?.flows(|flow| {
        if flow.rewritten && flow.original.protocol == IPPROTO_TCP {
            backends.insert(ends(&flow.original), ends(&flow.reply).0);
        }
    })?;
    let describe = |socket: TcpConnection| {
        let (local, remote) = (socket.local, socket.remote);
        let is_inbound = listening.contains(&local.port());
        let (client, server) = if is_inbound {
            (remote, local)
        } else {
            (
                local,
                backends.get(&(local, remote)).copied().unwrap_or(remote),
            )
        };
        Connection {
            client,
            server,
            is_inbound,
            socket,
        }
    };
    Ok(sockets.into_iter().map(describe).collect())
}

/// Aborts the connections of an endpoint's container that have these clients and servers.
pub(crate) fn abort(row: &Endpoint, forbidden: &BTreeSet<(SocketAddr, SocketAddr)>) {
    let Some(netns) = open(row) else {
        return;
    };
    match connections(&netns) {
        Ok(all) => {
            // A server may have closed its listener.
            let is_forbidden = |it: &&Connection| {
                forbidden.contains(&(it.client, it.server))
                    || forbidden.contains(&(it.server, it.client))
            };
            all.iter()
                .filter(is_forbidden)
                .for_each(|it| it.abort(&netns));
        }
        Err(error) => debug!(endpoint = row.name, %error, "cannot read the sockets of a container"),
    }
}

/// Returns source and destination.
pub(crate) fn ends(tuple: &Tuple) -> (SocketAddr, SocketAddr) {
    [tuple.source, tuple.destination]
        .map(|end| SocketAddr::new(end.address, end.port))
        .into()
}

/// Returns the destination's port.
pub(crate) fn port_of(tuple: &Tuple) -> Port {
    Port {
        protocol: tuple.protocol,
        number: tuple.destination.port,
    }
}

/// Whether a flow may still carry data. The entries of protocols other than TCP and UDP only outlast their packets.
pub(crate) fn is_in_use(flow: &Flow) -> bool {
    /// The entry of a mere attempt to connect expires within this time.
    const ATTEMPT_TIMEOUT_S: u32 = 120;
    flow.original.protocol == IPPROTO_UDP || flow.is_open_tcp() && flow.left_s > ATTEMPT_TIMEOUT_S
}
