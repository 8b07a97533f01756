//! System calls and CPU instructions without a safe interface. The only file of the crate with `unsafe`.

#![expect(
    unsafe_code,
    reason = "ioctl, poll, epoll and processor-specific code have no safe interface here"
)]

use std::ffi::c_int;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::time::Duration;

/// Flags of `TUNSETIFF` (linux/if_tun.h).
pub(crate) mod flags {
    pub(crate) const TAP: u16 = 0x0002;
    pub(crate) const MULTI_QUEUE: u16 = 0x0100;
    pub(crate) const NO_PI: u16 = 0x1000;
    pub(crate) const VNET_HDR: u16 = 0x4000;
    /// The device must not exist yet.
    pub(crate) const EXCLUSIVE: u16 = 0x8000;
}

const TUNSETIFF: libc::Ioctl = 0x4004_54ca;
const TUNSETOFFLOAD: libc::Ioctl = 0x4004_54d0;
const TUNGETIFF: libc::Ioctl = 0x8004_54d2;
const TUNSETVNETHDRSZ: libc::Ioctl = 0x4004_54d8;
const TUNSETVNETLE: libc::Ioctl = 0x4004_54dc;

fn result(returned: c_int) -> io::Result<()> {
    if returned < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

fn request() -> libc::ifreq {
    // SAFETY: ifreq is plain old data, for which all zeros is valid.
    unsafe { std::mem::zeroed() }
}

fn request_for(ifname: &str) -> io::Result<libc::ifreq> {
    let mut ifr = request();
    // The last byte stays zero, as terminator.
    let room = ifr.ifr_name.len() - 1;
    if ifname.is_empty() || ifname.len() > room {
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    }
    for (to, from) in ifr.ifr_name.iter_mut().zip(ifname.bytes()) {
        *to = from as libc::c_char;
    }
    Ok(ifr)
}

/// Attaches a newly opened `/dev/net/tun` to the named device, as one of its queues.
pub(crate) fn attach(tun: &File, ifname: &str, flags: u16) -> io::Result<()> {
    let mut ifr = request_for(ifname)?;
    ifr.ifr_ifru.ifru_flags = flags.cast_signed();
    // SAFETY: TUNSETIFF reads and writes an ifreq, which lives until the call returns.
    result(unsafe { libc::ioctl(tun.as_raw_fd(), TUNSETIFF, &raw mut ifr) })
}

/// Returns the name of the queue's device; `EBADFD` if the device is gone.
pub(crate) fn ifname(tap: &File) -> io::Result<String> {
    let mut ifr = request();
    // SAFETY: TUNGETIFF writes an ifreq, which lives until the call returns.
    result(unsafe { libc::ioctl(tap.as_raw_fd(), TUNGETIFF, &raw mut ifr) })?;
    let name = ifr.ifr_name.iter().take_while(|byte| **byte != 0);
    Ok(name.map(|byte| char::from(*byte as u8)).collect())
}

/// Returns the hardware address of a queue's device, or of the named device in a socket's namespace.
///
/// A queue waits for the kernel's lock on all links, which the start of a container can hold for long. A socket does not.
pub(crate) fn hardware_address(fd: BorrowedFd<'_>, ifname: &str) -> io::Result<[u8; 6]> {
    let mut ifr = request_for(ifname)?;
    // SAFETY: SIOCGIFHWADDR writes an ifreq, which lives until the call returns.
    result(unsafe {
        libc::ioctl(
            fd.as_raw_fd(),
            libc::SIOCGIFHWADDR as libc::Ioctl,
            &raw mut ifr,
        )
    })?;
    // SAFETY: SIOCGIFHWADDR has written this member, and every bit pattern is valid.
    let address = unsafe { ifr.ifr_ifru.ifru_hwaddr.sa_data };
    let [a, b, c, d, e, f, ..] = address.map(|byte| byte as u8);
    Ok([a, b, c, d, e, f])
}

/// Sets the length of the header before every frame, and its byte order to little endian.
pub(crate) fn set_vnet_header(tap: &File, length: c_int) -> io::Result<()> {
    let little: c_int = 1;
    // SAFETY: both read an int, which lives until the call returns.
    result(unsafe { libc::ioctl(tap.as_raw_fd(), TUNSETVNETHDRSZ, &raw const length) })?;
    // SAFETY: as above.
    result(unsafe { libc::ioctl(tap.as_raw_fd(), TUNSETVNETLE, &raw const little) })
}

/// Sets the offloads (`TUN_F_*`) that the kernel may leave to the reader of its frames.
pub(crate) fn set_offload(tap: &File, offload: libc::c_ulong) -> io::Result<()> {
    // SAFETY: TUNSETOFFLOAD takes its argument by value.
    result(unsafe { libc::ioctl(tap.as_raw_fd(), TUNSETOFFLOAD, offload) })
}

/// Sets an option whose value is an int.
fn set_option(socket: BorrowedFd<'_>, level: c_int, option: c_int, value: c_int) -> io::Result<()> {
    let length = size_of::<c_int>() as libc::socklen_t;
    let pointer = (&raw const value).cast();
    // SAFETY: the option is an int of that length, which lives until the call returns.
    result(unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, pointer, length) })
}

/// Sets a buffer size of a socket by `SO_RCVBUFFORCE` or `SO_SNDBUFFORCE`, which no sysctl limits.
pub(crate) fn force_buffer(socket: BorrowedFd<'_>, option: c_int, bytes: c_int) -> io::Result<()> {
    set_option(socket, libc::SOL_SOCKET, option, bytes)
}

/// Stops the kernel from recording when a socket's datagrams arrive.
pub(crate) fn disable_timestamps(socket: BorrowedFd<'_>) -> io::Result<()> {
    set_option(socket, libc::SOL_SOCKET, libc::SO_TIMESTAMPNS, 0)
}

/// Lets the underlay fragment a socket's datagrams, or restores the options that `quinn_udp` has set.
pub(crate) fn allow_fragments(
    socket: BorrowedFd<'_>,
    is_ipv4: bool,
    allowed: bool,
) -> io::Result<()> {
    // IPv6 has the same values.
    let mode = if allowed {
        libc::IP_PMTUDISC_DONT
    } else {
        libc::IP_PMTUDISC_PROBE
    };
    if is_ipv4 {
        return set_option(socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, mode);
    }
    set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, mode)?;
    set_option(
        socket,
        libc::IPPROTO_IPV6,
        libc::IPV6_DONTFRAG,
        (!allowed).into(),
    )
}

/// Waits until a descriptor has one of its requested events (`POLLIN`, `POLLOUT`), or the time is over.
/// Returns the events of each descriptor. A signal ends the wait.
pub(crate) fn poll<const N: usize>(
    wanted: [(BorrowedFd<'_>, i16); N],
    timeout: Duration,
) -> io::Result<[i16; N]> {
    let mut fds = wanted.map(|(fd, events)| libc::pollfd {
        fd: fd.as_raw_fd(),
        events,
        revents: 0,
    });
    let timeout = c_int::try_from(timeout.as_millis()).unwrap_or(c_int::MAX);
    // SAFETY: the array has that many entries and lives until the call returns; the borrowed
    // descriptors are open until then.
    match result(unsafe { libc::poll(fds.as_mut_ptr(), N as libc::nfds_t, timeout) }) {
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok([0; N]),
        Err(error) => Err(error),
        Ok(()) => Ok(fds.map(|fd| fd.revents)),
    }
}

/// Sets `UDP_ENCAP_ESPINUDP`: the kernel consumes ESP (RFC 3948), and the socket receives the rest.
///
/// The socket also accepts IPv6 without a UDP checksum, because the rules for steered paths remove it.
pub(crate) fn take_esp_in_udp(socket: BorrowedFd<'_>) -> io::Result<()> {
    /// `UDP_ENCAP` and `UDP_ENCAP_ESPINUDP` (linux/udp.h).
    const ENCAPSULATION: c_int = 100;
    const ESP_IN_UDP: c_int = 2;
    set_option(socket, libc::IPPROTO_UDP, libc::UDP_NO_CHECK6_RX, 1)?;
    set_option(socket, libc::IPPROTO_UDP, ENCAPSULATION, ESP_IN_UDP)
}

/// Sets `UDP_GRO`.
pub(crate) fn enable_udp_gro(socket: BorrowedFd<'_>) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_UDP, libc::UDP_GRO, 1)
}

/// Whether `UDP_GRO` is set; `false` on kernels that cannot tell.
pub(crate) fn has_udp_gro(socket: BorrowedFd<'_>) -> bool {
    let (mut value, mut length): (c_int, _) = (0, size_of::<c_int>() as libc::socklen_t);
    let (fd, pointer) = (socket.as_raw_fd(), (&raw mut value).cast());
    // SAFETY: getsockopt writes an int and its length, which live until the call returns.
    let returned = unsafe {
        libc::getsockopt(
            fd,
            libc::IPPROTO_UDP,
            libc::UDP_GRO,
            pointer,
            &raw mut length,
        )
    };
    returned == 0 && value != 0
}

/// Returns the number of received packets that a socket has dropped (`SO_MEMINFO`).
pub(crate) fn socket_drops(socket: BorrowedFd<'_>) -> io::Result<u32> {
    const DROPS: usize = libc::SK_MEMINFO_DROPS as usize;
    let mut values = [0_u32; DROPS + 1];
    let mut length = size_of_val(&values) as libc::socklen_t;
    // SAFETY: getsockopt writes at most that many bytes and their length, which live until the call returns.
    result(unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_MEMINFO,
            values.as_mut_ptr().cast(),
            &raw mut length,
        )
    })?;
    Ok(values[DROPS])
}

/// Set of numbered descriptors that reports the readable ones (epoll(7)). A closed descriptor leaves the set.
#[derive(Debug)]
pub(crate) struct Epoll(OwnedFd);

impl Epoll {
    pub(crate) fn new() -> io::Result<Self> {
        // SAFETY: epoll_create1 takes its argument by value.
        let fd = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        result(fd)?;
        // SAFETY: the descriptor is new and has no other owner.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    pub(crate) fn add(&self, fd: BorrowedFd<'_>, number: u32) -> io::Result<()> {
        let mut event = libc::epoll_event {
            events: libc::EPOLLIN as u32,
            u64: number.into(),
        };
        let (epoll, fd) = (self.0.as_raw_fd(), fd.as_raw_fd());
        // SAFETY: epoll_ctl reads an event, which lives until the call returns.
        result(unsafe { libc::epoll_ctl(epoll, libc::EPOLL_CTL_ADD, fd, &raw mut event) })
    }

    pub(crate) fn remove(&self, fd: BorrowedFd<'_>) -> io::Result<()> {
        let (epoll, fd) = (self.0.as_raw_fd(), fd.as_raw_fd());
        let none = std::ptr::null_mut();
        // SAFETY: a removal reads no event (Linux 2.6.9 and later).
        result(unsafe { libc::epoll_ctl(epoll, libc::EPOLL_CTL_DEL, fd, none) })
    }

    /// Returns the numbers of readable or broken descriptors. If there are more than `N`, the next call
    /// returns the remaining ones first.
    pub(crate) fn ready<'n, const N: usize>(&self, numbers: &'n mut [u32; N]) -> &'n [u32] {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; N];
        let (room, epoll) = (N as c_int, self.0.as_raw_fd());
        // SAFETY: the array has that many entries and lives until the call returns.
        let count = unsafe { libc::epoll_wait(epoll, events.as_mut_ptr(), room, 0) };
        // `epoll_wait` fails only for invalid arguments.
        let count = usize::try_from(count).unwrap_or(0);
        for (number, event) in numbers.iter_mut().zip(&events) {
            *number = event.u64 as u32;
        }
        numbers.get(..count).unwrap_or_default()
    }
}

impl AsFd for Epoll {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Runs `work` with 32-byte vectors if the CPU has them. Only code that is inlined here uses them.
pub(crate) fn with_wide_vectors<T>(work: impl FnOnce() -> T) -> T {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx2")]
        fn wide<T>(work: impl FnOnce() -> T) -> T {
            work()
        }
        if std::arch::is_x86_feature_detected!("avx2") {
            // SAFETY: the CPU supports the instructions of this function.
            return unsafe { wide(work) };
        }
    }
    work()
}
