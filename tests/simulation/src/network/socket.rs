//! One host's view of the network in memory.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use weft_base::mutex::lock;
use weft_transport::{HostNetwork, PortCheck};

use super::{Datagram, HostIndex, Network, Port};

/// The network as the control plane of one host uses it.
#[derive(Debug)]
pub(crate) struct HostInterface {
    pub(crate) network: Network,
    pub(crate) host: HostIndex,
}

impl HostInterface {
    fn address(&self) -> IpAddr {
        self.network.wires().hosts[self.host].address
    }
}

impl HostNetwork for HostInterface {
    fn bind(&self, mut listen: SocketAddr, _: usize) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        if listen.port() == 0 {
            listen.set_port(fastrand::u16(32_768..));
        }
        let port = Port {
            host: self.host,
            number: listen.port(),
        };
        let (sender, receiver) = unbounded_channel();
        let mut wires = self.network.wires();
        if wires
            .sockets
            .get(&port)
            .is_some_and(|socket| !socket.is_closed())
        {
            return Err(ErrorKind::AddrInUse.into());
        }
        wires.sockets.insert(port, sender);
        Ok(Arc::new(Socket {
            network: self.network.clone(),
            port,
            listen,
            received: Mutex::new(receiver),
        }))
    }

    fn source_towards(&self, _: SocketAddr) -> Option<IpAddr> {
        Some(self.address())
    }

    fn has_address(&self, ip: IpAddr) -> bool {
        self.address() == ip
    }

    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Vec<IpAddr>> {
        let found = self.network.wires().names.get(name).copied();
        Box::pin(async move { found.into_iter().collect() })
    }

    fn check_port(&self, _: PortCheck) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(async { Err(ErrorKind::Unsupported.into()) })
    }
}

#[derive(Debug)]
struct Socket {
    network: Network,
    port: Port,
    listen: SocketAddr,
    received: Mutex<UnboundedReceiver<Datagram>>,
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.network
            .send(self.port, transmit.destination, transmit.contents);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let datagram = ready!(lock(&self.received).poll_recv(cx)).ok_or(ErrorKind::BrokenPipe)?;
        let len = datagram.payload.len();
        buffers[0][..len].copy_from_slice(&datagram.payload);
        meta[0] = RecvMeta {
            addr: datagram.source,
            len,
            stride: len,
            ..RecvMeta::default()
        };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.listen)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
