//! The table `filter` of iptables-legacy. The kernel can only replace it as a whole.

mod entry;
mod socket;
mod table;

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;

use weft_netns::Family;

use self::socket::TableSocket;
use self::table::LegacyTable;
use super::chain::{ChainChange, TABLE};

/// File that iptables locks between reading and replacing a table.
const LOCK: &str = "/run/xtables.lock";

/// Reads the table, if it exists.
pub(super) fn read(family: Family) -> io::Result<Option<LegacyTable>> {
    // Asking the kernel for a missing table would create it.
    let names = fs::read_to_string(match family {
        Family::V4 => "/proc/thread-self/net/ip_tables_names",
        Family::V6 => "/proc/thread-self/net/ip6_tables_names",
    });
    let names = match names {
        // The module is not loaded.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        names => names?,
    };
    if !names.lines().any(|name| name == TABLE) {
        return Ok(None);
    }
    let socket = TableSocket::open(family)?;
    let image = socket.read().or_else(|_| socket.read())?;
    LegacyTable::decode(family, &image).map(Some)
}

/// Changes weft's chain. All other rules keep their counters. Fails if another program holds the lock.
pub(super) fn apply(family: Family, change: &ChainChange) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let lock = options.append(true).create(true).mode(0o600).open(LOCK)?;
    lock.try_lock()
        .map_err(|error| io::Error::other(format!("cannot lock {LOCK}: {error}")))?;
    let socket = TableSocket::open(family)?;
    let before = socket.read()?;
    let mut table = LegacyTable::decode(family, &before)?;
    table.change(change);
    let counters = socket.replace(&table.encode()?, before.count)?;
    socket.add_counters(&table.carry_over(&counters))
}
