//! Runs the elections of floating IPs, so that they move while no agent runs.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use weft_overlay::floating::{self, AddressState, FloatingSpec, FloatingState};

use crate::wire::DataplaneResponse;

/// Pause after the host's links could not be read.
const RETRY: Duration = Duration::from_millis(500);

/// The floating IPs of this process.
#[derive(Debug, Default)]
pub(crate) struct FloatingIps {
    spec: watch::Sender<FloatingSpec>,
    state: watch::Sender<FloatingState>,
    has_successor: watch::Sender<bool>,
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

    async fn elect(&self) {
        let mut spec = self.spec.subscribe();
        while spec.wait_for(|spec| !spec.is_empty()).await.is_ok() {
            let failure = tokio::select! {
                result = floating::keep(self.spec.subscribe(), &self.state) => result.err(),
                _ = spec.wait_for(FloatingSpec::is_empty) => None,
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
