use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, ErrorResponse, JsonBody, PathParams, QueryString};
use crate::types::{
    Service, ServiceAnswer, ServiceCreateRequest, ServiceUpdateRequest, ServicesQuery,
};

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(services, service_create))
        .routes(routes!(service, service_update, service_remove))
}

/// List all services
#[utoipa::path(get, path = "/v1/services", tag = "services",
    params(ServicesQuery),
    responses((status = 200, description = "success", body = [Service]))
)]
async fn services(
    State(api): State<Api>,
    QueryString(query): QueryString<ServicesQuery>,
) -> ApiResult<Vec<Service>> {
    Ok(Json(api.backend.services(query).await?))
}

/// Create a service
#[utoipa::path(post, path = "/v1/services", tag = "services",
    request_body = ServiceCreateRequest,
    responses((status = 201, description = "success", body = ServiceAnswer))
)]
async fn service_create(
    State(api): State<Api>,
    JsonBody(request): JsonBody<ServiceCreateRequest>,
) -> Result<(StatusCode, Json<ServiceAnswer>), ErrorResponse> {
    let answer = api.backend.service_create(request).await?;
    Ok((StatusCode::CREATED, Json(answer)))
}

/// Get a service
#[utoipa::path(get, path = "/v1/services/{service}", tag = "services",
    params(("service" = String, Path, description = "Name, id or unique id prefix")),
    responses((status = 200, description = "success", body = Service))
)]
async fn service(
    State(api): State<Api>,
    PathParams(service): PathParams<String>,
) -> ApiResult<Service> {
    Ok(Json(api.backend.service(service).await?))
}

/// Change a service
#[utoipa::path(patch, path = "/v1/services/{service}", tag = "services",
    params(("service" = String, Path, description = "Name, id or unique id prefix")),
    request_body = ServiceUpdateRequest,
    responses((status = 200, description = "success", body = ServiceAnswer))
)]
async fn service_update(
    State(api): State<Api>,
    PathParams(service): PathParams<String>,
    JsonBody(request): JsonBody<ServiceUpdateRequest>,
) -> ApiResult<ServiceAnswer> {
    Ok(Json(api.backend.service_update(service, request).await?))
}

/// Remove a service; its endpoints remain, without a service
#[utoipa::path(delete, path = "/v1/services/{service}", tag = "services",
    params(("service" = String, Path, description = "Name, id or unique id prefix")),
    responses((status = 200, description = "success", body = Service))
)]
async fn service_remove(
    State(api): State<Api>,
    PathParams(service): PathParams<String>,
) -> ApiResult<Service> {
    Ok(Json(api.backend.service_remove(service).await?))
}
