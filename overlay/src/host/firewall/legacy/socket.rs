//! Socket options of `ip_tables` and `ip6_tables`. The only file of the crate with `unsafe`.

#![expect(
    unsafe_code,
    reason = "no safe interface passes a buffer to getsockopt(2)"
)]

use std::io;
use std::os::fd::AsRawFd;

use socket2::{Domain, Socket, Type};
use weft_netns::Family;

use super::table::{COUNTER_LEN, HOOKS, Image, invalid, u32_at};
use crate::host::firewall::chain::TABLE;

/// `IPT_SO_GET_INFO` and so on; IPv6 uses the same numbers.
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
const SET_REPLACE: i32 = 64;
const SET_ADD_COUNTERS: i32 = 65;
/// `XT_TABLE_MAXNAMELEN`.
const NAME_LEN: usize = 32;
/// Size of `struct ipt_getinfo`.
const INFO_LEN: usize = 84;
/// Size of the headers `struct ipt_get_entries` and `struct xt_counters_info`.
const HEADER_LEN: usize = 40;
/// Limit for the size of a table.
const TABLE_MAX: usize = 64 << 20;

/// Access to the table `filter` of one IP version.
pub(super) struct TableSocket {
    socket: Socket,
    level: i32,
}

impl TableSocket {
    pub(super) fn open(family: Family) -> io::Result<Self> {
        let (domain, level) = match family {
            Family::V4 => (Domain::IPV4, libc::IPPROTO_IP),
            Family::V6 => (Domain::IPV6, libc::IPPROTO_IPV6),
        };
        let socket = Socket::new(domain, Type::DGRAM, None)?;
        Ok(Self { socket, level })
    }

    /// Reads the table. Fails with `EAGAIN` if its size changes meanwhile.
    pub(super) fn read(&self) -> io::Result<Image> {
        let info = self.get(GET_INFO, request(&[], INFO_LEN)?)?;
        let field = |index: usize| u32_at(&info, NAME_LEN + 4 * index);
        let size = field(2 * HOOKS + 2)?;
        if size > TABLE_MAX {
            return Err(io::Error::other("the table is larger than 64 MiB"));
        }
        let mut entries = self.get(GET_ENTRIES, request(&[size], HEADER_LEN + size)?)?;
        let mut image = Image {
            hooks: field(0)?,
            count: field(2 * HOOKS + 1)?,
            entries: entries.split_off(HEADER_LEN),
            ..Image::default()
        };
        for hook in 0..HOOKS {
            image.starts[hook] = field(1 + hook)?;
            image.policies[hook] = field(1 + HOOKS + hook)?;
        }
        Ok(image)
    }

    /// Replaces a table of `count` entries, and returns their last counters.
    pub(super) fn replace(&self, image: &Image, count: usize) -> io::Result<Vec<u8>> {
        let mut counters = vec![0_u8; count * COUNTER_LEN];
        let head = [image.hooks, image.count, image.entries.len()];
        let fields = [&head[..], &image.starts, &image.policies, &[count]].concat();
        let mut bytes = request(&fields, NAME_LEN + 4 * fields.len())?;
        bytes.extend(counters.as_mut_ptr().expose_provenance().to_ne_bytes());
        bytes.resize(bytes.len().next_multiple_of(8), 0);
        bytes.extend(&image.entries);
        // SAFETY: the kernel writes `count` counters to the pointer, which has room for them.
        unsafe { self.set(SET_REPLACE, &bytes) }?;
        Ok(counters)
    }

    /// Adds to the counters of all entries.
    pub(super) fn add_counters(&self, counters: &[u8]) -> io::Result<()> {
        let mut bytes = request(&[counters.len() / COUNTER_LEN], HEADER_LEN)?;
        bytes.extend(counters);
        // SAFETY: the request contains no pointer.
        unsafe { self.set(SET_ADD_COUNTERS, &bytes) }
    }

    fn get(&self, option: i32, mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut len = libc::socklen_t::try_from(bytes.len()).map_err(|_| invalid())?;
        let (socket, buffer) = (self.socket.as_raw_fd(), bytes.as_mut_ptr().cast());
        // SAFETY: the kernel accesses at most `len` bytes of the buffer.
        let result = unsafe { libc::getsockopt(socket, self.level, option, buffer, &raw mut len) };
        nix::Error::result(result)?;
        Ok(bytes)
    }

    /// # Safety
    /// Pointers in the request must be valid for what the kernel writes to them.
    unsafe fn set(&self, option: i32, bytes: &[u8]) -> io::Result<()> {
        let len = libc::socklen_t::try_from(bytes.len()).map_err(|_| invalid())?;
        let (socket, buffer) = (self.socket.as_raw_fd(), bytes.as_ptr().cast());
        // SAFETY: the kernel reads at most `len` bytes of the buffer.
        let result = unsafe { libc::setsockopt(socket, self.level, option, buffer, len) };
        nix::Error::result(result)?;
        Ok(())
    }
}

/// Returns the table's name and 32-bit fields, padded to `len` bytes.
fn request(fields: &[usize], len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = TABLE.as_bytes().to_vec();
    bytes.resize(NAME_LEN, 0);
    for field in fields {
        bytes.extend(u32::try_from(*field).map_err(|_| invalid())?.to_ne_bytes());
    }
    bytes.resize(len, 0);
    Ok(bytes)
}
