//! Names the kernel's records of denied and audited packets, and keeps them for an hour.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_api::types::{Denial, FlowPeer, FlowsRequest, PeerKind};
use weft_model::{Network, NetworkId};
use weft_netns::nft::{Counter, MapData, OwnedTable};
use weft_policy::gateway::Crossing;
use weft_policy::sandbox::SandboxPolicy;
use weft_policy::table::{RECORDS_MAX, Record, TABLE, record_sets};
use weft_policy::{
    End, Outcome, Party, Peer, Port, Verdict, final_verdict, likely_verdict, verdict,
};

/// Time after its last packet for which a denial remains.
const RETENTION: Duration = Duration::from_secs(3600);
const ROWS_MAX: usize = 10_000;

/// The last counts of one table's records.
#[derive(Debug, Default)]
pub(crate) struct RecordReader(BTreeMap<Vec<u8>, u64>);

impl RecordReader {
    /// Adds the packets since the last call to the ledger. Blocks.
    pub(crate) fn read<'a>(
        &mut self,
        table: &mut OwnedTable,
        ledger: &mut DenialLedger,
        explain: impl Fn(&Record) -> Option<Sighting<'a>>,
    ) {
        let sets: Result<Vec<_>, _> = record_sets()
            .map(|set| table.socket().map_elements(TABLE, &set))
            .collect();
        // The next comparison repairs a missing table.
        let Ok(sets) = sets else {
            return;
        };
        if sets
            .iter()
            .any(|elements| elements.len() >= RECORDS_MAX as usize)
        {
            ledger.overflowed = Some(Instant::now());
        }
        let former = std::mem::take(&mut self.0);
        for element in sets.into_iter().flatten() {
            let MapData::Counter(Counter { mut packets, .. }) = element.data else {
                continue;
            };
            // A record that has expired starts anew.
            let last = former
                .get(&element.key)
                .copied()
                .filter(|last| *last <= packets)
                .unwrap_or(0);
            if packets > last
                && let Some(record) = Record::decode(&element.key)
                && let Some(mut sighting) = explain(&record)
            {
                let expected = if record.is_audited {
                    sighting.verdict =
                        likely_verdict(sighting.ends[0], sighting.ends[1], sighting.port);
                    Outcome::Audited
                } else {
                    Outcome::Denied
                };
                if sighting.verdict.outcome == expected {
                    ledger.add(&sighting, packets - last);
                } else if sighting.is_provisional() {
                    // An audited packet is not repeated, so it must wait for its container's identity.
                    packets = last;
                }
            }
            self.0.insert(element.key, packets);
        }
    }
}

/// The meaning of a record or an open connection.
pub(crate) struct Sighting<'a> {
    /// Client and server.
    pub(crate) ends: [End<'a>; 2],
    /// `None` on a gateway interface.
    pub(crate) network: Option<&'a Network>,
    pub(crate) port: Port,
    /// The final verdict.
    pub(crate) verdict: Verdict<'a>,
}

impl<'a> Sighting<'a> {
    pub(crate) fn at_gateway(crossing: Crossing<'a>) -> Self {
        let mut ends = crossing.ends;
        // As in flows, all outside clients of published ports have one name.
        ends[0].peer.address = None;
        Self {
            ends,
            network: None,
            port: crossing.port,
            verdict: crossing.verdict(),
        }
    }

    pub(crate) fn in_sandbox(
        policy: &'a SandboxPolicy,
        [client, server]: [IpAddr; 2],
        port: Port,
    ) -> Self {
        let ends = policy.ends(client, server);
        Self {
            ends,
            network: Some(&policy.network),
            port,
            verdict: final_verdict(ends[0], ends[1], port),
        }
    }

    /// Whether the rules refuse or audit it only until a container is identified.
    pub(crate) fn is_provisional(&self) -> bool {
        verdict(self.ends[0], self.ends[1], self.port).outcome != self.verdict.outcome
    }

    /// Whether an address has no endpoint, as after the end of its container.
    pub(crate) fn has_unknown_end(&self) -> bool {
        self.ends
            .iter()
            .any(|end| matches!(end.peer.party, Party::Unknown(_)))
    }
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
    /// Client and server, each by service, by container and by selector.
    ends: [[FlowPeer; 3]; 2],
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
    /// When this agent took over a running audit.
    pub(crate) restarted: Option<Instant>,
}

impl DenialLedger {
    /// Keeps an audited connection listed while it is open. The kernel records only first packets.
    pub(crate) fn add_open(&mut self, sighting: &Sighting<'_>) {
        if sighting.verdict.outcome == Outcome::Audited && !sighting.has_unknown_end() {
            self.add(sighting, 0);
        }
    }

    fn add(&mut self, sighting: &Sighting<'_>, count: u64) {
        let Sighting {
            ends,
            network,
            port,
            verdict,
        } = sighting;
        let Some(policy) = verdict.policy_name() else {
            return;
        };
        let is_audited = verdict.outcome == Outcome::Audited;
        let names = ends.map(
            |End {
                 peer: Peer { party, address },
                 ..
             }| {
                [
                    party.shown(address, false),
                    party.shown(address, true),
                    party.by_selector(address),
                ]
            },
        );
        let total = DenialTotal {
            policy: policy.clone(),
            is_audited,
            // Addresses would make too many series.
            ends: names.clone().map(|[it, ..]| {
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
                Party::Container(identity) => Some(identity.endpoint.network),
                _ => None,
            }),
            port: *port,
            policy,
            is_audited,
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
        self.restarted.take_if(|at| now - *at >= RETENTION);
    }

    pub(crate) fn select(
        &self,
        network: Option<NetworkId>,
        request: &FlowsRequest,
        now: Instant,
    ) -> Vec<Denial> {
        let since = request.since_s.map_or(RETENTION, Duration::from_secs);
        let is = |names: &[FlowPeer; 3], wanted: &Option<String>| {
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
        let naming = if request.by_selector {
            2
        } else {
            usize::from(request.by_endpoint)
        };
        let denial = |(key, &(packets, last)): (&DenialKey, &(u64, Instant))| {
            let [from, to] = key.ends.each_ref().map(|names| names[naming].clone());
            Denial {
                from,
                to,
                network: key.network.clone(),
                protocol: key.port.protocol_name(),
                port: key.port.number,
                policy: key.policy.clone(),
                audited: key.is_audited,
                // A connection that is older than its policy has had a first packet too.
                packets: packets.max(1),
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

    pub(crate) fn warnings(&self) -> Vec<String> {
        let overflow = format!(
            "some denied connections are missing: more than {RECORDS_MAX} different ones have occurred"
        );
        let restart =
            "its agent has started within the last hour; earlier audited connections are missing";
        let all = [
            self.overflowed.map(|_| overflow),
            self.restarted.map(|_| restart.to_owned()),
        ];
        all.into_iter().flatten().collect()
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
