//! Reads the sets of one namespace, and the meters that count their flows on the fast path.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use weft_netns::nft::{Expr, MapData};
use weft_netns::{Family, NamespaceIdentity, Netns};
use weft_overlay::fast::FastPathMeter;
use weft_overlay::names::FLOWS_TABLE;

use super::key::{FlowKey, Tally};
use super::rules::{self, Bridges, PodRouter};
use crate::place::{Place, TemporaryTable};

/// Time after which an idle element is deleted. With the kernel's timeouts, a new counter could not be told from
/// its predecessor.
const IDLE: Duration = Duration::from_secs(600);
/// Deletions per set and reading; they fit the smallest send buffer.
const DELETIONS_MAX: usize = 1000;
/// Bytes after which a flow gets a meter. A port scan must not take them all.
const BUSY: u64 = 1024;

/// Value of each element, and the time of its last change.
type Readings = BTreeMap<Vec<u8>, (u64, Instant)>;

pub(super) struct FlowCounters {
    pub(super) netns: NamespaceIdentity,
    /// Packets that found their set full.
    pub(super) uncounted: u64,
    pub(super) router: Option<PodRouter>,
    table: TemporaryTable,
    sets: BTreeMap<String, Readings>,
}

impl FlowCounters {
    pub(super) fn create(
        netns: &Netns,
        place: Place,
        servers: &[SocketAddr],
        bridges: &Bridges,
        router: Option<PodRouter>,
    ) -> Result<Self> {
        Ok(Self {
            netns: netns.identity(),
            uncounted: 0,
            table: TemporaryTable::create(
                netns,
                place,
                FLOWS_TABLE,
                &rules::content(place, servers, bridges, router.as_ref()),
            )?,
            sets: BTreeMap::new(),
            router,
        })
    }

    /// Returns the connections and bytes since the last call.
    pub(super) fn read(
        &mut self,
        mut meter: Option<&mut FastPathMeter>,
        now: Instant,
    ) -> Result<Vec<(FlowKey, Tally, u64)>> {
        let table = self.table.table();
        let rules = table.socket().rules(FLOWS_TABLE)?;
        ensure!(
            !rules.is_empty(),
            "another program has removed table {FLOWS_TABLE}"
        );
        let overflows = rules.iter().map(|rule| match rule.exprs.last() {
            Some(Expr::Counter(counter)) => counter.packets,
            _ => 0,
        });
        self.uncounted = overflows.sum();
        let metered = meter.as_mut().map(|it| it.read(now)).unwrap_or_default();
        let mut news = Vec::new();
        for (tally, set) in Family::ALL
            .into_iter()
            .flat_map(|family| Tally::ALL.map(|it| (it, it.set(family))))
        {
            let readings = self.sets.entry(set.clone()).or_default();
            for element in table.socket().map_elements(FLOWS_TABLE, &set)? {
                let (MapData::Counter(counter), Some(key)) =
                    (element.data, FlowKey::decode(&element.key))
                else {
                    continue;
                };
                let value = if tally.is_bytes() {
                    counter.bytes
                } else {
                    counter.packets
                };
                let last = readings.entry(element.key).or_insert((0, now));
                let flow = key.metered(tally);
                let fast = flow.and_then(|it| metered.get(&it)).unwrap_or(&0);
                let amount = value.saturating_sub(last.0) + fast;
                if amount == 0 {
                    continue;
                }
                news.push((key, tally, amount));
                *last = (value, now);
                // A meter would count the packets of pods twice.
                if let (Some(meter), Some(flow), None) = (&mut meter, flow, &self.router)
                    && value >= BUSY
                {
                    meter.add(flow, now);
                }
            }
            let idle = readings.extract_if(.., |_, (_, changed)| now - *changed > IDLE);
            let idle: Vec<_> = idle.take(DELETIONS_MAX).map(|(key, _)| key).collect();
            let mut batch = table.batch();
            batch.delete_elements(FLOWS_TABLE, &set, &idle);
            table.commit(batch)?;
        }
        Ok(news)
    }
}
