//! Records a node's flows on the networks that have a watcher or `--flows`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::StreamExt;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use weft_api::types::Denial;
use weft_base::mutex::lock;
use weft_model::{Change, Endpoint, EndpointId, NetworkId, NodeId, Revision, WatchItem};
use weft_overlay::fast::FastPathPause;

use super::counters::FlowCounters;
use super::directory::Directory;
use super::ledger::{self, Ledger, RETENTION, ROWS_MAX, SharedFlow};
use super::merge_denials;
use super::rules::{SET_SIZE, Tally};
use super::{FlowQuery, INTERVAL};
use crate::Observer;
use crate::place::Place;

/// Shortest pause between samples that follow changes of containers.
const PAUSE: Duration = Duration::from_millis(50);
/// The pause is this many times as long as a sample, up to [`INTERVAL`], to save processor time.
const PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub(crate) struct Recording {
    /// The network of each watcher; `None` for all.
    watchers: Mutex<Vec<Option<NetworkId>>>,
    watchers_changed: Notify,
    /// Endpoints that have changed since the last sample, and may be gone by the next. `None` without a recording.
    changed: Mutex<Option<BTreeMap<EndpointId, Arc<Endpoint>>>>,
    recorder: Mutex<Recorder>,
}

/// One node's report.
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeFlows {
    pub(super) recorded_ms: u64,
    pub(super) longest_ms: u64,
    pub(super) warnings: Vec<String>,
    pub(super) flows: Vec<SharedFlow>,
    #[serde(default)]
    pub(super) denials: Vec<Denial>,
}

impl Observer {
    /// Maintains the recording until `kernel` closes. It must change whenever this node has applied a revision.
    pub async fn record<T>(self, kernel: watch::Receiver<T>) {
        tokio::select! {
            () = self.keep_sampling(kernel) => {}
            () = self.note_endpoints() => {}
        }
    }

    async fn note_endpoints(&self) {
        let mut items = self.plugin().watch();
        while let Some(item) = items.next().await {
            let mut changed = lock(&self.state.recording.changed);
            let (WatchItem::Changes { changes, .. }, Some(changed)) = (item, changed.as_mut())
            else {
                continue;
            };
            for change in changes.iter() {
                if let Change::Endpoint(row) = change
                    && changed.len() < ROWS_MAX
                {
                    changed.insert(row.id, row.clone());
                }
            }
        }
    }

    async fn keep_sampling<T>(&self, mut kernel: watch::Receiver<T>) {
        let observer = self.clone();
        let _ = spawn_blocking(move || observer.state.places.sweep(observer.plugin())).await;
        let mut is_on = false;
        loop {
            if is_on || !self.recorded_networks().is_empty() {
                let (observer, start) = (self.clone(), Instant::now());
                let sampling = spawn_blocking(move || {
                    lock(&observer.state.recording.recorder).sample(&observer)
                });
                is_on = sampling.await.unwrap_or(true);
                sleep((start.elapsed() * PAUSE_FACTOR).clamp(PAUSE, INTERVAL)).await;
            }
            tokio::select! {
                changed = kernel.changed() => if changed.is_err() { return },
                () = self.state.recording.watchers_changed.notified() => is_on = true,
                () = sleep(INTERVAL), if is_on => {}
            }
        }
    }

    fn recorded_networks(&self) -> BTreeSet<NetworkId> {
        let watchers = lock(&self.state.recording.watchers).clone();
        let is_watched = |id| watchers.contains(&None) || watchers.contains(&Some(id));
        self.plugin().with_view(|view| {
            let rows = view
                .networks
                .values()
                .filter(|row| row.settings.flows || is_watched(row.id));
            rows.map(|row| row.id).collect()
        })
    }
}

/// Keeps the recording on. All calls block.
pub(crate) struct Watcher {
    observer: Observer,
    network: Option<NetworkId>,
    since: Instant,
}

impl Watcher {
    pub(crate) fn new(observer: &Observer, network: Option<NetworkId>) -> Self {
        lock(&observer.state.recording.watchers).push(network);
        observer.state.recording.watchers_changed.notify_one();
        Self {
            observer: observer.clone(),
            network,
            since: Instant::now(),
        }
    }

    pub(crate) fn read(&self, query: &FlowQuery) -> NodeFlows {
        let enforcer = &self.observer.state.enforcer;
        let (mut denials, overflow) = enforcer.denials(query.network, &query.request);
        let shortened = merge_denials(&mut denials);
        let mut recorder = lock(&self.observer.state.recording.recorder);
        recorder.sample(&self.observer);
        let now = Instant::now();
        let (flows, omitted) = ledger::merge(recorder.ledger.select(
            query,
            self.observer.plugin().local_node(),
            now,
        ));
        let ingress = self.observer.plugin().with_view(|view| {
            view.networks
                .values()
                .find(|row| row.ingress)
                .map(|row| row.id)
        });
        let selected = recorder
            .started
            .iter()
            .filter(|(id, _)| self.network.map_or(Some(**id) != ingress, |it| it == **id));
        // A newer network has been recorded since its creation.
        let starts = selected.map(|(_, start)| self.since.min(*start));
        let age = |start: Option<Instant>| {
            (now - start.unwrap_or(self.since))
                .min(RETENTION)
                .as_millis() as u64
        };
        NodeFlows {
            recorded_ms: age(starts.clone().max()),
            longest_ms: age(starts.min()),
            warnings: recorder
                .warnings()
                .into_iter()
                .chain([omitted, overflow, shortened].into_iter().flatten())
                .collect(),
            flows,
            denials,
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let recording = &self.observer.state.recording;
        let mut watchers = lock(&recording.watchers);
        if let Some(index) = watchers.iter().position(|it| *it == self.network) {
            watchers.swap_remove(index);
        }
        drop(watchers);
        lock(&recording.recorder).sample(&self.observer);
    }
}

#[derive(Default)]
struct Recorder {
    /// Start of each network's recording.
    started: BTreeMap<NetworkId, Instant>,
    pauses: BTreeMap<NetworkId, FastPathPause>,
    counters: BTreeMap<Place, FlowCounters>,
    directory: Directory,
    /// Revision and time of the directory.
    named: Option<(Revision, Instant)>,
    ledger: Ledger,
    /// The last failure. Traffic is missing even after a repair.
    error: Option<(String, Instant)>,
}

impl Recorder {
    /// Reads the counters and reconciles the tables. Returns whether any network is recorded.
    fn sample(&mut self, observer: &Observer) -> bool {
        let (wanted, now) = (observer.recorded_networks(), Instant::now());
        let this = match observer.plugin().local_node() {
            Some(this) if !wanted.is_empty() => this,
            _ => {
                *self = Self::default();
                *lock(&observer.state.recording.changed) = None;
                return false;
            }
        };
        self.started = wanted
            .iter()
            .map(|id| (*id, self.started.get(id).copied().unwrap_or(now)))
            .collect();
        self.pauses.retain(|id, _| wanted.contains(id));
        for id in &wanted {
            let pause = || observer.pause_fast_path(*id);
            self.pauses.entry(*id).or_insert_with(pause);
        }
        let mut news = BTreeMap::new();
        self.counters.retain(|place, counters| {
            let read = counters.read(now).map(|found| news.insert(*place, found));
            read.map_err(|error| self.error = Some((format!("{error:#}"), now)))
                .is_ok()
        });
        let places = self.read_view(observer, this, now);
        self.counters.retain(|place, _| places.contains(place));
        for place in places {
            if let Err(error) = self.reconcile(observer, place) {
                self.error = Some((format!("{error:#}"), now));
            }
        }
        self.directory.read_gateways(
            news.get(&Place::Host)
                .into_iter()
                .flatten()
                .map(|(key, ..)| *key),
            now,
        );
        let is_recorded = |id: &NetworkId| wanted.contains(id);
        for (place, found) in news {
            for (key, mut tally, amount) in found {
                if tally == Tally::Sought {
                    if !self.directory.is_vacant(place, key, now) {
                        continue;
                    }
                    tally = Tally::Opened;
                }
                if let Some(id) = self
                    .directory
                    .identify(place, key)
                    .filter(|id| id.is_of(is_recorded))
                {
                    self.ledger.add(id, tally, amount, now);
                }
            }
        }
        self.ledger.advance(is_recorded, now);
        self.error.take_if(|(_, at)| now - *at > RETENTION);
        true
    }

    /// Updates the names, and returns the places to record.
    fn read_view(&mut self, observer: &Observer, this: NodeId, now: Instant) -> BTreeSet<Place> {
        let changed = lock(&observer.state.recording.changed).replace(BTreeMap::new());
        observer.plugin().with_index(|view, index| {
            for row in changed
                .iter()
                .flat_map(BTreeMap::values)
                .filter(|row| !view.endpoints.contains_key(&row.id))
            {
                self.directory.add(view, &[row], now);
                self.named = None;
            }
            let is_stale = |(revision, at): (Revision, Instant)| {
                revision != view.revision || now - at > 10 * INTERVAL
            };
            if self.named.is_none_or(is_stale) {
                self.directory.update(view, index, this, now);
                self.named = Some((view.revision, now));
            }
            // The host counts the traffic of the ingress network.
            let bridged = self
                .started
                .keys()
                .filter(|id| view.networks.get(id).is_some_and(|row| !row.ingress));
            bridged
                .copied()
                .map(Place::Sandbox)
                .chain([Place::Host])
                .collect()
        })
    }

    fn reconcile(&mut self, observer: &Observer, place: Place) -> Result<()> {
        let Some(netns) = observer.state.places.open(observer.plugin(), place)? else {
            self.counters.remove(&place);
            return Ok(());
        };
        if self
            .counters
            .get(&place)
            .is_none_or(|it| it.netns != netns.identity())
        {
            self.counters.insert(
                place,
                FlowCounters::create(&netns, place, &self.directory.servers(place))?,
            );
        }
        Ok(())
    }

    fn warnings(&self) -> Vec<String> {
        let uncounted: u64 = self.counters.values().map(|it| it.uncounted).sum();
        let all = [
            self.error
                .as_ref()
                .map(|(error, _)| format!("some traffic was not recorded: {error}")),
            (uncounted > 0).then(|| {
                format!(
                    "{uncounted} packets were not counted: a network has more than {SET_SIZE} flows"
                )
            }),
            self.ledger
                .overflowed
                .map(|_| format!("some flows are missing: a node keeps {ROWS_MAX}")),
        ];
        let unobserved = self.pauses.values().filter_map(FastPathPause::unobserved);
        let unobserved: BTreeSet<_> = unobserved.collect();
        all.into_iter().flatten().chain(unobserved).collect()
    }
}
