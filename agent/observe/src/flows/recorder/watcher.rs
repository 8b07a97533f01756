//! One client's use of a node's recording.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use weft_api::types::{Denial, FlowsRequest};
use weft_base::mutex::lock;
use weft_model::NetworkId;

use crate::Observer;
use crate::flows::ledger::{self, RETENTION, SharedFlow};
use crate::flows::{FlowQuery, merge_denials};

/// Reports after which a suggestion gets the open connections again, in case their first packets fell into a gap.
const READS_PER_LISTING: u64 = 15;

/// One node's report.
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeFlows {
    pub(crate) recorded_ms: u64,
    pub(crate) longest_ms: u64,
    pub(crate) warnings: Vec<String>,
    pub(crate) flows: Vec<SharedFlow>,
    #[serde(default)]
    pub(crate) denials: Vec<Denial>,
}

/// Keeps the recording on. All calls block.
pub(crate) struct Watcher {
    observer: Observer,
    network: Option<NetworkId>,
    since: Instant,
    reads: u64,
}

impl Watcher {
    pub(crate) fn new(observer: &Observer, network: Option<NetworkId>) -> Self {
        lock(&observer.state.recording.watchers).push(network);
        observer.state.recording.watchers_changed.notify_one();
        Self {
            observer: observer.clone(),
            network,
            since: Instant::now(),
            reads: 0,
        }
    }

    pub(crate) fn read(&mut self, query: &FlowQuery) -> NodeFlows {
        let enforcer = &self.observer.state.enforcer;
        let request = FlowsRequest {
            by_selector: query.by_selector,
            ..query.request.clone()
        };
        let (mut denials, missing) = enforcer.denials(query.network, &request);
        let shortened = merge_denials(&mut denials);
        let mut recorder = lock(&self.observer.state.recording.recorder);
        recorder.sample(&self.observer);
        let now = Instant::now();
        let lists_sockets = self.reads.is_multiple_of(READS_PER_LISTING);
        self.reads += 1;
        let standing = query
            .by_selector
            .then(|| recorder.standing(&self.observer, lists_sockets, now));
        let this = self.observer.plugin().local_node();
        // Another node need not report them, so this one does.
        let standing = standing
            .iter()
            .flat_map(|it| it.select(query, this, now))
            .map(|(_, flow)| (None, flow));
        let (flows, omitted) =
            ledger::merge(recorder.ledger.select(query, this, now).chain(standing));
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
                .chain(missing)
                .chain([omitted, shortened].into_iter().flatten())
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
