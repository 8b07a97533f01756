//! Lets a manager behind NAT show its address to a host that wants to join.
//!
//! The manager sends datagrams from its control port, which opens its router for that host. The host dials their
//! source. They prove nothing, so the host still verifies the manager's certificate before it sends its token.

use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;

use quinn::AsyncUdpSocket;
use quinn::udp::{RecvMeta, Transmit};
use weft_model::CaDigest;

use super::{BindError, Transport, plain, socket};
use crate::HostNetwork;

/// Its first byte keeps QUIC from taking it for a packet (RFC 9000 section 17.3).
const PREFIX: &[u8] = b"\0weft knock 1";
/// Size of the socket's buffers, and room for one datagram.
const BUFFER: usize = 1 << 16;

fn knock_of(cluster: &CaDigest) -> Vec<u8> {
    [PREFIX, &cluster.0].concat()
}

impl Transport {
    /// Sends one knock for the cluster with this certificate authority.
    ///
    /// # Errors
    /// If the socket's buffer is full.
    pub fn knock(&self, to: SocketAddr, cluster: &CaDigest) -> io::Result<()> {
        let socket = &self.core.socket;
        socket.try_send(&Transmit {
            destination: socket.as_own_version(to),
            ecn: None,
            contents: &knock_of(cluster),
            segment_size: None,
            src_ip: None,
        })
    }

    /// Listens at an address until a knock for this cluster arrives, and returns its source.
    ///
    /// # Errors
    /// If the port cannot be opened or read.
    pub async fn await_knock(
        host: &dyn HostNetwork,
        listen: SocketAddr,
        cluster: &CaDigest,
    ) -> Result<SocketAddr, BindError> {
        let socket = socket::open(host, listen, BUFFER)?;
        let expected = knock_of(cluster);
        let mut buffer = vec![0; BUFFER];
        let mut meta = [RecvMeta::default()];
        loop {
            poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta))
                .await
                .map_err(|source| BindError::Io {
                    addr: listen,
                    source,
                })?;
            let [RecvMeta { addr, len, .. }] = meta;
            if buffer[..len].starts_with(&expected) {
                return Ok(plain(addr));
            }
        }
    }
}
