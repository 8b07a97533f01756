//! Examines this node, keeps its list of problems up to date, and sends its report to all managers when it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::sleep;
use weft_api::types::Finding;
use weft_base::mutex::lock;
use weft_base::tick;
use weft_diagnosis::detect;
use weft_diagnosis::reports::{outline, refresh_interval};
use weft_model::topic::Topic;
use weft_model::{NodeId, Role, View};

use crate::api::daemon::Daemon;
use crate::api::diagnosis;
use crate::api::findings::exchange::encoded;

/// Interval between examinations, and while this node has a problem.
const INTERVAL: Duration = Duration::from_secs(5);
const CLOSE: Duration = Duration::from_secs(2);
/// An examination reads the state of all peers, so a large cluster waits several intervals: one for each group of this
/// many nodes, up to the maximum.
const NODES_PER_INTERVAL: usize = 32;
const INTERVALS_MAX: usize = 6;
/// Interval at which the list follows the cluster's state and the reports.
const FOLLOW: Duration = Duration::from_secs(1);
/// Interval between attempts to deliver a report.
const RETRY: Duration = Duration::from_secs(1);
/// Pause after each report that nobody waits for. Each costs a handshake, and a large cluster has thousands.
const FETCH_PAUSE: Duration = Duration::from_millis(150);

/// Never returns.
pub(crate) async fn keep(daemon: Daemon) {
    tokio::join!(
        keep_examining(&daemon),
        keep_following(&daemon),
        keep_reporting(&daemon),
        keep_fetching(&daemon)
    );
}

async fn keep_examining(daemon: &Daemon) {
    let started = Instant::now();
    loop {
        let (tests, agent) = tokio::join!(diagnosis::routine(daemon), daemon.agent_facts());
        let mut findings = daemon.with_facts(&tests, |facts| detect::own(facts, &agent));
        findings.extend(daemon.observer().request_findings());
        let is_quiet = findings.is_empty();
        *lock(&daemon.findings.tests) = Arc::new(tests);
        let is_settled = lock(&daemon.findings.tracker).examined(findings, Instant::now());
        // After a restart, an early report would hide a problem that has to outlast its delay again.
        if is_settled || started.elapsed() >= INTERVAL {
            daemon.findings.is_ready.send_replace(true);
        }
        daemon.findings.news.notify_one();
        let nodes = daemon.control.with_view(|view| view.nodes.len());
        let intervals = nodes.div_ceil(NODES_PER_INTERVAL).clamp(1, INTERVALS_MAX);
        tokio::select! {
            () = tick::sleep(INTERVAL * intervals as u32) => {}
            () = sleep(CLOSE), if !is_quiet => {}
            () = daemon.tunnels.verdict_changed() => {}
            () = daemon.control.store_changed() => {}
        }
    }
}

/// Updates the list when something has changed, so that events do not wait for a reader of the status.
async fn keep_following(daemon: &Daemon) {
    let mut tasks = Vec::new();
    let mut read_at = None;
    loop {
        let has_news = tokio::select! {
            () = daemon.findings.news.notified() => true,
            () = tick::sleep(FOLLOW) => false,
        };
        let workloads = daemon.control.workloads().map(|all| all.revision);
        let revisions = Some((daemon.control.with_view(|view| view.revision), workloads));
        let has_changed = std::mem::replace(&mut read_at, revisions) != revisions;
        // Reading all tasks is costly. Only a crash loop ends without any change.
        if has_changed || has_news && !tasks.is_empty() {
            tasks = daemon.task_reader.summary(&daemon.control).faults;
        }
        if has_changed || has_news || lock(&daemon.findings.tracker).is_waiting() {
            daemon.update_findings(&daemon.cluster_warnings(tasks.clone()));
        }
    }
}

async fn keep_reporting(daemon: &Daemon) {
    // The problems that each manager knows, and when it received them.
    let mut delivered: BTreeMap<NodeId, (BTreeSet<Finding>, Instant)> = BTreeMap::new();
    loop {
        tick::sleep(RETRY).await;
        if !*daemon.findings.is_ready.borrow() {
            continue;
        }
        let report = lock(&daemon.findings.tracker).own_report();
        let current = outline(report.clone());
        let (managers, refresh) = daemon
            .member_view(|view, this| Ok((recipients(view, this), refresh_interval(view))))
            .unwrap_or_default();
        delivered.retain(|node, (known, at)| {
            managers.contains(node) && *known == current && at.elapsed() < refresh
        });
        let due = managers
            .into_iter()
            .filter(|node| !delivered.contains_key(node));
        let calls = due.map(async |node| {
            let body = encoded(report.clone());
            daemon
                .call_about_findings(node, Topic::ReportFindings, body)
                .await?;
            Some(node)
        });
        for node in join_all(calls).await.into_iter().flatten() {
            delivered.insert(node, (current.clone(), Instant::now()));
        }
    }
}

/// A manager that has just started need not wait until the nodes repeat their reports.
async fn keep_fetching(daemon: &Daemon) {
    loop {
        daemon.fetch_awaited(FETCH_PAUSE).await;
        tick::sleep(INTERVAL).await;
    }
}

/// Returns the other managers that are up.
fn recipients(view: &View, this: NodeId) -> Vec<NodeId> {
    let others = view
        .nodes
        .values()
        .filter(|row| row.id != this && !view.is_down(row.id));
    let managers = others.filter(|row| row.role == Role::Manager);
    managers.map(|row| row.id).collect()
}
