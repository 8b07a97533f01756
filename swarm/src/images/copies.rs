//! Keeps a copy of each pinned image on this manager, so that restarts and rollbacks outlast the node that has built it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use weft_engine::objects::Info;
use weft_engine::{EngineError, TIMEOUT};
use weft_model::cause::{Advice, Cause};
use weft_tasks::image_use::Kept;
use weft_tasks::short_line;

use super::{Missing, fetch, local};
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
    warning: Option<Advice>,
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
        let mut warnings = Vec::new();
        for (tag, kept) in &wanted {
            let copy = copies.entry(tag.clone()).or_insert_with(Replica::new);
            if copy.due <= Instant::now() {
                copy.check(&shared, kept).await;
            }
            warnings.extend(copy.warning.clone().filter(|_| kept.is_current));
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
        self.warning = failure.filter(|_| had_failed);
    }
}

async fn obtain(shared: &Shared, kept: &Kept) -> Result<(), Advice> {
    let Kept { key, pin, .. } = kept;
    let warning = |why: &str, remedy| {
        let (name, why) = (&key.name, short_line(why));
        let reason =
            format!("image {name}: this manager has no copy to supply other nodes from: {why}");
        Advice::new(Cause::MissingImage, reason, remedy)
    };
    let of_missing = |missing: Missing| {
        let remedy = match missing {
            Missing::Everywhere => "build it on a manager, and deploy again",
            Missing::ForNow(_) => "run 'weft doctor' on those nodes",
            Missing::Engine(_) => "see the log of this host's Docker",
        };
        warning(&missing.to_string(), remedy)
    };
    let found = shared.unless_hung(is_present(shared, kept)).await;
    if found.map_err(|error| of_missing(Missing::Engine(error)))? {
        return Ok(());
    }
    let needed = pin
        .bytes
        .saturating_mul(LOAD_FACTOR)
        .saturating_add(RESERVE);
    if free_space(shared).await.is_some_and(|free| free < needed) {
        // Without the free space: each change of the text would count as a new problem.
        let why = format!("Docker's disk has less than {} MB free", needed / 1_000_000);
        return Err(warning(&why, "make room there"));
    }
    let unwatched = watch::Sender::default();
    let provided = fetch::provide(shared, key, Some(pin), &unwatched).await;
    provided.map(drop).map_err(of_missing)
}

async fn is_present(shared: &Shared, Kept { key, pin, .. }: &Kept) -> Result<bool, EngineError> {
    // During a load, Docker has the image before its tag, so a copy would pass for the host's own.
    let transfer = shared.transfers.of(&key.tag());
    let _turn = transfer.turn.lock().await;
    Ok(local::find(shared, key, Some(pin)).await?.is_some())
}

/// Returns `None` if the agent cannot see Docker's directory.
async fn free_space(shared: &Shared) -> Option<u64> {
    let info: Info = shared.engine.get("/info", TIMEOUT).await.ok()?;
    let disk = tokio::task::spawn_blocking(move || rustix::fs::statvfs(&info.root));
    let disk = disk.await.ok()?.ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}
