//! Routes of network policies.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, ErrorResponse, JsonBody, PathParams, QueryString};
use crate::types::{
    Policy, PolicyAnswer, PolicyCheck, PolicyCheckRequest, PolicyCreateRequest, PolicyRemoveQuery,
    PolicyUpdateRequest,
};

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(policies, policy_create))
        .routes(routes!(policy, policy_update, policy_remove))
        .routes(routes!(policy_check))
}

/// List all policies, including those of service labels
#[utoipa::path(get, path = "/v1/policies", tag = "policies", responses(
    (status = 200, description = "success", body = [Policy])
))]
async fn policies(State(api): State<Api>) -> ApiResult<Vec<Policy>> {
    Ok(Json(api.backend.policies().await?))
}

/// Create a policy; responds when the nodes enforce it
#[utoipa::path(post, path = "/v1/policies", tag = "policies", request_body = PolicyCreateRequest, responses(
    (status = 201, description = "success", body = PolicyAnswer)
))]
async fn policy_create(
    State(api): State<Api>,
    JsonBody(request): JsonBody<PolicyCreateRequest>,
) -> Result<(StatusCode, Json<PolicyAnswer>), ErrorResponse> {
    let answer = api.backend.policy_create(request).await?;
    Ok((StatusCode::CREATED, Json(answer)))
}

/// Get a policy
#[utoipa::path(get, path = "/v1/policies/{policy}", tag = "policies",
    params(("policy" = String, Path, description = "Name, id or unique id prefix")),
    responses((status = 200, description = "success", body = Policy))
)]
async fn policy(
    State(api): State<Api>,
    PathParams(policy): PathParams<String>,
) -> ApiResult<Policy> {
    Ok(Json(api.backend.policy(policy).await?))
}

/// Change a policy
#[utoipa::path(patch, path = "/v1/policies/{policy}", tag = "policies",
    params(("policy" = String, Path, description = "Name, id or unique id prefix")),
    request_body = PolicyUpdateRequest,
    responses((status = 200, description = "success", body = PolicyAnswer))
)]
async fn policy_update(
    State(api): State<Api>,
    PathParams(policy): PathParams<String>,
    JsonBody(request): JsonBody<PolicyUpdateRequest>,
) -> ApiResult<PolicyAnswer> {
    Ok(Json(api.backend.policy_update(policy, request).await?))
}

/// Remove a policy
#[utoipa::path(delete, path = "/v1/policies/{policy}", tag = "policies",
    params(("policy" = String, Path, description = "Name, id or unique id prefix"), PolicyRemoveQuery),
    responses((status = 200, description = "success", body = PolicyAnswer))
)]
async fn policy_remove(
    State(api): State<Api>,
    PathParams(policy): PathParams<String>,
    QueryString(query): QueryString<PolicyRemoveQuery>,
) -> ApiResult<PolicyAnswer> {
    Ok(Json(
        api.backend.policy_remove(policy, query.dry_run).await?,
    ))
}

/// Compare a connection with the policies, without sending a packet
#[utoipa::path(post, path = "/v1/policy-check", tag = "policies", request_body = PolicyCheckRequest, responses(
    (status = 200, description = "success", body = PolicyCheck)
))]
async fn policy_check(
    State(api): State<Api>,
    JsonBody(request): JsonBody<PolicyCheckRequest>,
) -> ApiResult<PolicyCheck> {
    Ok(Json(api.backend.policy_check(request).await?))
}
