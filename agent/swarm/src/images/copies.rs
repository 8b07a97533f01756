//! Keeps a copy of each pinned image on this manager, so that restarts and rollbacks outlast the node that has built it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use weft_model::cause::{Advice, Cause};
use weft_model::workload::ImagePin;
use weft_tasks::image_use::Kept;
use weft_tasks::short_line;

use super::{Missing, provide};
use crate::shared::Shared;

/// Pause between looks at the cluster, and time for the planner to create the tasks of a new image.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest time for which a copy lets the transfers of tasks go first.
const DEFERRAL: Duration = Duration::from_mins(2);
const RETRY: Duration = Duration::from_secs(15);
/// Interval of looking for a copy's files again.
const RECHECK: Duration = Duration::from_mins(1);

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
        BTreeMap::<Arc<ImagePin>, Replica>::new(),
    );
    loop {
        changed.mark_unchanged();
        let wanted = wanted(&shared).await.unwrap_or_default();
        if copies.keys().any(|pin| !wanted.contains_key(pin)) {
            copies.retain(|pin, _| wanted.contains_key(pin));
            shared.transfers.cleanup_due.notify_one();
        }
        let mut warnings = Vec::new();
        for (pin, kept) in &wanted {
            let copy = copies.entry(pin.clone()).or_insert_with(Replica::new);
            if copy.due <= Instant::now() {
                copy.check(&shared, pin, kept).await;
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
async fn wanted(shared: &Shared) -> Option<BTreeMap<Arc<ImagePin>, Kept>> {
    let has_pins = shared
        .backend
        .workloads()?
        .definitions
        .values()
        .any(|it| !it.pins().is_empty());
    if !has_pins || !provide::keeps_copies(shared) {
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

    async fn check(&mut self, shared: &Shared, pin: &ImagePin, kept: &Kept) {
        if kept.is_awaited && self.since.elapsed() < DEFERRAL {
            return;
        }
        let failure = provide::copy(shared, &kept.key, pin).await.err();
        self.due = Instant::now() + if failure.is_none() { RECHECK } else { RETRY };
        let had_failed = std::mem::replace(&mut self.has_failed, failure.is_some());
        self.warning = match failure {
            Some(missing) if had_failed => Some(advice(&kept.key.name, &missing)),
            _ => None,
        };
    }
}

fn advice(name: &str, missing: &Missing) -> Advice {
    let why = short_line(&missing.to_string());
    let reason =
        format!("image {name}: this manager has no copy to supply other nodes from: {why}");
    let remedy = match missing {
        Missing::Everywhere => "build it on a manager, and deploy again",
        Missing::ForNow(_) => "run 'weft doctor' on those nodes",
        Missing::Engine(_) => "see the log of this host's Docker",
        Missing::Here(_) => "make room there",
    };
    Advice::new(Cause::MissingImage, reason, remedy)
}
