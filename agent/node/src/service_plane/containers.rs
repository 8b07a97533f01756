use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::Instant;
use tracing::warn;
use weft_lb::Balancer;
use weft_netns::NamespaceIdentity;
use weft_overlay::NetnsRef;
use weft_translate::services::{self, ServicesDirty};

use super::backlog::Backlog;
use super::dead_backends::{FlowNamespace, Suspects};
use super::flows::Outdated;
use super::loads::{BalancingNamespace, CountedServices};
use super::namespace::NamespaceUnavailable;
use super::plan::{ContainerPlan, PlanScope, TableInputs, plan};
use super::table::{self, TableChange, TableJob, TableOutcome, TableResult};

/// Maximum number of containers processed concurrently; most of the time is spent waiting for the kernel.
const AT_A_TIME: usize = 4;
/// Maximum number of containers that one thread takes at once. Waking a thread costs as much as a small change.
const BATCH: usize = 16;
/// A table that turns out to be missing is created in the second round.
const ROUNDS: usize = 2;

/// Load balancing in this node's containers: one nftables table in each namespace whose networks have virtual
/// IP addresses.
#[derive(Debug, Default)]
pub(super) struct Containers {
    /// Namespaces that have, or may have, a table.
    tables: BTreeMap<NamespaceIdentity, ContainerTable>,
    /// Containers whose table could not be updated, with the reason.
    failed: BTreeMap<NamespaceIdentity, String>,
    backlog: Backlog,
    /// Updates from the backlog in progress.
    started: FuturesUnordered<JoinHandle<Vec<TableResult>>>,
    /// Containers of the backlog whose tables were missing. The next reconciliation completes them.
    lost: BTreeSet<NamespaceIdentity>,
    /// Number of changes that were made for the backlog.
    ops: usize,
}

#[derive(Debug, Default)]
struct ContainerTable {
    /// Kept open so that no other program can change the table.
    balancer: Option<Balancer>,
    /// References to the namespace.
    netns: BTreeSet<NetnsRef>,
}

impl Containers {
    /// Reconciles the tables in the scope and returns the number of changes. New backends only enter the
    /// backlog. Flows to removed backends are deleted once no table contains these backends.
    pub(super) async fn reconcile(
        &mut self,
        wanted: TableInputs<'_>,
        scope: PlanScope<'_>,
        dirty: &ServicesDirty,
    ) -> usize {
        self.finish_started().await;
        let now = Instant::now();
        match scope {
            PlanScope::Touched(dirty) => {
                self.backlog.add(wanted.index, wanted.here.node, dirty, now);
            }
            _ => self.backlog.clear(),
        }
        let mut work = plan(wanted, &self.known(), scope);
        let mut lost = ServicesDirty::default();
        let places = std::mem::take(&mut self.lost).into_iter();
        lost.places
            .extend(places.map(|place| (wanted.here.node, place)));
        work.extend(plan(wanted, &self.known(), PlanScope::Touched(&lost)));
        let mut ops = 0;
        for _ in 0..ROUNDS {
            let mut lost = ServicesDirty::default();
            for done in self.execute(work).await {
                let place = (wanted.here.node, done.place);
                if matches!(done.outcome, TableOutcome::Lost(_)) {
                    lost.places.insert(place);
                }
                ops += self.record_result(done);
            }
            if lost.is_clean() {
                break;
            }
            work = plan(wanted, &self.known(), PlanScope::Touched(&lost));
        }
        if self.backlog.is_overdue(now) {
            self.catch_up(wanted).await;
        }
        forget(wanted, dirty).await;
        ops + std::mem::take(&mut self.ops)
    }

    /// Whether any table lacks a new backend.
    pub(super) fn is_behind(&self) -> bool {
        !self.backlog.is_empty() || !self.started.is_empty() || !self.lost.is_empty()
    }

    /// Drops the backlog, because the next reconciliation covers all containers.
    pub(super) fn drop_backlog(&mut self) {
        self.backlog.clear();
    }

    /// Adds new backends to the tables in the backlog. Cancel safe.
    pub(super) async fn catch_up(&mut self, wanted: TableInputs<'_>) {
        if let Some(due) = self.backlog.due() {
            tokio::time::sleep_until(due).await;
        }
        loop {
            while self.started.len() < AT_A_TIME && !self.backlog.is_empty() {
                let jobs = self.next_batch(wanted);
                self.started.push(weft_base::task::spawn(run(jobs)));
            }
            match self.started.next().await {
                Some(done) => self.record_started(done),
                None => return,
            }
        }
    }

    /// Takes the next containers from the backlog.
    fn next_batch(&mut self, wanted: TableInputs<'_>) -> Vec<TableJob> {
        let mut work = ContainerPlan::new();
        for (place, vips) in std::iter::from_fn(|| self.backlog.pop()).take(BATCH) {
            let known = self.tables.get_key_value(&place);
            let known = known.map(|(place, _)| *place).into_iter().collect();
            work.extend(plan(wanted, &known, PlanScope::Part(place, &vips)));
        }
        self.jobs(work)
    }

    /// Waits for the updates in progress: each table has one owner at a time.
    async fn finish_started(&mut self) {
        while let Some(done) = self.started.next().await {
            self.record_started(done);
        }
    }

    fn record_started(&mut self, done: Result<Vec<TableResult>, JoinError>) {
        match done {
            Ok(results) => {
                for done in results {
                    if matches!(done.outcome, TableOutcome::Lost(_)) {
                        self.lost.insert(done.place);
                    }
                    self.ops += self.record_result(done);
                }
            }
            Err(error) => warn!(%error, "cannot add a backend to a container's service addresses"),
        }
    }

    /// Removes all known tables.
    pub(super) async fn remove_all(&mut self) {
        self.backlog.clear();
        self.finish_started().await;
        let places = self.known().into_iter();
        let work = places.map(|place| (place, (TableChange::Remove, BTreeSet::new())));
        for done in self.execute(work.collect()).await {
            self.record_result(done);
        }
        self.failed.clear();
    }

    /// Returns the containers whose tables could not be updated, with the reason.
    pub(super) fn failed(&self) -> &BTreeMap<NamespaceIdentity, String> {
        &self.failed
    }

    /// Returns backends on nodes that are down, by the containers that may have flows to them.
    pub(super) fn suspects(wanted: TableInputs<'_>) -> Suspects {
        let TableInputs {
            view, index, here, ..
        } = wanted;
        let mut suspects = Suspects::new();
        for (network, backends) in services::on_down_nodes(view, index) {
            for place in index.places_on_network(here.node, network) {
                if let Some(container) = services::container(index, here, place) {
                    let site = FlowNamespace::Container(container.netns);
                    suspects.entry(site).or_default().extend(&backends);
                }
            }
        }
        suspects
    }

    /// Returns the services with least-connection scheduling, by the containers that balance them.
    pub(super) fn counted(&self, wanted: TableInputs<'_>) -> CountedServices {
        let TableInputs { index, here, .. } = wanted;
        let mut counted = CountedServices::new();
        for vip in index.vips_by_load() {
            for place in index.places_on_network(here.node, vip.0) {
                if let Some(table) = self.tables.get(&place) {
                    let counted = counted.entry(BalancingNamespace::Container(place));
                    let (_, services) = counted.or_insert_with(|| (table.netns.clone(), [].into()));
                    services.insert(services::key(vip));
                }
            }
        }
        counted
    }

    async fn execute(&mut self, work: ContainerPlan) -> Vec<TableResult> {
        let size = work.len().div_ceil(AT_A_TIME).min(BATCH);
        let mut jobs = self.jobs(work).into_iter();
        let batches = std::iter::repeat_with(|| jobs.by_ref().take(size).collect::<Vec<_>>());
        let batches: Vec<_> = batches.take_while(|batch| !batch.is_empty()).collect();
        let done = stream::iter(batches.into_iter().map(run)).buffer_unordered(AT_A_TIME);
        done.concat().await
    }

    fn jobs(&mut self, work: ContainerPlan) -> Vec<TableJob> {
        let work = work.into_iter();
        work.map(|(place, (work, netns))| self.job(place, work, netns))
            .collect()
    }

    fn known(&self) -> BTreeSet<NamespaceIdentity> {
        self.tables.keys().copied().collect()
    }

    fn job(
        &mut self,
        place: NamespaceIdentity,
        work: TableChange,
        netns: BTreeSet<NetnsRef>,
    ) -> TableJob {
        if matches!(work, TableChange::Make { .. }) {
            self.tables.entry(place).or_default();
        }
        let Some(table) = self.tables.get_mut(&place) else {
            return TableJob {
                place,
                netns,
                balancer: None,
                work,
            };
        };
        // A detached container has no endpoint left that refers to its namespace.
        if !netns.is_empty() {
            table.netns = netns;
        }
        TableJob {
            place,
            netns: table.netns.clone(),
            balancer: table.balancer.take(),
            work,
        }
    }

    fn record_result(&mut self, done: TableResult) -> usize {
        let TableResult {
            place,
            balancer,
            outcome,
            lacking,
        } = done;
        let failed = match &outcome {
            TableOutcome::Failed(why) => Some(why.clone()),
            _ => lacking.map(str::to_owned),
        };
        match failed {
            Some(why) if self.failed.get(&place) == Some(&why) => {}
            Some(why) => {
                warn!(?place, why, "cannot program service addresses; retrying");
                self.failed.insert(place, why);
            }
            None => {
                self.failed.remove(&place);
            }
        }
        if matches!(outcome, TableOutcome::Failed(_)) {
            return 0;
        }
        match (&outcome, balancer) {
            (TableOutcome::Done(_), None) | (TableOutcome::Gone, _) => {
                self.tables.remove(&place);
            }
            (_, balancer) => self.tables.entry(place).or_default().balancer = balancer,
        }
        match outcome {
            TableOutcome::Done(ops) | TableOutcome::Lost(ops) => ops,
            TableOutcome::Gone | TableOutcome::Failed(_) => 0,
        }
    }
}

/// Deletes the flows that these changes have outdated, in all containers of this node.
async fn forget(wanted: TableInputs<'_>, dirty: &ServicesDirty) {
    let TableInputs {
        view, index, here, ..
    } = wanted;
    let mut work: BTreeMap<NamespaceIdentity, Outdated> = BTreeMap::new();
    for &(vip, address) in &dirty.departed {
        // If the virtual IP address was removed as well, the next packets of these flows would have no destination.
        if vip.1 != address && !index.is_service(vip) {
            continue;
        }
        for place in index.places_on_network(here.node, vip.0) {
            work.entry(place)
                .or_default()
                .gone
                .insert((services::key(vip), services::backend(address)));
        }
    }
    let all = dirty.all.then(|| index.vips()).into_iter().flatten();
    for vip in dirty.vips.iter().copied().chain(all) {
        let deserted = services::deserted(view, index, vip);
        if deserted.is_empty() {
            continue;
        }
        for place in index.places_on_network(here.node, vip.0) {
            work.entry(place).or_default().deserted.extend(&deserted);
        }
    }
    let jobs = work.into_iter().filter_map(|(place, outdated)| {
        let netns = services::container(index, here, place)?.netns;
        Some(async move {
            let why = match tokio::task::spawn_blocking(move || outdated.forget(&netns)).await {
                Ok(Ok(()) | Err(NamespaceUnavailable::Gone)) => return,
                Ok(Err(NamespaceUnavailable::Failed(why))) => why,
                Err(error) => error.to_string(),
            };
            warn!(
                ?place,
                why, "cannot delete flows to removed backends; they may hang"
            );
        })
    });
    stream::iter(jobs)
        .buffer_unordered(AT_A_TIME)
        .collect::<()>()
        .await;
}

/// Executes jobs on one blocking thread.
async fn run(jobs: Vec<TableJob>) -> Vec<TableResult> {
    let places: Vec<NamespaceIdentity> = jobs.iter().map(|job| job.place).collect();
    let work = move || jobs.into_iter().map(table::execute).collect();
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| {
        let failed = |place| TableResult {
            place,
            balancer: None,
            outcome: TableOutcome::Failed(error.to_string()),
            lacking: None,
        };
        places.into_iter().map(failed).collect()
    })
}
