//! Partitions of the underlay: hosts drop each other's packets before any firewall sees them.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};

use crate::cluster::Cluster;

/// Creates or empties the filter of a host.
const FILTER: &str = "add table ip cut; \
                      add chain ip cut in { type filter hook prerouting priority -400; }; \
                      flush chain ip cut in";

/// Pairs of host numbers: the first host drops the packets of the second.
pub type Cuts = BTreeSet<(usize, usize)>;

/// Returns the pairs of different hosts for which `is_cut` holds.
pub fn cuts(hosts: usize, is_cut: impl Fn(usize, usize) -> bool) -> Cuts {
    let pairs = (1..=hosts).flat_map(|to| (1..=hosts).map(move |from| (to, from)));
    let pairs = pairs.filter(|&(to, from)| to != from && is_cut(to, from));
    pairs.collect()
}

/// Replaces the partition of the first `hosts` hosts, on all of them at once.
pub fn set(cluster: &Cluster, hosts: usize, cuts: &Cuts) -> Result<()> {
    let filter = |host: usize| {
        let mut rules = FILTER.to_owned();
        for (_, from) in cuts.iter().filter(|(to, _)| *to == host) {
            let from = cluster.host(*from)?.address();
            rules += &format!("; add rule ip cut in ip saddr {from} drop");
        }
        cluster.sh(host, &["nft", &rules]).map(drop)
    };
    std::thread::scope(|scope| {
        let threads = (1..=hosts).map(|host| scope.spawn(move || filter(host)));
        let threads: Vec<_> = threads.collect();
        { threads.into_iter() }
            .try_for_each(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}

/// Ends the partition of the first `hosts` hosts.
pub fn end(cluster: &Cluster, hosts: usize) -> Result<()> {
    set(cluster, hosts, &Cuts::new())
}
