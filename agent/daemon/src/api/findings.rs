//! The list of problems. Each agent examines its own node in the background, and gives the result to its [`Tracker`].

mod doctor;
pub(crate) mod exchange;
mod facts;

use std::sync::{Arc, Mutex};
use std::time::Instant;

use tokio::sync::{Notify, watch};
use tracing::{info, warn};
use weft_api::types::{EventAction, Status, Unexamined};
use weft_base::mutex::lock;
use weft_diagnosis::detect::{self, ClusterWarnings, Tests};
use weft_diagnosis::{Announcement, Tracker};

use super::daemon::Daemon;

/// This node's problems. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    pub(crate) tracker: Arc<Mutex<Tracker>>,
    /// The tests of the last examination.
    pub(crate) tests: Arc<Mutex<Arc<Tests>>>,
    /// Whether the first examination is conclusive.
    pub(crate) is_ready: watch::Sender<bool>,
    /// Signals a new examination or report.
    pub(crate) news: Arc<Notify>,
}

impl Daemon {
    /// Adds the list of problems to a status.
    pub(super) fn add_findings(&self, status: &mut Status) {
        let tracker = lock(&self.findings.tracker);
        status.findings = tracker.list();
        status.unexamined = tracker.unexamined().to_vec();
        if let Some(name) = &status.name
            && !*self.findings.is_ready.borrow()
        {
            status.unexamined.push(Unexamined {
                node: name.clone(),
                reason: "no report yet".to_owned(),
            });
        }
    }

    /// Brings the tracker up to date with the cluster's state, and sends its events.
    pub(crate) fn update_findings(&self, warnings: &ClusterWarnings) {
        let tests = lock(&self.findings.tests).clone();
        let this = self.this().ok();
        // The lock keeps concurrent updates, and their events, in order.
        let mut tracker = lock(&self.findings.tracker);
        let events = self.with_facts(&tests, |facts| {
            tracker.update(
                facts.view,
                this,
                detect::shared(facts, warnings),
                Instant::now(),
            )
        });
        for Announcement { event, is_reported } in events {
            let node = &event.node;
            let problem = &event.reason;
            match event.action {
                EventAction::Cleared => info!(node, problem, "a problem has ended"),
                _ if is_reported => warn!(node, problem, "a problem has begun"),
                // Otherwise one lost host would raise a warning in the journal of every other.
                _ => info!(node, problem, "a problem has begun"),
            }
            self.events.send_own(event);
        }
    }
}
