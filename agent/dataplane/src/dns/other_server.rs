//! Queries to a container's other DNS server, Docker's.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use socket2::{Domain, Socket, Type};
use tokio::task::block_in_place;
use weft_base::mutex;
use weft_lb::dns::{ForwardedQuery, MARK, QueryKey};
use weft_netns::Netns;

/// The other DNS server of one container.
#[derive(Debug)]
pub(super) struct OtherServer {
    netns: Arc<Netns>,
    /// Queries in progress.
    sent: Mutex<Vec<QueryKey>>,
}

/// A query in progress.
pub(super) struct SentQuery<'a> {
    server: &'a OtherServer,
    key: QueryKey,
}

impl OtherServer {
    pub(super) fn new(netns: Arc<Netns>) -> Self {
        let sent = Mutex::default();
        Self { netns, sent }
    }

    /// Returns the container's namespace.
    pub(super) fn netns(&self) -> &Netns {
        &self.netns
    }

    /// Registers a query that is sent with this message id.
    pub(super) fn sending(&self, query: &ForwardedQuery, id: u16) -> SentQuery<'_> {
        let key = query.key_with(id);
        self.sent().push(key.clone());
        SentQuery { server: self, key }
    }

    /// Whether the other server has returned this query: `docker run --dns 127.0.0.11` makes it do so with
    /// external names.
    pub(super) fn has_returned(&self, query: &ForwardedQuery) -> bool {
        self.sent().contains(&query.key())
    }

    /// Opens an IPv4 socket in the container whose packets pass to the other server.
    pub(super) fn socket(&self, kind: Type) -> io::Result<Socket> {
        let opened = block_in_place(|| self.netns.socket(Domain::IPV4, kind, None));
        let socket = opened.map_err(io::Error::other)?;
        socket.set_mark(MARK)?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }

    fn sent(&self) -> MutexGuard<'_, Vec<QueryKey>> {
        // Every change leaves the list consistent, so a poisoned lock is usable.
        mutex::lock(&self.sent)
    }
}

impl Drop for SentQuery<'_> {
    fn drop(&mut self) {
        let mut sent = self.server.sent();
        if let Some(index) = sent.iter().position(|key| *key == self.key) {
            sent.swap_remove(index);
        }
    }
}
