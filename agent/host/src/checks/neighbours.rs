//! Reads how often the kernel has refused neighbour entries. Containers' ARP and neighbour entries count towards
//! one limit per IP version for all network namespaces of the host.

use std::fs;

/// Limits of a host without many containers are far below this value.
const SUFFICIENT: u32 = 32768;

/// A full neighbour table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FullTable {
    /// Sysctl with the limit.
    pub(super) setting: String,
    pub(super) limit: u32,
    pub(super) refused: u64,
}

/// Returns the tables that were full since the last boot and still have a low limit.
pub(super) fn full() -> Vec<FullTable> {
    let tables = [("arp_cache", "ipv4"), ("ndisc_cache", "ipv6")];
    let full = tables.into_iter().filter_map(|(statistics, version)| {
        let text = fs::read_to_string(format!("/proc/net/stat/{statistics}")).ok()?;
        let setting = format!("net.{version}.neigh.default.gc_thresh3");
        let limit = fs::read_to_string(format!("/proc/sys/{}", setting.replace('.', "/"))).ok()?;
        let limit = limit.trim().parse().ok()?;
        let refused = refused(&text);
        (refused > 0 && limit < SUFFICIENT).then_some(FullTable {
            setting,
            limit,
            refused,
        })
    });
    full.collect()
}

/// Adds up the column `table_fulls`, which has a hexadecimal number for each processor.
fn refused(statistics: &str) -> u64 {
    let mut lines = statistics.lines().map(str::split_whitespace);
    let mut names = lines.next().into_iter().flatten();
    let Some(column) = names.position(|name| name == "table_fulls") else {
        return 0;
    };
    let cells = lines.filter_map(|mut line| line.nth(column));
    cells
        .filter_map(|cell| u64::from_str_radix(cell, 16).ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_of_all_processors_are_added() {
        let text =
            "entries  allocs table_fulls\n0000000e 00009643 0000000a\n0000000e 00007e51 00000001\n";
        assert_eq!(refused(text), 11);
        assert_eq!(refused("entries allocs\n1 2\n"), 0);
    }
}
