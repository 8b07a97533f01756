//! Requests about floating IPs.

use std::net::IpAddr;

use super::Client;
use crate::exit::CliError;
use crate::types::{FloatingIp, FloatingIpCreateRequest, NodeSelection};

const ALL: &str = "/v1/floating-ips";

impl Client {
    /// See [`crate::ApiBackend::floating_ips`].
    pub async fn floating_ips(&self) -> Result<Vec<FloatingIp>, CliError> {
        self.get(ALL).await
    }

    /// See [`crate::ApiBackend::floating_ip`].
    pub async fn floating_ip(&self, address: IpAddr) -> Result<FloatingIp, CliError> {
        self.get(&format!("{ALL}/{address}")).await
    }

    /// See [`crate::ApiBackend::floating_ip_create`].
    pub async fn floating_ip_create(
        &self,
        request: &FloatingIpCreateRequest,
    ) -> Result<FloatingIp, CliError> {
        self.post(ALL, request).await
    }

    /// See [`crate::ApiBackend::floating_ip_update`].
    pub async fn floating_ip_update(
        &self,
        address: IpAddr,
        selection: &NodeSelection,
    ) -> Result<FloatingIp, CliError> {
        self.patch(&format!("{ALL}/{address}"), selection).await
    }

    /// See [`crate::ApiBackend::floating_ip_remove`].
    pub async fn floating_ip_remove(&self, address: IpAddr) -> Result<FloatingIp, CliError> {
        self.delete(&format!("{ALL}/{address}")).await
    }
}
