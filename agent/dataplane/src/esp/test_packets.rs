//! Sends the packets of ESP tests, and reads the counters that show their arrival.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;
use std::net::IpAddr;

use super::{ActiveDatapath, Esp};
use crate::wire::EspCounts;

impl Esp {
    /// Sends `packets` test packets to each peer. Returns the counters of those with keys in both directions.
    pub(crate) fn test(&self, peers: &[IpAddr], packets: u8) -> BTreeMap<IpAddr, EspCounts> {
        let inner = self.inner();
        let Some(running) = &inner.running else {
            return BTreeMap::new();
        };
        let before = running.state();
        let receivers = { peers.iter() }.flat_map(|peer| repeat_n(*peer, packets.into()));
        match running {
            ActiveDatapath::Userspace(path) => path.send_empty(receivers),
            ActiveDatapath::Kernel(path) => path.send_empty(receivers),
        }
        let after = (packets > 0).then(|| running.state());
        let after = after.as_ref().unwrap_or(&before);
        let opening: BTreeSet<_> = after.inbound.iter().map(|sa| sa.name.peer).collect();
        let sealing: BTreeSet<_> = after.outbound.iter().map(|sa| sa.name.peer).collect();
        let keyed =
            { peers.iter() }.filter(|peer| opening.contains(peer) && sealing.contains(peer));
        let counted = keyed.filter_map(|peer| {
            let (before, after) = (before.peers.get(peer)?, after.peers.get(peer)?);
            let sealed = { after.outbound.packets }.saturating_sub(before.outbound.packets);
            let counts = EspCounts {
                sent: sealed.min(packets.into()),
                received: after.inbound.packets,
            };
            Some((*peer, counts))
        });
        counted.collect()
    }
}
