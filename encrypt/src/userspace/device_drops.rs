//! Reads how many frames the kernel has dropped at the full queue of a device.

use std::fs::File;
use std::io::{BufRead, BufReader};

use weft_netns::Netns;

/// Position of the dropped outgoing packets among a device's counters (proc_net(5)).
const TRANSMIT_DROPS: usize = 11;

/// Returns the counter of a device; `None` if it is gone.
///
/// Netlink would wait for the kernel's lock on all links, which the start of a container can hold for long.
pub(super) fn read(netns: &Netns, ifname: &str) -> Option<u64> {
    let table = netns.visit(|| File::open("/proc/thread-self/net/dev"));
    find(BufReader::new(table.ok()?.ok()?), ifname)
}

fn find(table: impl BufRead, ifname: &str) -> Option<u64> {
    table.lines().map_while(Result::ok).find_map(|line| {
        let counters = line.trim_start().strip_prefix(ifname)?.strip_prefix(':')?;
        counters
            .split_whitespace()
            .nth(TRANSMIT_DROPS)?
            .parse()
            .ok()
    })
}
