//! Requests about network policies.

use super::{Client, segment};
use crate::exit::CliError;
use crate::types::{
    Policy, PolicyAnswer, PolicyCheck, PolicyCheckRequest, PolicyCreateRequest, PolicyUpdateRequest,
};

fn path(policy: &str) -> String {
    format!("/v1/policies/{}", segment(policy))
}

impl Client {
    /// See [`crate::ApiBackend::policies`].
    pub async fn policies(&self) -> Result<Vec<Policy>, CliError> {
        self.get("/v1/policies").await
    }

    /// See [`crate::ApiBackend::policy`].
    pub async fn policy(&self, policy: &str) -> Result<Policy, CliError> {
        self.get(&path(policy)).await
    }

    /// See [`crate::ApiBackend::policy_create`].
    pub async fn policy_create(
        &self,
        request: &PolicyCreateRequest,
    ) -> Result<PolicyAnswer, CliError> {
        self.post("/v1/policies", request).await
    }

    /// See [`crate::ApiBackend::policy_update`].
    pub async fn policy_update(
        &self,
        policy: &str,
        request: &PolicyUpdateRequest,
    ) -> Result<PolicyAnswer, CliError> {
        self.patch(&path(policy), request).await
    }

    /// See [`crate::ApiBackend::policy_remove`].
    pub async fn policy_remove(
        &self,
        policy: &str,
        dry_run: bool,
    ) -> Result<PolicyAnswer, CliError> {
        self.delete(&format!("{}?dry_run={dry_run}", path(policy)))
            .await
    }

    /// See [`crate::ApiBackend::policy_check`].
    pub async fn policy_check(
        &self,
        request: &PolicyCheckRequest,
    ) -> Result<PolicyCheck, CliError> {
        self.post("/v1/policy-check", request).await
    }
}
