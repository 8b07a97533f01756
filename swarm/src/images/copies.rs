//! Keeps a copy of each pinned image on this manager, so that restarts and rollbacks outlast the node that has built it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use weft_engine::TIMEOUT;
use weft_engine::objects::Info;
use weft_tasks::image_use::Kept;
use weft_tasks::short_line;

use super::{fetch, local};
use crate::shared::Shared;

/// Pause between looks at the cluster, and time for the planner to create the tasks of a new image.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest time for which a copy lets the transfers of tasks go first.
const DEFERRAL: Duration = Duration::from_mins(2);
const RETRY: Duration = Duration::from_secs(15);
/// Interval of looking for a copy again, which `docker image prune --all` removes.
const RECHECK: Duration = Duration::from_mins(10);
/// A copy must leave this much space, because Raft's log may be on the same disk.
const RESERVE: u64 = 1 << 30;
/// Docker needs up to this many times an image's size to load it.
const LOAD_FACTOR: u64 = 4;

struct Replica {
    since: Instant,
    due: Instant,
    has_failed: bool,
    /// Set from the second failure in a row.
    warning: Option<String>,
}

/// Never returns.
pub(super) async fn keep(shared: Arc<Shared>) {
    let (mut changed, mut copies) = (
        shared.changed.subscribe(),
        BTreeMap::<String, Replica>::new(),
    );
    loop {
        changed.mark_unchanged();
        let wanted = wanted(&shared).await.unwrap_or_default();
        if copies.keys().any(|tag| !wanted.contains_key(tag)) {
            copies.retain(|tag, _| wanted.contains_key(tag));
            shared.transfers.cleanup_due.notify_one();
        }
        let mut warnings = BTreeMap::new();
        for (tag, kept) in &wanted {
            let copy = copies.entry(tag.clone()).or_insert_with(Replica::new);
            if copy.due <= Instant::now() {
                copy.check(&shared, kept).await;
            }
            let warning = copy.warning.clone().filter(|_| kept.is_current);
            warnings.extend(warning.map(|text| (kept.key.name.clone(), text)));
        }
        shared.backend.docker_report().send_if_modified(|report| {
            let is_changed = report.images != warnings;
            if is_changed {
                Arc::make_mut(report).images = warnings;
            }
            is_changed
        });
        match copies.values().map(|copy| copy.due).min() {
            Some(due) => drop(timeout_at(due, changed.changed()).await),
            None => drop(changed.changed().await),
        }
        sleep(PAUSE).await;
    }
}

/// Returns `None` if this node keeps no copies.
async fn wanted(shared: &Shared) -> Option<BTreeMap<String, Kept>> {
    let has_pins = shared
        .backend
        .workloads()?
        .definitions
        .values()
        .any(|it| it.pin.is_some());
    if !has_pins || !shared.config.docker.tasks || shared.is_leaving() {
        return None;
    }
    shared.image_use(|all| all.kept()).await
}

impl Replica {
    fn new() -> Self {
        Self {
            since: Instant::now(),
            due: Instant::now() + PAUSE,
            has_failed: false,
            warning: None,
        }
    }

    async fn check(&mut self, shared: &Shared, kept: &Kept) {
        if kept.is_awaited && self.since.elapsed() < DEFERRAL {
            return;
        }
        // A stopped Docker has its own report, and a manager needs none.
        let is_running = shared.backend.docker_report().borrow().revision.is_some();
        let failure = if is_running {
            obtain(shared, kept).await.err()
        } else {
            None
        };
        let has_copy = is_running && failure.is_none();
        self.due = Instant::now() + if has_copy { RECHECK } else { RETRY };
        let had_failed = std::mem::replace(&mut self.has_failed, failure.is_some());
        self.warning = failure.filter(|_| had_failed).map(|why| {
            short_line(&format!(
                "this manager has no copy to supply other nodes from: {why}"
            ))
        });
    }
}

async fn obtain(shared: &Shared, Kept { key, pin, .. }: &Kept) -> Result<(), String> {
    let found = shared
        .unless_hung(local::find(shared, key, Some(pin)))
        .await;
    if found.map_err(|error| error.to_string())?.is_some() {
        return Ok(());
    }
    let needed = pin
        .bytes
        .saturating_mul(LOAD_FACTOR)
        .saturating_add(RESERVE);
    if let Some(free) = free_space(shared).await.filter(|free| *free < needed) {
        let [free, needed] = [free, needed].map(|bytes| bytes / 1_000_000);
        return Err(format!(
            "Docker's disk has {free} MB free; make room for {needed} MB"
        ));
    }
    let unwatched = watch::Sender::default();
    let provided = fetch::provide(shared, key, Some(pin), &unwatched).await;
    provided.map(drop).map_err(|missing| missing.to_string())
}

/// Returns `None` if the agent cannot see Docker's directory.
async fn free_space(shared: &Shared) -> Option<u64> {
    let info: Info = shared.engine.get("/info", TIMEOUT).await.ok()?;
    let disk = tokio::task::spawn_blocking(move || rustix::fs::statvfs(&info.root));
    let disk = disk.await.ok()?.ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}
