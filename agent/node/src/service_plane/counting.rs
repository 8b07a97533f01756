use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use tracing::{debug, warn};
use weft_lb::stats::{Stats, StatsError, StatsSpec};
use weft_model::{Change, View};
use weft_netns::NamespaceIdentity;
use weft_overlay::NetnsRef;
use weft_translate::services::counted::{self, CountedContainer};
use weft_translate::services::{ContainerKey, container_of};

use super::namespace::{NamespaceUnavailable, open};
use super::plan::TableInputs;

/// Name of the nftables table with the counters of a container.
pub(super) const TABLE: &str = weft_overlay::names::STATS_TABLE;
/// Maximum number of containers processed concurrently; most of the time is spent waiting for the kernel.
const AT_A_TIME: usize = 4;

/// Traffic counters of this node's backends: one nftables table in each container with backends. Nothing else
/// depends on the counters. A failure is reported and retried with the next full reconciliation; until then,
/// the statistics are unknown.
#[derive(Debug, Default)]
pub(super) struct Counting {
    held: BTreeMap<NamespaceIdentity, CountingTable>,
    /// Containers without working counters, with the reason.
    failed: BTreeMap<NamespaceIdentity, String>,
    /// Whether tables of an earlier agent have been searched for.
    swept: bool,
    /// Containers whose endpoints have changed; `None` if any container may need other counters.
    touched: Option<BTreeSet<ContainerKey>>,
}

#[derive(Debug)]
struct CountingTable {
    /// Kept open so that no other program can change the table.
    stats: Stats,
    /// Endpoints and ports that are counted.
    spec: StatsSpec,
    /// References to the namespace.
    netns: BTreeSet<NetnsRef>,
}

/// Work to be done in a container.
struct CountingJob {
    place: NamespaceIdentity,
    netns: BTreeSet<NetnsRef>,
    stats: Option<Stats>,
    /// Desired counters; `None` removes the table.
    spec: Option<StatsSpec>,
}

impl From<StatsError> for NamespaceUnavailable {
    fn from(error: StatsError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Counting {
    /// Marks the containers that these changes of the view `before` affect.
    pub(super) fn changes(&mut self, before: &View, changes: &[Change]) {
        for change in changes {
            let (old, new) = match change {
                Change::Endpoint(row) => (before.endpoints.get(&row.id), Some(row)),
                Change::EndpointGone(id) => (before.endpoints.get(id), None),
                Change::Service(_) | Change::ServiceGone(_) => return self.touch_all(),
                _ => continue,
            };
            if let Some(touched) = &mut self.touched {
                touched.extend(old.into_iter().chain(new).map(|row| container_of(row)));
            }
        }
    }

    /// Marks all containers.
    pub(super) fn touch_all(&mut self) {
        self.touched = None;
    }

    /// Reconciles the counters and returns the number of changes. `full` checks every container, even if
    /// nothing has changed.
    pub(super) async fn reconcile(&mut self, wanted: TableInputs<'_>, full: bool) -> usize {
        let TableInputs {
            view, index, here, ..
        } = wanted;
        let touched = self.touched.replace(BTreeSet::new()).filter(|_| !full);
        let places = touched.map(|touched| {
            let local = touched.into_iter().filter(|(node, _)| *node == here.node);
            let failed = self.failed.keys().copied();
            BTreeSet::from_iter(local.map(|(_, place)| place).chain(failed))
        });
        let rows: Vec<_> = match &places {
            Some(places) => { places.iter() }
                .flat_map(|place| index.endpoints_at((here.node, *place)))
                .collect(),
            None => index.endpoints_on(here.node).collect(),
        };
        let counted = counted::counted(view, rows, here.boot_id);
        let is_untouched = |place: &_| places.as_ref().is_some_and(|all| !all.contains(place));
        let mut jobs = self.removals(|place| counted.contains_key(place) || is_untouched(place));
        if !std::mem::replace(&mut self.swept, true) {
            jobs.extend(sweeps(wanted, &counted));
        }
        for (place, counted) in counted {
            let spec = counted.spec();
            let settled = |held: &CountingTable| held.spec == spec;
            if !full && self.held.get(&place).is_some_and(settled) {
                continue;
            }
            jobs.push(CountingJob {
                place,
                netns: counted.netns,
                stats: self.held.remove(&place).map(|held| held.stats),
                spec: Some(spec),
            });
        }
        self.execute(jobs).await
    }

    /// Removes all known tables.
    pub(super) async fn remove_all(&mut self) {
        let jobs = self.removals(|_| false);
        self.execute(jobs).await;
        *self = Self::default();
    }

    fn removals(&mut self, stays: impl Fn(&NamespaceIdentity) -> bool) -> Vec<CountingJob> {
        let gone = self.held.extract_if(.., |place, _| !stays(place));
        let job = |(place, held): (NamespaceIdentity, CountingTable)| CountingJob {
            place,
            netns: held.netns,
            stats: Some(held.stats),
            spec: None,
        };
        gone.map(job).collect()
    }

    async fn execute(&mut self, jobs: Vec<CountingJob>) -> usize {
        let jobs = jobs.into_iter().map(|job| async move {
            let work = move || perform(job);
            tokio::task::spawn_blocking(work).await
        });
        let done: Vec<_> = stream::iter(jobs)
            .buffer_unordered(AT_A_TIME)
            .collect()
            .await;
        let mut ops = 0;
        for done in done {
            match done {
                Ok(done) => ops += self.record_result(done),
                Err(error) => warn!(%error, "cannot count a container's connections"),
            }
        }
        ops
    }

    fn record_result(&mut self, (place, outcome): (NamespaceIdentity, CountingOutcome)) -> usize {
        let why = match outcome {
            CountingOutcome::Counting(held, ops) => {
                self.held.insert(place, *held);
                self.failed.remove(&place);
                return ops;
            }
            CountingOutcome::None => {
                self.failed.remove(&place);
                return 0;
            }
            CountingOutcome::Failed(why) => why,
        };
        if self.failed.get(&place) != Some(&why) {
            warn!(
                ?place,
                why, "cannot count a container's connections; retrying"
            );
        }
        self.failed.insert(place, why);
        0
    }
}

/// Returns jobs for containers in which an earlier agent may have left unwanted counters.
fn sweeps(
    wanted: TableInputs<'_>,
    counted: &BTreeMap<NamespaceIdentity, CountedContainer>,
) -> Vec<CountingJob> {
    let TableInputs { index, here, .. } = wanted;
    let places = index.places_on(here.node).into_iter();
    let others = places.filter(|place| !counted.contains_key(place));
    let job = |place| {
        let container = weft_translate::services::container(index, here, place)?;
        Some(CountingJob {
            place,
            netns: container.netns,
            stats: None,
            spec: None,
        })
    };
    others.filter_map(job).collect()
}

/// Result of a [`CountingJob`].
enum CountingOutcome {
    /// The counters exist, after this number of changes.
    Counting(Box<CountingTable>, usize),
    /// No counters are wanted, or the container has ended.
    None,
    /// The job failed for this reason.
    Failed(String),
}

/// Executes a job. Blocks.
fn perform(job: CountingJob) -> (NamespaceIdentity, CountingOutcome) {
    let CountingJob {
        place,
        netns,
        stats,
        spec,
    } = job;
    let Some(spec) = spec else {
        if let Err(NamespaceUnavailable::Failed(why)) = remove(&netns, stats) {
            debug!(?place, why, "cannot remove a container's counters");
        }
        return (place, CountingOutcome::None);
    };
    let outcome = match make(&netns, stats, &spec) {
        Ok((stats, ops)) => {
            CountingOutcome::Counting(Box::new(CountingTable { stats, spec, netns }), ops)
        }
        Err(NamespaceUnavailable::Gone) => CountingOutcome::None,
        Err(NamespaceUnavailable::Failed(why)) => CountingOutcome::Failed(why),
    };
    (place, outcome)
}

fn make(
    netns: &BTreeSet<NetnsRef>,
    stats: Option<Stats>,
    spec: &StatsSpec,
) -> Result<(Stats, usize), NamespaceUnavailable> {
    // Required even if the table is open: otherwise the end of the container would not be detected.
    let namespace = open(netns)?;
    let mut stats = match stats {
        Some(stats) => stats,
        None => Stats::open(&namespace, TABLE)?,
    };
    let ops = stats.reconcile(spec)?;
    Ok((stats, ops))
}

fn remove(netns: &BTreeSet<NetnsRef>, stats: Option<Stats>) -> Result<(), NamespaceUnavailable> {
    let stats = match stats {
        Some(stats) => stats,
        None => Stats::open(&open(netns)?, TABLE)?,
    };
    Ok(stats.remove()?)
}
