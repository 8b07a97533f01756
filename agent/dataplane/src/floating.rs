//! Runs the elections of floating IPs, so that they move while no agent runs.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use weft_overlay::floating::{self, AddressState, FloatingSpec, FloatingState};

use crate::wire::DataplaneResponse;

/// Pause after the host's links could not be read.
const RETRY: Duration = Duration::from_millis(500);
/// Seconds without an agent after which its rules may be outdated, because the cluster then replaces its tasks.
const AGENT_AWAY_S: u32 = 15;

/// The floating IPs of this process.
#[derive(Debug, Default)]
pub(crate) struct FloatingIps {
    spec: watch::Sender<FloatingSpec>,
    state: watch::Sender<FloatingState>,
    has_successor: watch::Sender<bool>,
    /// Seconds since the last request of an agent.
    unattended_s: AtomicU32,
}

impl FloatingIps {
    /// Replaces the specification. With an empty one, the agent removes the addresses, as it does without a process.
    pub(crate) fn want(&self, spec: FloatingSpec) {
        self.spec.send_replace(spec);
    }

    /// Returns the specification, unless a successor has a newer one.
    pub(crate) fn spec(&self) -> FloatingSpec {
        let spec = self.is_needed().then(|| self.spec.borrow().clone());
        spec.unwrap_or_default()
    }

    /// Answers [`Floating`](crate::wire::DataplaneRequest::Floating).
    pub(crate) fn answer(&self, spec: Option<FloatingSpec>) -> DataplaneResponse {
        if *self.has_successor.borrow() {
            return DataplaneResponse::Refused("another process has taken over".to_owned());
        }
        self.unattended_s.store(0, Ordering::Relaxed);
        if let Some(spec) = spec {
            self.want(spec);
        }
        DataplaneResponse::Floating(self.state.borrow().clone())
    }

    pub(crate) fn is_needed(&self) -> bool {
        !self.spec.borrow().is_empty() && !*self.has_successor.borrow()
    }

    /// Ends the elections. The successor adopts the kernel's addresses.
    pub(crate) fn succeeded(&self) {
        self.has_successor.send_replace(true);
    }

    /// Never returns.
    pub(crate) async fn run(&self) {
        let mut has_successor = self.has_successor.subscribe();
        tokio::select! {
            () = self.elect() => {}
            _ = has_successor.wait_for(|has| *has) => {}
        }
        std::future::pending().await
    }

    /// Passes the specification on, as unfit while no agent follows it. Ticks are counted, since the host may have been paused.
    async fn watch_agent(&self, effective: &watch::Sender<FloatingSpec>) {
        let mut given = self.spec.subscribe();
        loop {
            let mut spec = given.borrow_and_update().clone();
            if spec.is_empty() {
                return;
            }
            if self.unattended_s.load(Ordering::Relaxed) >= AGENT_AWAY_S {
                spec.values_mut().for_each(|it| it.is_fit = false);
            }
            if *effective.borrow() != spec {
                effective.send_replace(spec);
            }
            if timeout(Duration::from_secs(1), given.changed())
                .await
                .is_err()
            {
                self.unattended_s.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    async fn elect(&self) {
        let mut spec = self.spec.subscribe();
        while spec.wait_for(|spec| !spec.is_empty()).await.is_ok() {
            let effective = watch::Sender::new(self.spec());
            let failure = tokio::select! {
                result = floating::keep(effective.subscribe(), &self.state) => result.err(),
                () = self.watch_agent(&effective) => None,
            };
            let failed = AddressState {
                error: failure.as_ref().map(ToString::to_string),
                ..AddressState::default()
            };
            let addresses = self.spec().into_keys();
            self.state
                .send_replace(addresses.map(|it| (it, failed.clone())).collect());
            if failure.is_some() {
                sleep(RETRY).await;
            }
        }
    }
}
