//! Exchanges the reports of nodes with the managers.
//!
//! Reports are no part of the replicated state: they must arrive without a quorum, and workers need not receive them.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};
use tracing::debug;
use weft_api::types::Finding;
use weft_base::mutex::lock;
use weft_diagnosis::reports::bounded;
use weft_model::topic::Topic;
use weft_model::{NodeId, Role};

use crate::api::daemon::Daemon;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which `weft doctor` waits for missing reports.
const FETCH_TIMEOUT: Duration = Duration::from_millis(2500);
/// Reports that a manager fetches concurrently.
const AT_A_TIME: usize = 16;

impl Daemon {
    /// Returns the findings of the other nodes, after a brief attempt to fetch missing reports.
    pub(in crate::api) async fn fetched_reports(&self) -> Vec<Finding> {
        let _ = timeout(FETCH_TIMEOUT, self.fetch_awaited(Duration::ZERO)).await;
        let tasks = self.task_reader.summary(&self.control).faults;
        self.update_findings(&self.cluster_warnings(tasks));
        lock(&self.findings.tracker).reported()
    }

    /// Answers [`Topic::OwnFindings`].
    pub(in crate::api) async fn own_report(&self) -> anyhow::Result<Vec<u8>> {
        let mut is_ready = self.findings.is_ready.subscribe();
        timeout(CALL_TIMEOUT, is_ready.wait_for(|is_ready| *is_ready)).await??;
        Ok(encoded(lock(&self.findings.tracker).own_report()))
    }

    /// Handles [`Topic::ReportFindings`].
    pub(in crate::api) fn take_report(&self, node: NodeId, body: &[u8]) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.control.member()?.role == Role::Manager,
            "this node is not a manager"
        );
        let findings = serde_json::from_slice(body)?;
        let mut tracker = lock(&self.findings.tracker);
        self.control.with_view(|view| {
            if let Some(row) = view.nodes.get(&node)
                && tracker.reports.insert(view, row, findings, Instant::now())
            {
                self.findings.news.notify_one();
            }
        });
        Ok(())
    }

    /// Fetches the reports that this manager lacks, with a pause after each.
    pub(crate) async fn fetch_awaited(&self, pause: Duration) {
        let awaited = {
            let mut tracker = lock(&self.findings.tracker);
            self.member_view(|view, this| Ok(tracker.reports.awaited(view, this, Instant::now())))
        };
        let fetch = async |node| {
            let report = self
                .call_about_findings(node, Topic::OwnFindings, Vec::new())
                .await;
            // A report that the node has sent in the meantime is newer.
            let is_awaited = lock(&self.findings.tracker).reports.of(node).is_none();
            if let (Some(report), true) = (report, is_awaited)
                && let Err(error) = self.take_report(node, &report)
            {
                debug!(%node, %error, "cannot use a node's report");
            }
            sleep(pause).await;
        };
        let awaited = stream::iter(awaited.unwrap_or_default());
        awaited.for_each_concurrent(AT_A_TIME, fetch).await;
    }

    pub(crate) async fn call_about_findings(
        &self,
        node: NodeId,
        topic: Topic,
        body: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let limit = self.control.timing().scaled(CALL_TIMEOUT);
        let answer = self.control.call(node, topic, body, limit).await;
        answer
            .inspect_err(|error| debug!(%node, ?topic, %error, "cannot exchange a report"))
            .ok()
    }
}

/// Encodes a report as JSON, which lets later versions add fields and causes.
pub(crate) fn encoded(report: Vec<Finding>) -> Vec<u8> {
    serde_json::to_vec(&bounded(report)).unwrap_or_default()
}
