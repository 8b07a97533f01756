//! Counts the bytes that a recorded network sends on the fast path.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_base::mutex::lock;
use weft_bpf::{MeteredFlow, Meters};

use super::FastPathWatch;

/// Time after which an idle flow leaves its room to others.
const IDLE: Duration = Duration::from_secs(600);

/// Keeps a network's traffic on the ordinary path, except the flows that it counts. Every function blocks.
#[derive(Debug)]
pub struct FastPathMeter {
    watch: FastPathWatch,
    /// `None` while the network has no fast path.
    meters: Option<Meters>,
    readings: BTreeMap<MeteredFlow, Reading>,
}

#[derive(Debug)]
struct Reading {
    bytes: u64,
    changed: Instant,
}

impl FastPathMeter {
    pub(super) fn new(watch: FastPathWatch) -> Self {
        Self {
            watch,
            meters: None,
            readings: BTreeMap::new(),
        }
    }

    /// See [`FastPathState::unobserved`](super::FastPathState::unobserved).
    pub fn unobserved(&self) -> Option<String> {
        self.watch.unobserved()
    }

    /// Returns the bytes of each flow's IP packets since the last call.
    pub fn read(&mut self, now: Instant) -> BTreeMap<MeteredFlow, u64> {
        let current = lock(&self.watch.path.0.host).meters(&self.watch.network);
        let mut news = BTreeMap::new();
        if let Some(meters) = &self.meters {
            let is_current = current.as_ref() == Some(meters);
            self.readings.retain(|flow, last| {
                let bytes = meters.read(*flow).unwrap_or(0);
                if bytes > last.bytes {
                    news.insert(*flow, bytes - last.bytes);
                    (last.bytes, last.changed) = (bytes, now);
                }
                let stays = is_current && now - last.changed <= IDLE;
                if !stays {
                    meters.remove(*flow);
                }
                stays
            });
        }
        self.meters = current;
        news
    }

    /// Lets a flow take the fast path, if the last [`Self::read`] has found one and its map has room.
    pub fn add(&mut self, flow: MeteredFlow, now: Instant) {
        if let Some(meters) = &self.meters
            && !self.readings.contains_key(&flow)
            && meters.add(flow).is_ok()
        {
            let reading = Reading {
                bytes: 0,
                changed: now,
            };
            self.readings.insert(flow, reading);
        }
    }

    /// Returns all flows to the ordinary path.
    pub fn clear(&mut self) {
        if let Some(meters) = &self.meters {
            self.readings.keys().for_each(|flow| meters.remove(*flow));
        }
        self.readings.clear();
    }
}

impl Drop for FastPathMeter {
    fn drop(&mut self) {
        self.clear();
    }
}
