use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How the health of a service's endpoints is checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HealthCheck {
    /// Kind of the probe.
    pub probe: Probe,
    /// Milliseconds between two probes. Default: 1000.
    #[serde(default = "default_interval")]
    pub interval_ms: u32,
    /// Timeout of a probe in milliseconds. Default: 1000.
    #[serde(default = "default_timeout")]
    pub timeout_ms: u32,
    /// Consecutive failures after which an endpoint receives no new flows. Default: 3.
    #[serde(default = "default_retries")]
    pub retries: u16,
}

/// A probe of an endpoint, made from inside its network namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "lowercase", deny_unknown_fields)]
pub enum Probe {
    /// Succeeds if a TCP connection is accepted.
    Tcp {
        /// Port.
        port: u16,
    },
    /// Succeeds if a `GET` request returns a status from 200 to 399.
    Http {
        /// Port.
        port: u16,
        /// Path, starting with `/`.
        path: String,
    },
    /// Succeeds if a command exits with status 0.
    Exec {
        /// Program and arguments.
        command: Vec<String>,
    },
}

/// Changes a health check. Omitted fields keep their value, or have the default if there was no check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HealthUpdate {
    /// Required if there is no check yet.
    pub probe: Option<Probe>,
    /// See [`HealthCheck::interval_ms`].
    pub interval_ms: Option<u32>,
    /// See [`HealthCheck::timeout_ms`].
    pub timeout_ms: Option<u32>,
    /// See [`HealthCheck::retries`].
    pub retries: Option<u16>,
}

impl HealthUpdate {
    /// Returns the updated check; `None` if neither the update nor `current` has a probe.
    pub fn applied_to(self, current: Option<HealthCheck>) -> Option<HealthCheck> {
        let probe = self
            .probe
            .or_else(|| current.as_ref().map(|check| check.probe.clone()))?;
        let kept = current.as_ref();
        Some(HealthCheck {
            probe,
            interval_ms: self
                .interval_ms
                .or(kept.map(|check| check.interval_ms))
                .unwrap_or_else(default_interval),
            timeout_ms: self
                .timeout_ms
                .or(kept.map(|check| check.timeout_ms))
                .unwrap_or_else(default_timeout),
            retries: self
                .retries
                .or(kept.map(|check| check.retries))
                .unwrap_or_else(default_retries),
        })
    }
}

fn default_interval() -> u32 {
    1000
}

fn default_timeout() -> u32 {
    1000
}

fn default_retries() -> u16 {
    3
}

impl From<&weft_model::HealthCheck> for HealthCheck {
    fn from(check: &weft_model::HealthCheck) -> Self {
        Self {
            probe: check.probe.clone().into(),
            interval_ms: check.interval_ms,
            timeout_ms: check.timeout_ms,
            retries: check.retries,
        }
    }
}

impl From<HealthCheck> for weft_model::HealthCheck {
    fn from(check: HealthCheck) -> Self {
        Self {
            probe: check.probe.into(),
            interval_ms: check.interval_ms,
            timeout_ms: check.timeout_ms,
            retries: check.retries,
        }
    }
}

impl From<weft_model::Probe> for Probe {
    fn from(probe: weft_model::Probe) -> Self {
        match probe {
            weft_model::Probe::Tcp { port } => Self::Tcp { port },
            weft_model::Probe::Http { port, path } => Self::Http { port, path },
            weft_model::Probe::Exec { command } => Self::Exec { command },
        }
    }
}

impl From<Probe> for weft_model::Probe {
    fn from(probe: Probe) -> Self {
        match probe {
            Probe::Tcp { port } => Self::Tcp { port },
            Probe::Http { port, path } => Self::Http { port, path },
            Probe::Exec { command } => Self::Exec { command },
        }
    }
}
