//! Keeps the endpoints of each container as the container's settings and state require, and reports it to the inventory.
//!
//! Level-triggered: one task per container compares it with its endpoints, after Docker's events about it, after
//! changes of its rows, and again while something is missing.

mod endpoints;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, warn};
use weft_api::plugin::{DockerReport, Findings};
use weft_base::backoff::Backoff;
use weft_base::mutex::lock;
use weft_engine::labels::is_task;
use weft_engine::objects::{Connection, Container, Event};
use weft_engine::{EngineError, REQUESTS, TIMEOUT, Turns};
use weft_model::{Endpoint, Hold, Labels, NetworkId, Revision};

use crate::driver::Driver;
use crate::identity::{Identity, Settings, identity};
use crate::inventory;
use crate::namespaces::NamespaceError;
use crate::service_plan::{Choice, Planner};
use crate::state::hold;

/// First and longest pause before another attempt, if nothing changes meanwhile. Each attempt writes to the log.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Longest pause while Docker or the cluster is unavailable.
const UNAVAILABLE_RETRY: Duration = Duration::from_secs(2);
/// Time for further changes of the cluster to accumulate.
const SETTLE: Duration = Duration::from_millis(500);
/// Time after which a container counts as having survived a stop signal. Docker does not report its own limit.
const STOP_TIME: Duration = Duration::from_secs(300);

/// The tasks of all containers. Clones share them.
#[derive(Clone)]
pub(super) struct Followers(Arc<Shared>);

struct Shared {
    driver: Arc<Driver>,
    run_dir: PathBuf,
    report: watch::Sender<Arc<DockerReport>>,
    /// By container id.
    tasks: Mutex<BTreeMap<String, (watch::Sender<Signals>, AbortHandle)>>,
    /// Notified after changes of the cluster.
    cluster: watch::Sender<()>,
    requests: Turns,
}

/// Signals that a container has received since its start, each with the last time.
type Signals = BTreeMap<i32, Instant>;

impl Followers {
    pub(super) fn new(
        driver: Arc<Driver>,
        run_dir: PathBuf,
        report: watch::Sender<Arc<DockerReport>>,
    ) -> Self {
        Self(Arc::new(Shared {
            driver,
            report,
            run_dir,
            tasks: Mutex::default(),
            cluster: watch::Sender::new(()),
            requests: Turns::new(REQUESTS),
        }))
    }

    /// Follows a container, unless a task does so already.
    pub(super) fn add(&self, id: &str) {
        let mut tasks = lock(&self.0.tasks);
        if tasks.get(id).is_some_and(|(_, task)| !task.is_finished()) {
            return;
        }
        let (sender, signals) = watch::channel(Signals::new());
        let follower = Follower {
            shared: self.0.clone(),
            id: id.to_owned(),
            signals,
            known: None,
            netns: None,
            seen: Vec::new(),
        };
        let task = weft_base::task::spawn(weft_base::task::essential(
            "Docker container",
            follower.run(),
        ));
        tasks.insert(id.to_owned(), (sender, task.abort_handle()));
    }

    /// Passes an event to the task of its container.
    pub(super) fn take(&self, event: &Event) {
        let attribute = |name| event.actor.attributes.get(name);
        let id = match (event.of.as_str(), attribute("container")) {
            ("network", Some(id)) => id,
            _ => &event.actor.id,
        };
        // Policies also concern the containers on other networks.
        let is_new = matches!(event.action.as_str(), "connect" | "start");
        if let Some((signals, _)) = lock(&self.0.tasks).get(id) {
            signals.send_modify(|signals| match event.action.as_str() {
                "kill" => {
                    let signal = attribute("signal").and_then(|number| number.parse().ok());
                    signals.extend(signal.map(|signal| (signal, Instant::now())));
                }
                "die" | "start" => signals.clear(),
                _ => {}
            });
        }
        if is_new {
            self.add(id);
        }
    }

    /// Makes the tasks look for changes of their rows.
    pub(super) fn cluster_changed(&self) {
        self.0.cluster.send_replace(());
    }

    /// Ends all tasks, because Docker has stopped.
    pub(super) fn clear(&self) {
        for (_, task) in std::mem::take(&mut *lock(&self.0.tasks)).into_values() {
            task.abort();
        }
        self.0
            .report
            .send_modify(|report| Arc::make_mut(report).containers.clear());
    }
}

/// The task of one container.
struct Follower {
    shared: Arc<Shared>,
    id: String,
    /// Marked as changed by every event about the container.
    signals: watch::Receiver<Signals>,
    /// Result of the last inspection.
    known: Option<(Container, Identity)>,
    /// The path of its network namespace, if it runs with one of its own.
    netns: Option<Result<PathBuf, NamespaceError>>,
    /// [`Self::revisions`] before the last comparison.
    seen: Vec<Revision>,
}

/// Result of comparing a container with its endpoints.
enum Round {
    /// It has stopped.
    Gone,
    /// It lacks what these findings list.
    Done(Findings),
    /// Docker or the cluster is unavailable.
    Failed(Findings),
}

impl Follower {
    async fn run(mut self) {
        let mut cluster = self.shared.cluster.subscribe();
        let mut pause = RETRY.first;
        loop {
            self.signals.mark_unchanged();
            let (findings, longest) = match self.round().await {
                Round::Gone if self.end() => return,
                Round::Gone => continue,
                Round::Done(findings) => (findings, RETRY.longest),
                Round::Failed(findings) => (findings, UNAVAILABLE_RETRY),
            };
            let is_complete = findings.problems.is_empty();
            self.publish(findings);
            let now = Instant::now();
            let retry = (!is_complete).then(|| now + pause.min(longest));
            pause = if is_complete {
                RETRY.first
            } else {
                RETRY.after(pause)
            };
            let signals = self.signals.borrow().clone();
            let survived = signals
                .values()
                .map(|at| *at + STOP_TIME)
                .filter(|at| *at > now);
            let wakeup = survived.chain(retry).min();
            let mut events = self.signals.clone();
            let rows_changed = async {
                // A name may become free by the change of any row.
                while cluster.changed().await.is_ok() {
                    sleep(if is_complete {
                        SETTLE
                    } else {
                        UNAVAILABLE_RETRY
                    })
                    .await;
                    if !is_complete || self.revisions() != self.seen {
                        break;
                    }
                }
            };
            tokio::select! {
                _ = events.changed() => {}
                () = rows_changed => {}
                () = sleep_until(wakeup.unwrap_or(now)), if wakeup.is_some() => {}
            }
        }
    }

    /// Removes this task's entry, unless an event has arrived in the meantime.
    fn end(&self) -> bool {
        let mut tasks = lock(&self.shared.tasks);
        if self.signals.has_changed().unwrap_or(false) {
            return false;
        }
        tasks.remove(&self.id);
        self.publish(Findings::default());
        true
    }

    async fn round(&mut self) -> Round {
        let is_first = self.known.is_none();
        let inspected = match self.inspect().await {
            Err(EngineError::NotFound(_)) => {
                self.shared
                    .driver
                    .daemon
                    .update_container(&self.id, |_| None);
                return Round::Gone;
            }
            inspected => inspected,
        };
        if let Some((container, _)) = &self.known
            && self.connections().is_empty()
        {
            self.seen = self.revisions();
            // After a failure, the next pass follows it anew.
            return if inspected.is_ok() && container.is_started() {
                Round::Done(self.findings())
            } else {
                Round::Gone
            };
        }
        if is_first {
            self.inherit_signal();
        }
        self.seen = self.revisions();
        let signals = self.signals.borrow().clone();
        let mut findings = self.findings();
        // A Docker that is stopping answers nothing, but still reports the signals that it sends.
        let compared = match &self.known {
            Some((container, identity)) => {
                findings.warnings.clone_from(&identity.ignored);
                let recent = signals.iter().filter(|(_, at)| at.elapsed() < STOP_TIME);
                let hold = hold(container, &recent.map(|(signal, _)| *signal).collect());
                self.compare((container, identity), hold, &mut findings.problems)
                    .await
            }
            None => Ok(()),
        };
        let failure = match (inspected, compared) {
            (Ok(()), Ok(())) => return Round::Done(findings),
            (Err(error), _) => error.to_string(),
            (_, Err(error)) => error.message,
        };
        debug!(
            container = findings.name,
            failure, "cannot update a container yet"
        );
        findings.problems.push(format!(
            "cannot update its names and service yet: {failure}"
        ));
        Round::Failed(findings)
    }

    /// Returns the findings that do not concern its endpoints.
    fn findings(&self) -> Findings {
        let name = self.known.as_ref().map(|(_, identity)| &identity.name);
        let hidden = self.netns.iter().filter_map(|netns| netns.as_ref().err());
        Findings {
            name: name.unwrap_or(&self.id).clone(),
            problems: hidden.map(ToString::to_string).collect(),
            ..Findings::default()
        }
    }

    /// Keeps a container held whose stop signal an earlier agent has seen.
    fn inherit_signal(&self) {
        let is_stopping = self.rows().any(|row| row.hold == Some(Hold::Stopping));
        if let Some((signals, _)) = lock(&self.shared.tasks)
            .get(&self.id)
            .filter(|_| is_stopping)
        {
            signals.send_modify(|signals| signals.extend([(libc::SIGTERM, Instant::now())]));
        }
    }

    /// Blocks while Docker starts the container.
    async fn inspect(&mut self) -> Result<(), EngineError> {
        let (driver, requests) = (&self.shared.driver, &self.shared.requests);
        let mut container = requests.run(driver.engine.container(&self.id)).await?;
        let mut netns = driver.namespaces.of(&container).await;
        if matches!(netns, Some(Err(_))) {
            // It may have ended since Docker's answer.
            container = requests.run(driver.engine.container(&self.id)).await?;
            netns = driver.namespaces.of(&container).await;
        }
        let labels = &container.config.labels;
        // A task's endpoints come from its spec.
        let image_labels = if is_task(&container.name, labels) {
            Labels::new()
        } else {
            driver
                .image_labels(&container.image, labels, TIMEOUT)
                .await?
        };
        let identity = identity(Settings {
            id: &container.id,
            name: &container.name,
            hostname: &container.config.hostname,
            labels,
            image_labels: &image_labels,
        });
        self.netns = netns;
        self.known = Some((container, identity));
        self.report_inventory();
        Ok(())
    }

    fn report_inventory(&self) {
        let Some((container, identity)) = &self.known else {
            return;
        };
        // The executor reports a task before it starts.
        if container.state.status != "created" {
            let endpoints = self
                .connections()
                .into_iter()
                .map(|(_, it, _)| it.endpoint.clone());
            let described = inventory::describe(
                &self.shared.run_dir,
                container,
                identity,
                self.netns.as_ref().and_then(|netns| netns.as_deref().ok()),
                endpoints.collect(),
            );
            self.shared
                .driver
                .daemon
                .update_container(&self.id, |_| described);
        }
    }

    /// Returns the container's connections to weft's networks: Docker's name of the network, and the endpoint.
    fn connections(&self) -> Vec<(&String, &Connection, Option<Arc<Endpoint>>)> {
        let driver = &self.shared.driver;
        let all = self
            .known
            .iter()
            .flat_map(|(container, _)| &container.network_settings.networks);
        all.filter(|(_, connection)| !connection.endpoint.is_empty())
            .map(|(name, connection)| (name, connection, driver.endpoint(&connection.endpoint)))
            .filter(|(_, connection, row)| {
                row.is_some() || driver.known.of(&connection.network).is_some()
            })
            .collect()
    }

    fn rows(&self) -> impl Iterator<Item = Arc<Endpoint>> {
        self.connections().into_iter().filter_map(|(_, _, row)| row)
    }

    fn networks(&self) -> BTreeSet<NetworkId> {
        self.rows().map(|row| row.network).collect()
    }

    /// Returns values that change with the rows on which the container's endpoints depend.
    fn revisions(&self) -> Vec<Revision> {
        let mut revisions: Vec<Revision> = self.rows().map(|row| row.revision).collect();
        let wish = self
            .known
            .as_ref()
            .and_then(|(_, identity)| identity.service.as_ref()?.as_ref().ok());
        let Some(wish) = wish else {
            return revisions;
        };
        let networks = &self.networks();
        self.shared.driver.daemon.with_index(|view, index| {
            let planner = Planner {
                view,
                index,
                wish,
                networks,
            };
            if let Choice::Existing(service) = planner.choose() {
                revisions.push(service.revision);
                revisions.push(planner.members(&service).count() as Revision);
            }
        });
        revisions
    }

    fn publish(&self, findings: Findings) {
        let is_clean = findings.problems.is_empty() && findings.warnings.is_empty();
        let findings = (!is_clean).then_some(findings);
        self.shared.report.send_if_modified(|report| {
            if report.containers.get(&self.id) == findings.as_ref() {
                return false;
            }
            let all = &mut Arc::make_mut(report).containers;
            all.remove(&self.id);
            if let Some(findings) = findings {
                for problem in &findings.problems {
                    warn!(
                        container = findings.name,
                        problem, "a container is incomplete"
                    );
                }
                all.insert(self.id.clone(), findings);
            }
            true
        });
    }
}
