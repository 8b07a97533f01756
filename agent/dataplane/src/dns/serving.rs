//! Keeps the server of a container listening on its addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use tokio::task::AbortHandle;
use weft_base::task::spawn;
use weft_lb::dns::{OWN_ADDRESS, PORT, ReplySocket};
use weft_netns::Netns;

use super::PlaceSpec;
use super::precedence::PrecedenceWatch;
use super::server::{DnsContext, DnsServer};
use super::sites::Site;
use super::sockets::{Sockets, UdpChannel};
use super::steering::Steering;

/// Handle to a running server. Dropping it stops the server.
#[derive(Debug)]
pub(super) struct Serving {
    pub(super) server: Arc<DnsServer>,
    /// Dropped before the sockets, so that Docker's server answers before this one stops.
    pub(super) precedence: PrecedenceWatch,
    /// The usual address, and [`PlaceSpec::further`].
    addresses: BTreeMap<Ipv4Addr, Listening>,
    netns: Arc<Netns>,
}

impl Serving {
    /// Starts the server on the usual address, with a predecessor's sockets or new ones. Must be called inside a tokio
    /// runtime. Blocks for some milliseconds.
    pub(super) fn start(
        shared: &Arc<DnsContext>,
        key: &str,
        place: &PlaceSpec,
        site: Arc<Site>,
        adopted: Option<Sockets>,
    ) -> Result<Self, String> {
        let netns = Arc::new(super::find(place)?);
        let server = DnsServer::new(shared, netns.clone(), site);
        // NAT leads queries here at once, and the server must know by then where to forward them.
        server.set_other_server(place.of_docker);
        let usual = Listening::start(&server, &netns, OWN_ADDRESS, adopted)?;
        Ok(Self {
            addresses: [(OWN_ADDRESS, usual)].into(),
            precedence: PrecedenceWatch::start(
                (key, place.of_docker),
                &netns,
                &server,
                &shared.precedence,
            ),
            server,
            netns,
        })
    }

    /// Adds an address, unless the server has it.
    pub(super) fn listen(
        &mut self,
        address: Ipv4Addr,
        adopted: Option<Sockets>,
    ) -> Result<(), String> {
        if !self.addresses.contains_key(&address) {
            let listening = Listening::start(&self.server, &self.netns, address, adopted)?;
            self.addresses.insert(address, listening);
        }
        Ok(())
    }

    /// Returns the sockets of each address. The usual one is the lowest, and comes first.
    pub(super) fn sockets(&self) -> impl Iterator<Item = &Sockets> {
        self.addresses.values().map(|it| &it.sockets)
    }

    /// Leaves the container's tables to a successor process.
    pub(super) fn hand_over(&mut self) {
        self.precedence.hand_over();
        self.addresses
            .values_mut()
            .for_each(|it| it.steering.hand_over());
    }
}

/// The sockets of one address, which are served until this is dropped.
#[derive(Debug)]
struct Listening {
    steering: Steering,
    sockets: Sockets,
    _tasks: SocketTasks,
}

impl Listening {
    fn start(
        server: &Arc<DnsServer>,
        netns: &Netns,
        address: Ipv4Addr,
        adopted: Option<Sockets>,
    ) -> Result<Self, String> {
        let failed = |error: io::Error| format!("cannot serve port {PORT} of {address}: {error}");
        let sockets = adopted
            .map_or_else(|| Sockets::open(netns, address), Ok)
            .map_err(failed)?;
        let (steering, replies) = Steering::start(netns, &sockets).map_err(failed)?;
        Ok(Self {
            steering,
            _tasks: SocketTasks::start(server, &sockets, replies),
            sockets,
        })
    }
}

/// Answers queries until it is dropped.
#[derive(Debug)]
struct SocketTasks([AbortHandle; 2]);

impl SocketTasks {
    fn start(server: &Arc<DnsServer>, sockets: &Sockets, replies: Option<ReplySocket>) -> Self {
        let queries = sockets.udp.clone();
        let datagrams = spawn(
            server
                .clone()
                .datagrams(Arc::new(UdpChannel { queries, replies })),
        );
        let streams = spawn(server.clone().streams(sockets.tcp.clone()));
        Self([datagrams.abort_handle(), streams.abort_handle()])
    }
}

impl Drop for SocketTasks {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}
