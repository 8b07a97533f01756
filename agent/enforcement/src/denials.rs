//! Names the kernel's records of denied and audited packets, and keeps them for an hour.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_api::types::{Denial, FlowPeer, FlowsRequest, PeerKind};
use weft_model::{Network, NetworkId};
use weft_netns::nft::{MapData, OwnedTable};
use weft_policy::table::{RECORDS_MAX, Record, TABLE, record_sets};
use weft_policy::{End, Guard, Outcome, Party, Port, Verdict};

/// Time after its last packet for which a denial remains.
const RETENTION: Duration = Duration::from_secs(3600);
const ROWS_MAX: usize = 10_000;

/// The last counts of one table's records.
#[derive(Debug, Default)]
pub(crate) struct RecordReader(BTreeMap<Vec<u8>, u64>);

impl RecordReader {
    /// Returns the packets since the last call. Blocks.
    pub(crate) fn read(
        &mut self,
        table: &mut OwnedTable,
        ledger: &mut DenialLedger,
    ) -> Vec<(Record, u64)> {
        let (mut counts, mut news) = (BTreeMap::new(), Vec::new());
        for set in record_sets() {
            // The next comparison repairs a missing table.
            let Ok(elements) = table.socket().map_elements(TABLE, &set) else {
                return Vec::new();
            };
            if elements.len() >= RECORDS_MAX as usize {
                ledger.overflowed = Some(Instant::now());
            }
            for element in elements {
                let MapData::Counter(counter) = element.data else {
                    continue;
                };
                // A record that has expired starts anew.
                let last = self
                    .0
                    .get(&element.key)
                    .filter(|last| **last <= counter.packets);
                let count = counter.packets - last.unwrap_or(&0);
                news.extend(
                    Record::decode(&element.key)
                        .filter(|_| count > 0)
                        .map(|it| (it, count)),
                );
                counts.insert(element.key, counter.packets);
            }
        }
        self.0 = counts;
        news
    }
}

/// The meaning of a record.
pub(crate) struct Sighting<'a> {
    /// Client and server.
    pub(crate) ends: [End<'a>; 2],
    /// `None` on a gateway interface.
    pub(crate) network: Option<&'a Network>,
    pub(crate) verdict: Verdict<'a>,
}

/// Counter of the packets that a policy has denied or audited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DenialTotal {
    /// Name of the policy.
    pub policy: String,
    /// Whether the packets have passed.
    pub is_audited: bool,
    /// Client and server: services, containers, nodes or `outside`.
    pub ends: [String; 2],
    /// The count.
    pub packets: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DenialKey {
    /// Client and server, each by service and by container.
    ends: [[FlowPeer; 2]; 2],
    /// Name of the network, unless the packets have used a gateway interface.
    network: Option<String>,
    /// The network, or one of the container's.
    network_id: Option<NetworkId>,
    port: Port,
    policy: String,
    is_audited: bool,
}

#[derive(Debug, Default)]
pub(crate) struct DenialLedger {
    /// Packets, and the time of the last one.
    rows: BTreeMap<DenialKey, (u64, Instant)>,
    /// As `rows`. The keys have no packets.
    totals: BTreeMap<DenialTotal, (u64, Instant)>,
    /// When a record last found no room.
    overflowed: Option<Instant>,
}

impl DenialLedger {
    pub(crate) fn add(&mut self, record: &Record, sighting: &Sighting<'_>, count: u64) {
        let Sighting {
            ends,
            network,
            verdict,
        } = sighting;
        let expected = if record.is_audited {
            Outcome::Audited
        } else {
            Outcome::Denied
        };
        // A packet that has only met an endpoint before its identification is repeated, and then passes.
        let is_final = verdict.outcome == expected
            && !ends
                .iter()
                .any(|end| end.guard.is_some_and(Guard::is_provisional));
        let Some(policy) = verdict.policy_name().filter(|_| is_final) else {
            return;
        };
        let names =
            ends.map(|End { peer, .. }| [false, true].map(|it| peer.party.shown(peer.address, it)));
        let total = DenialTotal {
            policy: policy.clone(),
            is_audited: record.is_audited,
            // Addresses would make too many series.
            ends: names.clone().map(|[it, _]| {
                if it.kind == PeerKind::Address {
                    "outside".to_owned()
                } else {
                    it.name
                }
            }),
            packets: 0,
        };
        let key = DenialKey {
            ends: names,
            network: network.map(|it| it.name.clone()),
            network_id: ends.iter().find_map(|end| match end.peer.party {
                Party::Container(identity) => Some(identity.network.id),
                _ => None,
            }),
            port: record.port,
            policy,
            is_audited: record.is_audited,
        };
        let now = Instant::now();
        if !(count_in(&mut self.rows, key, count, now)
            & count_in(&mut self.totals, total, count, now))
        {
            self.overflowed = Some(now);
        }
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.rows.retain(|_, (_, last)| now - *last < RETENTION);
        self.totals.retain(|_, (_, last)| now - *last < RETENTION);
        self.overflowed.take_if(|at| now - *at >= RETENTION);
    }

    pub(crate) fn select(
        &self,
        network: Option<NetworkId>,
        request: &FlowsRequest,
        now: Instant,
    ) -> Vec<Denial> {
        let since = request.since_s.map_or(RETENTION, Duration::from_secs);
        let is = |names: &[FlowPeer; 2], wanted: &Option<String>| {
            wanted
                .as_ref()
                .is_none_or(|wanted| names.iter().any(|it| it.name.eq_ignore_ascii_case(wanted)))
        };
        let rows = self.rows.iter().filter(|(key, (_, last))| {
            now - *last <= since
                && network.is_none_or(|id| key.network_id == Some(id))
                && is(&key.ends[0], &request.from)
                && is(&key.ends[1], &request.to)
        });
        let denial = |(key, &(packets, last)): (&DenialKey, &(u64, Instant))| {
            let [from, to] = key
                .ends
                .each_ref()
                .map(|names| names[usize::from(request.by_endpoint)].clone());
            Denial {
                from,
                to,
                network: key.network.clone(),
                protocol: key.port.protocol_name(),
                port: key.port.number,
                policy: key.policy.clone(),
                audited: key.is_audited,
                packets,
                idle_s: (now - last).as_secs(),
            }
        };
        rows.map(denial).collect()
    }

    pub(crate) fn totals(&self) -> Vec<DenialTotal> {
        let total = |(key, &(packets, _)): (&DenialTotal, &(u64, Instant))| DenialTotal {
            packets,
            ..key.clone()
        };
        self.totals.iter().map(total).collect()
    }

    pub(crate) fn warning(&self) -> Option<String> {
        let text = || {
            format!(
                "some denied connections are missing: more than {RECORDS_MAX} different ones have occurred"
            )
        };
        self.overflowed.map(|_| text())
    }
}

/// Returns whether there was room.
fn count_in<K: Ord>(
    rows: &mut BTreeMap<K, (u64, Instant)>,
    key: K,
    count: u64,
    now: Instant,
) -> bool {
    let has_room = rows.len() < ROWS_MAX || rows.contains_key(&key);
    if has_room {
        let row = rows.entry(key).or_insert((0, now));
        *row = (row.0 + count, now);
    }
    has_room
}
