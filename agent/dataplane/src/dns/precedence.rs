//! Keeps the server of a container ahead of Docker's, which appears and disappears with the container's Docker
//! networks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use tokio::task::{AbortHandle, block_in_place};
use tokio::time::sleep;
use tracing::{debug, info};
use weft_base::mutex::lock;
use weft_lb::dns::DnsPrecedence;
use weft_netns::Netns;
use weft_netns::nft::notifications::Ipv4TableMonitor;

use super::server::DnsServer;

/// Minimum pause between checks, because changes come in bursts.
const PAUSE: Duration = Duration::from_millis(10);
/// Minimum pause in relation to the duration of a check: limits the effect of a container with many rules.
const PAUSE_FACTOR: u32 = 10;
/// How long a container that Docker has attached counts as redirected without evidence. Legacy iptables report no
/// changes, and the container's first query must already reach weft's server.
const DOCKER_START: Duration = Duration::from_secs(30);

/// Watches the packet filter of a container. Dropping it ends the precedence.
#[derive(Debug)]
pub(super) struct PrecedenceWatch {
    state: Arc<Mutex<PrecedenceState>>,
    task: Option<AbortHandle>,
}

#[derive(Debug)]
struct PrecedenceState {
    /// `None` at the end.
    precedence: Option<DnsPrecedence>,
    server: Weak<DnsServer>,
    /// Key of the container.
    key: String,
    reports: PrecedenceReports,
    /// Since when the container has an endpoint of Docker's, if it has one.
    of_docker: Option<Instant>,
    redirection: Redirection,
}

/// How a container's queries are led to another server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Redirection {
    None,
    /// Docker is about to do so.
    Expected,
    Legacy,
    Nftables,
}

/// Collects the exceptions of all containers, so that a report does not visit each one.
#[derive(Clone, Debug, Default)]
pub(super) struct PrecedenceReports(Arc<Mutex<PrecedenceExceptions>>);

/// Containers whose precedence needs attention.
#[derive(Clone, Debug, Default)]
pub(super) struct PrecedenceExceptions {
    /// Those in which another server answers instead, with the reason.
    pub(super) errors: BTreeMap<String, String>,
    /// Those whose precedence outlives this process without its sockets.
    pub(super) permanent: BTreeSet<String>,
}

impl PrecedenceReports {
    pub(super) fn exceptions(&self) -> PrecedenceExceptions {
        lock(&self.0).clone()
    }
}

impl PrecedenceWatch {
    /// Takes precedence over an existing server, and over later ones once they appear. Must be called inside a
    /// tokio runtime.
    pub(super) fn start(
        (key, of_docker): (&str, bool),
        netns: &Arc<Netns>,
        server: &Arc<DnsServer>,
        reports: &PrecedenceReports,
    ) -> Self {
        let state = Arc::new(Mutex::new(PrecedenceState {
            precedence: Some(DnsPrecedence::new(netns.clone())),
            server: Arc::downgrade(server),
            key: key.to_owned(),
            reports: reports.clone(),
            of_docker: of_docker.then(Instant::now),
            redirection: Redirection::None,
        }));
        let task = match Ipv4TableMonitor::open(netns) {
            Ok(monitor) => {
                Some(weft_base::task::spawn(follow(monitor, state.clone())).abort_handle())
            }
            Err(error) => {
                debug!(%error, "cannot watch the packet filter of a container");
                None
            }
        };
        lock(&state).update();
        Self { state, task }
    }

    /// Tries again after an error, or if the container has got or lost its endpoints of Docker's.
    pub(super) fn retry(&self, of_docker: bool) {
        let mut state = lock(&self.state);
        let has_failed = lock(&state.reports.0).errors.contains_key(&state.key);
        if state.of_docker.is_some() != of_docker {
            state.of_docker = of_docker.then(Instant::now);
        } else if !has_failed {
            return;
        }
        state.update();
    }

    /// Checks for changes that cause no notification. `is_legacy` states that the host uses legacy iptables.
    pub(super) fn poll(&self, is_legacy: bool) {
        let mut state = lock(&self.state);
        let may_differ = match state.redirection {
            Redirection::None => is_legacy,
            Redirection::Expected | Redirection::Legacy => true,
            Redirection::Nftables => false,
        };
        if may_differ && state.without_nftables() != state.redirection {
            state.update();
        }
    }

    /// Ends the precedence for good.
    pub(super) fn end(&self) {
        // The task may hold the state for longer.
        lock(&self.state).end();
    }

    /// Leaves the precedence to a successor process.
    pub(super) fn hand_over(&self) {
        if let Some(mut precedence) = lock(&self.state).end() {
            precedence.hand_over();
        }
    }
}

impl Drop for PrecedenceWatch {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
        self.end();
    }
}

impl PrecedenceState {
    /// Returns the redirection of a container whose nftables have none.
    fn without_nftables(&self) -> Redirection {
        let is_legacy = |one: &DnsPrecedence| one.is_needed_by_legacy(self.of_docker.is_some());
        match self.of_docker {
            _ if self.precedence.as_ref().is_some_and(is_legacy) => Redirection::Legacy,
            Some(since) if since.elapsed() < DOCKER_START => Redirection::Expected,
            _ => Redirection::None,
        }
    }

    /// Adapts to the current rules of the container.
    fn update(&mut self) {
        self.redirection = match self.precedence.as_mut().map(DnsPrecedence::is_needed) {
            None => return,
            Some(Ok(true)) => Redirection::Nftables,
            Some(Ok(false)) => self.without_nftables(),
            Some(Err(error)) => {
                // Without nf_tables, no precedence is possible there.
                debug!(%error, "cannot read the packet filter of a container");
                return;
            }
        };
        let (Some(precedence), Some(server)) = (&mut self.precedence, self.server.upgrade()) else {
            return;
        };
        let needed = self.redirection != Redirection::None;
        // The server must know where to forward queries before it gets the first one.
        let changed = server.set_other_server(needed);
        if changed {
            info!(needed, "precedence over the container's own DNS server");
        }
        let error = match needed {
            true => precedence.take().err().map(|error| {
                format!("cannot take precedence over the container's own DNS server: {error}")
            }),
            false => {
                precedence.release();
                None
            }
        };
        self.report(error);
    }

    /// Removes the precedence, which ends when it is dropped.
    fn end(&mut self) -> Option<DnsPrecedence> {
        let precedence = self.precedence.take()?;
        self.report(None);
        Some(precedence)
    }

    fn report(&self, error: Option<String>) {
        let mut all = lock(&self.reports.0);
        all.errors.remove(&self.key);
        all.errors
            .extend(error.map(|error| (self.key.clone(), error)));
        all.permanent.remove(&self.key);
        let is_permanent = { self.precedence.as_ref() }.is_some_and(DnsPrecedence::is_permanent);
        all.permanent.extend(is_permanent.then(|| self.key.clone()));
    }
}

async fn follow(monitor: Ipv4TableMonitor, state: Arc<Mutex<PrecedenceState>>) {
    loop {
        monitor.changed().await;
        let started = Instant::now();
        block_in_place(|| lock(&state).update());
        sleep(PAUSE.max(started.elapsed() * PAUSE_FACTOR)).await;
    }
}
