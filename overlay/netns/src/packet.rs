//! Packet sockets. The only file of the crate with `unsafe`.

#![expect(unsafe_code, reason = "no safe interface creates a `sockaddr_ll`")]

use std::io;

use socket2::{Domain, SockAddr, Socket, Type};

/// Sends frames through one interface and receives none.
#[derive(Debug)]
pub struct FrameSender(Option<Socket>);

impl FrameSender {
    /// Opens a socket for an interface of the calling thread's namespace.
    ///
    /// # Errors
    /// If there is no such interface, or the process lacks `CAP_NET_RAW`.
    pub fn open(interface: u32) -> io::Result<Self> {
        // Without a protocol, the socket receives nothing.
        let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
        let index = i32::try_from(interface).map_err(|_| io::ErrorKind::NotFound)?;
        // SAFETY: the storage is zeroed, aligned, and large enough for every address type of the kernel.
        let ((), address) = unsafe {
            SockAddr::try_init(|storage, length| {
                let address = &mut *storage.cast::<libc::sockaddr_ll>();
                address.sll_family = libc::AF_PACKET as libc::sa_family_t;
                address.sll_ifindex = index;
                *length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
                Ok(())
            })
        }?;
        socket.bind(&address)?;
        Ok(Self(Some(socket)))
    }

    /// Sends an Ethernet frame.
    ///
    /// # Errors
    /// Those of send(2).
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        let socket = self.0.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        socket.send(frame).map(drop)
    }
}

impl Drop for FrameSender {
    /// Closes the socket on another thread, because the kernel waits for an RCU grace period: about 10 ms.
    fn drop(&mut self) {
        crate::close_later(self.0.take());
    }
}
