//! One round of probes on this node. A failure counts if it repeats, and if a trace or a single attempt confirms it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use weft_base::mutex::lock;
use weft_model::{EndpointId, NodeId};
use weft_netns::Netns;
use weft_overlay::{floating, host};
use weft_policy::has_policies;

use super::explain::{Blame, Failure};
use super::far::BogonTest;
use super::plan::{LocalHost, RequestPlan, Untested};
use super::{Results, stands_for};
use crate::attempt::{Attempt, Fate, Way};
use crate::prober::volley;
use crate::trace::is_permitted;
use crate::{Observer, Scope};

/// Probes of one volley.
const PROBES_MAX: usize = 1024;
/// Attempts at ports for a mere suspicion. They share a firewall's rate limit with real clients.
const SUSPECTS_MAX: usize = 4;
/// Time for an answer. The path through a second node may cross an ocean.
const ANSWER: Duration = Duration::from_millis(500);
/// Concurrent traces, and the time in which one is repeated until the balancer chooses the failing backend.
pub(super) const TRACES_MAX: usize = 4;
const TRACING: Duration = Duration::from_secs(2);

/// The attempts of a round, besides those that have failed before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Focus {
    /// Selects all, and traces known failures again.
    pub(super) is_complete: bool,
    /// Until a failure is known, a few attempts at ports stand for all.
    pub(super) is_suspicion: bool,
    pub(super) ports: BTreeSet<u16>,
    /// Floating IPs.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) containers: BTreeSet<EndpointId>,
}

#[derive(Default)]
pub(super) struct Round {
    pub(super) results: Results,
    pub(super) untested: Untested,
}

impl Focus {
    fn includes(&self, attempt: &Attempt) -> bool {
        self.is_complete
            || match attempt.way.container() {
                Some(from) => self.containers.contains(&from),
                None => {
                    self.ports.contains(&attempt.target.port())
                        || self.addresses.iter().any(|it| stands_for(attempt, *it))
                }
            }
    }

    fn add(&mut self, attempt: &Attempt) {
        match attempt.way.container() {
            Some(from) => self.containers.insert(from),
            None => self.ports.insert(attempt.target.port()),
        };
    }
}

impl Observer {
    /// Runs a round, and keeps its results.
    pub(super) async fn round(&self, focus: &Focus) -> Round {
        let state = &self.state.requests;
        let _turn = state.turn.lock().await;
        let mut known = lock(&state.results).failures.clone();
        let mut focus = focus.clone();
        for failure in known
            .iter()
            .filter(|it| !matches!(it.blame, Blame::Excused(_)))
        {
            focus.add(&failure.attempt);
        }
        focus.is_suspicion &= !self.has_failures();
        if focus.is_complete {
            known.clear();
        }
        let mut round = Round::default();
        if let Err(error) = self.run_round(&focus, &known, &mut round).await
            && let Some(scope) = self.own_scope()
        {
            round.untested.add(
                &format!("{error:#}"),
                format!("requests of {}", scope.name(scope.this)),
            );
        }
        // Excused failures are not repeated, but a later round need not trace them again.
        known.retain(|it| !focus.includes(&it.attempt));
        round
            .results
            .failures
            .extend(known.into_iter().take(PROBES_MAX));
        *lock(&state.results) = round.results.clone();
        round
    }

    async fn run_round(&self, focus: &Focus, known: &[Failure], round: &mut Round) -> Result<()> {
        let scope = Arc::new(self.own_scope().context("this host is in no cluster")?);
        let host = local_host(self, &scope).await?;
        let select = {
            let (scope, focus) = (scope.clone(), focus.clone());
            move || select(&scope, &host, &focus)
        };
        let (mut attempts, untested) = spawn_blocking(select).await?;
        round.untested = untested;
        let mut failures = match self.probe(attempts.clone(), round).await {
            Ok(failures) => failures,
            // The kernel may lack only the modules for probes from outside.
            Err(error) => {
                round.untested.add(
                    &format!("{error:#}"),
                    format!("published ports of {}", scope.name(scope.this)),
                );
                attempts.retain(|it| !matches!(it.way, Way::Port(_)));
                self.probe(attempts, round).await?
            }
        };
        if self.meets_bogon_filter(&scope, &failures, known).await? {
            self.state
                .requests
                .filters_bogons
                .store(true, Ordering::Relaxed);
            *round = Round::default();
            return Box::pin(self.run_round(focus, known, round)).await;
        }
        failures = self.probe_again(failures, round).await?;
        if failures.is_empty() {
            return Ok(());
        }
        self.assign_blame(&scope, &mut failures, known).await;
        let unexplained = Vec::from_iter(failures.extract_if(.., |it| it.blame == Blame::Unknown));
        // A single attempt passes a firewall's rate limit, which the volleys may have exceeded.
        let single = Vec::from_iter(unexplained.iter().find(|it| it.is_total()).cloned());
        let is_lasting = self
            .probe_again(single, round)
            .await?
            .iter()
            .any(Failure::is_total);
        for mut failure in unexplained {
            if is_lasting && failure.is_total() {
                failure.blame = failure.without_place(&scope);
                failures.push(failure);
            } else {
                round.untested.add(
                    "probes were lost, but not the one that should confirm it",
                    failure.attempt.destination,
                );
            }
        }
        let now = self.own_scope().context("this host has left its cluster")?;
        let current =
            RequestPlan::new(&now, &local_host(self, &now).await?, &focus.containers).attempts;
        for failure in failures {
            if current.contains(&failure.attempt) {
                round.results.failures.push(failure);
            } else {
                round
                    .untested
                    .add("changed during the test", failure.attempt.destination);
            }
        }
        Ok(())
    }

    /// Whether a new failure concerns only the addresses for documentation.
    async fn meets_bogon_filter(
        &self,
        scope: &Scope,
        failures: &[Failure],
        known: &[Failure],
    ) -> Result<bool> {
        let new = failures.iter().filter(|it| {
            it.losses.fate == Fate::Silent && known.iter().all(|old| old.attempt != it.attempt)
        });
        let test = new
            .filter_map(|it| BogonTest::of(&it.attempt))
            .find(|it| is_permitted(scope, &it.bogon) && is_permitted(scope, &it.public));
        let Some(test) = test else {
            return Ok(false);
        };
        if self.state.requests.filters_bogons.load(Ordering::Relaxed) {
            return Ok(false);
        }
        // One after the other, so that each meets all backends.
        let is_lost = async |attempt| -> Result<bool> {
            Ok(self
                .probe(vec![attempt], &mut Round::default())
                .await?
                .iter()
                .any(|it| it.losses.fate == Fate::Silent))
        };
        Ok(!is_lost(test.public).await? && is_lost(test.bogon).await?)
    }

    async fn probe_again(&self, failures: Vec<Failure>, round: &mut Round) -> Result<Vec<Failure>> {
        self.probe(failures.into_iter().map(|it| it.attempt).collect(), round)
            .await
    }

    /// Returns the attempts that fail, and adds the other ones to the round.
    async fn probe(&self, attempts: Vec<Attempt>, round: &mut Round) -> Result<Vec<Failure>> {
        if attempts.is_empty() {
            return Ok(Vec::new());
        }
        let (observer, limit) = (self.clone(), self.backend.scaled(ANSWER));
        let (losses, attempts) =
            spawn_blocking(move || (volley(&observer, &attempts, 0, limit), attempts)).await?;
        let mut failures = Vec::new();
        for (attempt, losses) in attempts.into_iter().zip(losses?) {
            match losses.fate {
                Fate::Answered => round.results.passed.push(attempt),
                Fate::Skipped => round.untested.add(
                    "it has ended, or has its own default route",
                    format!("egress of {}", attempt.source),
                ),
                _ => failures.push(Failure {
                    attempt,
                    losses,
                    blame: Blame::Unknown,
                }),
            }
        }
        Ok(failures)
    }

    /// Traces some failures. The remaining ones share the result of a similar one.
    async fn assign_blame(&self, scope: &Scope, failures: &mut [Failure], known: &[Failure]) {
        for failure in failures.iter_mut() {
            let former = known
                .iter()
                .find(|it| it.attempt == failure.attempt && it.losses.fate == failure.losses.fate);
            failure.blame = former.map_or_else(|| failure.by_fate(scope), |it| it.blame.clone());
        }
        // Total failures are the easiest to trace.
        failures.sort_by_key(|it| !it.is_total());
        let mut kinds = BTreeSet::new();
        let open = failures.iter_mut().filter(|it| it.blame == Blame::Unknown);
        let (mut traced, similar): (Vec<_>, Vec<_>) = open.partition(|it| kinds.insert(it.kind()));
        traced.extend(similar);
        let rest = traced.split_off(traced.len().min(TRACES_MAX));
        join_all(
            traced
                .iter_mut()
                .map(|it| self.locate(scope, scope.this, it)),
        )
        .await;
        for failure in rest {
            let similar = traced.iter().filter(|it| it.kind() == failure.kind());
            let best = similar.max_by_key(|it| matches!(it.blame, Blame::Fault(_)));
            failure.blame = best.map_or(Blame::Unknown, |it| it.blame.clone());
        }
    }

    /// Replaces the blame of a node's failure by the result of a trace, if that fails too.
    pub(super) async fn locate(&self, scope: &Scope, node: NodeId, failure: &mut Failure) {
        let deadline = Instant::now() + self.backend.scaled(TRACING);
        // Other traces and real clients advance the balancer too.
        for _ in 0..if failure.is_total() {
            1
        } else {
            failure.attempt.copies * TRACES_MAX
        } {
            if let Some((verdict, end)) = self.trace_attempt(scope, node, &failure.attempt).await {
                failure.blame = failure.by_trace(scope, node, verdict, end);
                return;
            }
            if Instant::now() >= deadline {
                return;
            }
        }
    }
}

async fn local_host(observer: &Observer, scope: &Scope) -> Result<LocalHost> {
    let facts = host::facts().await?;
    let node = scope
        .view
        .nodes
        .get(&scope.this)
        .context("this node has not received the cluster's state")?;
    let rows = scope
        .view
        .floating_ips
        .values()
        .filter(|row| row.has_candidate(node) || node.links.floating.contains(&row.address));
    Ok(LocalHost {
        beside_floating: rows
            .filter_map(|row| Some((row.address, floating::own_address(&facts, row.address)?)))
            .collect(),
        filters_bogons: observer
            .state
            .requests
            .filters_bogons
            .load(Ordering::Relaxed),
        inode: Netns::current()?.identity().inode,
        facts,
    })
}

/// Returns the attempts that the policies permit; a random part if they are too many.
fn select(scope: &Scope, host: &LocalHost, focus: &Focus) -> (Vec<Attempt>, Untested) {
    let RequestPlan {
        mut attempts,
        mut untested,
        ..
    } = RequestPlan::new(scope, host, &focus.containers);
    attempts.retain(|it| focus.includes(it));
    if focus.is_suspicion {
        let mut of_ports =
            Vec::from_iter(attempts.extract_if(.., |it| matches!(it.way, Way::Port(_))));
        fastrand::shuffle(&mut of_ports);
        attempts.extend(of_ports.into_iter().take(SUSPECTS_MAX));
    }
    let probes: usize = attempts.iter().map(|it| it.copies).sum();
    if probes > PROBES_MAX {
        fastrand::shuffle(&mut attempts);
        let mut sent = 0;
        attempts.retain(|it| {
            sent += it.copies;
            sent <= PROBES_MAX
        });
        untested.add(
            "sampled",
            format!(
                "{} of {probes} probes of {}",
                probes - PROBES_MAX,
                scope.name(scope.this)
            ),
        );
    }
    if has_policies(&scope.view) {
        for denied in attempts.extract_if(.., |it| !is_permitted(scope, it)) {
            untested.add(
                "for some clients, a policy does not permit the probe",
                denied.destination,
            );
        }
    }
    (attempts, untested)
}
