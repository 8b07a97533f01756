use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use weft_model::{ServiceSettings, ServiceSettingsChange};

use super::{
    Affinity, ApiError, EndpointMode, HealthCheck, HealthUpdate, Port, PortKey, Scheduler, Service,
    Warning,
};

/// Options of the list of services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct ServicesQuery {
    /// Read the connections and counters of this node's endpoints, which takes up to some milliseconds for each.
    /// Default: true.
    pub statistics: bool,
}

impl Default for ServicesQuery {
    fn default() -> Self {
        Self { statistics: true }
    }
}

/// Creates a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ServiceCreateRequest {
    /// A DNS label, unique among services.
    pub name: String,
    /// Name, id or unique id prefix of each network; at least one.
    pub networks: Vec<String>,
    /// Host ports to publish.
    pub ports: Vec<Port>,
    /// Default: `vip`.
    pub mode: EndpointMode,
    /// Default: `rr`.
    pub scheduler: Scheduler,
    /// Default: none.
    pub affinity: Affinity,
    /// Time for connection draining, in milliseconds. Default: 10000.
    pub drain_timeout_ms: Option<u32>,
    /// Seconds until an idle flow expires; applies to new flows. Default: five days for TCP, and five minutes
    /// for UDP.
    pub idle_timeout_s: Option<u32>,
    /// Without a health check, an endpoint is ready as soon as it is programmed.
    pub health: Option<HealthCheck>,
    /// Operator annotations.
    pub labels: BTreeMap<String, String>,
}

impl ServiceCreateRequest {
    /// Returns the requested settings, with defaults for the omitted ones.
    pub fn settings(&self) -> ServiceSettings {
        ServiceSettings {
            scheduler: self.scheduler,
            affinity: self.affinity.into(),
            drain_timeout_ms: self
                .drain_timeout_ms
                .unwrap_or(ServiceSettings::DRAIN_TIMEOUT_MS),
            idle_timeout_s: self.idle_timeout_s.filter(|seconds| *seconds > 0),
            health: self.health.clone().map(Into::into),
        }
    }
}

/// Changes a service. Omitted fields keep their value. Removals are applied before additions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ServiceUpdateRequest {
    /// Networks to add.
    pub networks_add: Vec<String>,
    /// Networks to remove; no endpoint of the service may use them.
    pub networks_rm: Vec<String>,
    /// Ports to publish.
    pub ports_add: Vec<Port>,
    /// Published ports to remove.
    pub ports_rm: Vec<PortKey>,
    /// How its name resolves. Virtual IP addresses are assigned or released accordingly.
    pub mode: Option<EndpointMode>,
    /// How new flows are distributed.
    pub scheduler: Option<Scheduler>,
    /// Whether later flows of a client go to the same endpoint.
    pub affinity: Option<Affinity>,
    /// See [`ServiceCreateRequest::drain_timeout_ms`].
    pub drain_timeout_ms: Option<u32>,
    /// See [`ServiceCreateRequest::idle_timeout_s`]; 0 restores the default.
    pub idle_timeout_s: Option<u32>,
    /// Changes the health check or adds one.
    pub health: Option<HealthUpdate>,
    /// Removes the health check.
    pub health_rm: bool,
    /// Labels to set.
    pub labels_add: BTreeMap<String, String>,
    /// Labels to remove.
    pub labels_rm: Vec<String>,
}

impl ServiceUpdateRequest {
    /// Returns the requested changes of the settings of `service`.
    ///
    /// # Errors
    /// If the request changes a health check that the service lacks, or that it also removes.
    pub fn settings(
        &self,
        service: &weft_model::Service,
    ) -> Result<ServiceSettingsChange, ApiError> {
        let health = match (self.health.clone(), self.health_rm) {
            (None, false) => None,
            (None, true) => Some(None),
            (Some(wanted), false) => {
                let current = service.settings.health.as_ref().map(HealthCheck::from);
                let check = wanted.applied_to(current).ok_or_else(|| {
                    ApiError::invalid(format!(
                        "service `{}` has no health check to change; add one with --health",
                        service.name
                    ))
                })?;
                Some(Some(check.into()))
            }
            (Some(_), true) => {
                return Err(ApiError::invalid(
                    "a health check cannot be changed and removed in one request",
                ));
            }
        };
        Ok(ServiceSettingsChange {
            scheduler: self.scheduler,
            affinity: self.affinity.map(Into::into),
            drain_timeout_ms: self.drain_timeout_ms,
            idle_timeout_s: self
                .idle_timeout_s
                .map(|seconds| (seconds > 0).then_some(seconds)),
            health,
        })
    }
}

/// Creates a service together with its first endpoint. The service is removed with its last endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PublishRequest {
    /// A DNS label, unique among services. Default: the endpoint's name.
    pub name: Option<String>,
    /// Additional networks besides the endpoint's: name, id or unique id prefix.
    pub networks: Vec<String>,
    /// Host ports to publish.
    pub ports: Vec<Port>,
}

/// Response to creating or changing a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceAnswer {
    /// New state of the service.
    pub service: Service,
    /// Obstacles to reaching it, one line each.
    pub warnings: Vec<Warning>,
}
