//! TAP devices: the tunnel device, which exchanges VXLAN datagrams with the kernel, and the ports of the
//! networks' bridges.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use crate::offload::vnet::VnetLayout;
use crate::sys::{self, flags};

/// Name of the tunnel device.
pub const IFNAME: &str = "wf-esp";
/// Name of the device of [`DeviceForm::Port`](crate::datapath::DeviceForm::Port) in a network's sandbox.
pub const PORT_IFNAME: &str = "esp0";
/// Longest frame, including its header: Ethernet and an IP packet of 65,535 bytes.
pub(super) const LONGEST_READ: usize = VnetLayout::LONGEST + 14 + 65_535;
/// Header before frames of ports: the default of a TAP.
pub(super) const PORT_LAYOUT: VnetLayout = VnetLayout::Basic;

/// `TUN_F_*` (linux/if_tun.h): checksums, segmentation of TCP, ECN and UDP inside and outside of
/// UDP tunnels, with and without checksum of the outer UDP header. Not `TUN_F_UFO`.
const TUNNEL: libc::c_ulong = 0x1ef;
/// Checksums, segmentation of TCP, ECN.
const TCP: libc::c_ulong = 0x0f;
/// Checksums, segmentation of TCP and UDP, ECN (Linux 6.2 and later).
const TCP_AND_UDP: libc::c_ulong = 0x6f;

/// One queue of a device, which exists until its last queue is closed.
#[derive(Debug)]
pub(super) struct Tap(File);

impl Tap {
    /// Creates the tunnel device in this thread's network namespace, and opens its queues.
    pub(super) fn open(queues: usize) -> Result<Vec<Self>, (&'static str, io::Error)> {
        (0..queues)
            .map(|queue| Self::open_queue(IFNAME, queue == 0))
            .collect()
    }

    /// Opens one queue of the named device; the first one creates the device.
    pub(super) fn open_queue(ifname: &str, first: bool) -> Result<Self, (&'static str, io::Error)> {
        let tap = Self::attach(ifname, first, VnetLayout::Tunnel)?;
        sys::set_offload(&tap.0, TUNNEL).map_err(|error| {
            (
                "enable segmentation of UDP tunnels (Linux 6.17 and later)",
                error,
            )
        })?;
        Ok(tap)
    }

    /// Creates the port in this thread's network namespace, and opens its queues. Also returns whether it
    /// carries GSO packets of UDP.
    pub(super) fn open_port(queues: usize) -> Result<(Vec<Self>, bool), (&'static str, io::Error)> {
        let mut taps = Vec::new();
        let mut udp = true;
        for queue in 0..queues {
            let tap = Self::attach(PORT_IFNAME, queue == 0, PORT_LAYOUT)?;
            udp = udp && sys::set_offload(&tap.0, TCP_AND_UDP).is_ok();
            if !udp {
                sys::set_offload(&tap.0, TCP)
                    .map_err(|error| ("enable segmentation of TCP", error))?;
            }
            taps.push(tap);
        }
        Ok((taps, udp))
    }

    fn attach(
        ifname: &str,
        first: bool,
        layout: VnetLayout,
    ) -> Result<Self, (&'static str, io::Error)> {
        let tun = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open("/dev/net/tun")
            .map_err(|error| ("open /dev/net/tun", error))?;
        let exclusive = if first { flags::EXCLUSIVE } else { 0 };
        let kind = flags::TAP | flags::NO_PI | flags::VNET_HDR | flags::MULTI_QUEUE;
        sys::attach(&tun, ifname, kind | exclusive)
            .map_err(|error| ("create the device, or it already exists", error))?;
        sys::set_vnet_header(&tun, layout.length() as libc::c_int)
            .map_err(|error| ("set the length of the virtio header", error))?;
        Ok(Self(tun))
    }

    /// Continues with a queue of another process.
    pub(super) fn adopt(fd: OwnedFd) -> io::Result<Self> {
        let file = File::from(fd);
        sys::ifname(&file)?;
        Ok(Self(file))
    }

    /// Reads a frame with its header; `WouldBlock` when there is none. The kernel discards what exceeds `buffer`.
    pub(super) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.0).read(buffer)
    }

    /// Writes a frame with its header, which consists of these parts.
    pub(super) fn write(&self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        (&self.0).write_vectored(parts).map(|_| ())
    }

    /// Returns the device's own address, the destination of frames to the kernel.
    pub(super) fn hardware_address(&self) -> io::Result<[u8; 6]> {
        sys::hardware_address(self.as_fd(), IFNAME)
    }
}

impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<Tap> for OwnedFd {
    fn from(tap: Tap) -> Self {
        tap.0.into()
    }
}
