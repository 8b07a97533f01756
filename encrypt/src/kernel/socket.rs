//! The socket that passes received ESP to XFRM, and its receive offload.
//!
//! With `UDP_GRO` on the socket and the module `esp4_offload` (`esp6_offload`) loaded, the kernel opens packets
//! as the device delivers them, and merges the results. Without the module the option has no effect, so the
//! module may be loaded at any time. Policies, selectors and the guard examine the opened packets either way.
//!
//! - Before Linux 6.7 the option merges the ESP packets themselves, which destroys them. Later versions mishandle
//!   some packets until two fixes: [`has_offload`].
//! - Packets are opened before the prerouting hook, so `translation` would come too late for peers behind NAT.
//! - Clearing the option leaves the kernel's offload callback in place. Only a new socket has none.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::LazyLock;

use socket2::{Domain, Protocol, Socket, Type};
use weft_netns::{KernelVersion, Netns};

use crate::sys;

/// Whether the running kernel's offload works.
static HAS_OFFLOAD: LazyLock<bool> = LazyLock::new(|| has_offload(KernelVersion::running()));

/// Whether a release has "xfrm: Fix UDP GRO handling for some corner cases" and its correction, "xfrm: Set
/// transport header to fix UDP GRO handling". Distributions' own backports cannot be recognised.
fn has_offload(KernelVersion(version): KernelVersion) -> bool {
    version >= [6, 16, 0] || ([6, 12, 41]..[6, 13, 0]).contains(&version)
}

/// UDP socket at the VTEP address and the ESP port.
#[derive(Debug)]
pub(super) struct EncapSocket {
    socket: Socket,
    local: SocketAddr,
}

impl EncapSocket {
    /// Continues with the socket of an earlier process, or opens one without offload in this thread's namespace.
    pub(super) fn open(local: SocketAddr, handed: Option<OwnedFd>) -> io::Result<Self> {
        let socket = match handed {
            Some(fd) => Socket::from(fd),
            None => UdpSocket::bind(local)?.into(),
        };
        sys::take_esp_in_udp(socket.as_fd())?;
        Ok(Self { socket, local })
    }

    /// Whether [`Self::set_offload`] would replace the socket.
    pub(super) fn must_be_replaced(&self, is_wanted: bool) -> bool {
        !is_wanted && sys::has_udp_gro(self.socket.as_fd())
    }

    /// Enables the offload where the kernel supports it, or disables it. No packet is lost.
    pub(super) fn set_offload(&mut self, netns: &Netns, is_wanted: bool) -> io::Result<()> {
        match (sys::has_udp_gro(self.socket.as_fd()), is_wanted) {
            (false, true) if *HAS_OFFLOAD => sys::enable_udp_gro(self.socket.as_fd()),
            (true, false) => self.replace(netns),
            _ => Ok(()),
        }
    }

    /// Binds a new socket before it closes this one. Meanwhile, only this user's sockets can share the port.
    fn replace(&mut self, netns: &Netns) -> io::Result<()> {
        let domain = Domain::for_address(self.local);
        let new = netns.run(|| Socket::new(domain, Type::DGRAM, Some(Protocol::UDP)));
        let new = new.map_err(io::Error::other)??;
        sys::take_esp_in_udp(new.as_fd())?;
        new.set_reuse_port(true)?;
        self.socket.set_reuse_port(true)?;
        let bound = new.bind(&self.local.into()).map(|()| self.socket = new);
        self.socket.set_reuse_port(false).and(bound)
    }
}

impl AsFd for EncapSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl From<EncapSocket> for OwnedFd {
    fn from(socket: EncapSocket) -> Self {
        socket.socket.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offload_needs_both_fixes() {
        for release in ["6.12.41+deb13-amd64", "6.12.122", "6.16.0", "7.0\n"] {
            assert!(has_offload(KernelVersion::parse(release)), "{release}");
        }
        for release in [
            "5.14.0-570.el9.x86_64",
            "6.1.0-59-cloud-amd64",
            "6.8.0-60-generic",
            "6.12.0-55.el10.x86_64",
            "6.12.38+deb13-amd64",
            "6.14.0-41-generic",
            "",
        ] {
            assert!(!has_offload(KernelVersion::parse(release)), "{release}");
        }
    }
}
