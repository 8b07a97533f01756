use serde::{Deserialize, Serialize};

use super::{Affinity, HealthCheck, Scheduler};

/// How a service balances its flows. The commands in the log and the stored service share this type.
///
/// Fields are encoded in order: append new ones, with [`Since`](crate::codec::since::Since).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSettings {
    /// How new flows are distributed.
    pub scheduler: Scheduler,
    /// Session affinity; `None`: disabled.
    pub affinity: Option<Affinity>,
    /// Connection draining: how long an endpoint that leaves keeps its flows, in milliseconds.
    pub drain_timeout_ms: u32,
    /// Idle timeout of flows in seconds; `None`: the balancer's default.
    pub idle_timeout_s: Option<u32>,
    /// Health check; `None`: endpoints are ready as soon as they exist.
    pub health: Option<HealthCheck>,
}

/// Changes of [`ServiceSettings`]. `None` keeps the current value, and `Some(None)` removes it. Encoded like these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSettingsChange {
    /// See [`ServiceSettings::scheduler`].
    pub scheduler: Option<Scheduler>,
    /// See [`ServiceSettings::affinity`].
    pub affinity: Option<Option<Affinity>>,
    /// See [`ServiceSettings::drain_timeout_ms`].
    pub drain_timeout_ms: Option<u32>,
    /// See [`ServiceSettings::idle_timeout_s`].
    pub idle_timeout_s: Option<Option<u32>>,
    /// See [`ServiceSettings::health`].
    pub health: Option<Option<HealthCheck>>,
}

impl ServiceSettings {
    /// Default time for connection draining.
    pub const DRAIN_TIMEOUT_MS: u32 = 10_000;

    /// Returns the settings after a change.
    pub fn changed(&self, change: &ServiceSettingsChange) -> Self {
        Self {
            scheduler: change.scheduler.unwrap_or(self.scheduler),
            affinity: change.affinity.unwrap_or(self.affinity),
            drain_timeout_ms: change.drain_timeout_ms.unwrap_or(self.drain_timeout_ms),
            idle_timeout_s: change.idle_timeout_s.unwrap_or(self.idle_timeout_s),
            health: change.health.as_ref().unwrap_or(&self.health).clone(),
        }
    }

    /// Returns the change that leads from any settings to these.
    pub fn to_change(&self) -> ServiceSettingsChange {
        ServiceSettingsChange {
            scheduler: Some(self.scheduler),
            affinity: Some(self.affinity),
            drain_timeout_ms: Some(self.drain_timeout_ms),
            idle_timeout_s: Some(self.idle_timeout_s),
            health: Some(self.health.clone()),
        }
    }
}

impl Default for ServiceSettings {
    fn default() -> Self {
        Self {
            scheduler: Scheduler::default(),
            affinity: None,
            drain_timeout_ms: Self::DRAIN_TIMEOUT_MS,
            idle_timeout_s: None,
            health: None,
        }
    }
}
