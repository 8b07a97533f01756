//! Routes of floating IPs.

use std::net::IpAddr;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, ErrorResponse, JsonBody, PathParams};
use crate::types::{FloatingIp, FloatingIpCreateRequest, NodeSelection};

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(floating_ips, floating_ip_create))
        .routes(routes!(floating_ip, floating_ip_update, floating_ip_remove))
}

/// List all floating IPs
#[utoipa::path(get, path = "/v1/floating-ips", tag = "floating-ips",
    responses((status = 200, description = "success", body = [FloatingIp]))
)]
async fn floating_ips(State(api): State<Api>) -> ApiResult<Vec<FloatingIp>> {
    Ok(Json(api.backend.floating_ips().await?))
}

/// Create a floating IP; responds when a node holds it
#[utoipa::path(post, path = "/v1/floating-ips", tag = "floating-ips",
    request_body = FloatingIpCreateRequest,
    responses((status = 201, description = "success", body = FloatingIp))
)]
async fn floating_ip_create(
    State(api): State<Api>,
    JsonBody(request): JsonBody<FloatingIpCreateRequest>,
) -> Result<(StatusCode, Json<FloatingIp>), ErrorResponse> {
    Ok((
        StatusCode::CREATED,
        Json(api.backend.floating_ip_create(request).await?),
    ))
}

/// Get a floating IP
#[utoipa::path(get, path = "/v1/floating-ips/{address}", tag = "floating-ips",
    params(("address" = String, Path, description = "The address")),
    responses((status = 200, description = "success", body = FloatingIp))
)]
async fn floating_ip(
    State(api): State<Api>,
    PathParams(address): PathParams<IpAddr>,
) -> ApiResult<FloatingIp> {
    Ok(Json(api.backend.floating_ip(address).await?))
}

/// Replace the selection of nodes that may hold a floating IP
#[utoipa::path(patch, path = "/v1/floating-ips/{address}", tag = "floating-ips",
    params(("address" = String, Path, description = "The address")),
    request_body = NodeSelection,
    responses((status = 200, description = "success", body = FloatingIp))
)]
async fn floating_ip_update(
    State(api): State<Api>,
    PathParams(address): PathParams<IpAddr>,
    JsonBody(request): JsonBody<NodeSelection>,
) -> ApiResult<FloatingIp> {
    Ok(Json(
        api.backend.floating_ip_update(address, request).await?,
    ))
}

/// Remove a floating IP
#[utoipa::path(delete, path = "/v1/floating-ips/{address}", tag = "floating-ips",
    params(("address" = String, Path, description = "The address")),
    responses((status = 200, description = "success", body = FloatingIp))
)]
async fn floating_ip_remove(
    State(api): State<Api>,
    PathParams(address): PathParams<IpAddr>,
) -> ApiResult<FloatingIp> {
    Ok(Json(api.backend.floating_ip_remove(address).await?))
}
