//! Routes of transfers, drains and rebalancing.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, TryStreamExt};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, ErrorResponse, JsonBody, PathParams};
use crate::types::{
    ApiError, DrainReport, RebalanceRequest, Rebalanced, Transfer, TransferId, TransferRequest,
};

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(transfers, transfer_begin))
        .routes(routes!(transfer_cancel))
        .routes(routes!(export, import))
        .routes(routes!(drain_report))
        .routes(routes!(rebalance))
        .routes(routes!(prepare_shutdown))
}

/// Whether a request's body has no limit of size or time. The cluster limits the number of imports.
pub(super) fn is_upload(method: &Method, path: &str) -> bool {
    method == Method::PUT && path.starts_with("/v1/transfers/")
}

/// List the open and recent moves, exports and imports
#[utoipa::path(get, path = "/v1/transfers", tag = "volumes",
    responses((status = 200, description = "success", body = [Transfer]))
)]
async fn transfers(State(api): State<Api>) -> ApiResult<Vec<Transfer>> {
    Ok(Json(api.backend.upkeep()?.transfers().await?))
}

/// Begin a move, an export or an import
#[utoipa::path(post, path = "/v1/transfers", tag = "volumes",
    request_body = TransferRequest,
    responses((status = 200, description = "success", body = Transfer))
)]
async fn transfer_begin(
    State(api): State<Api>,
    JsonBody(request): JsonBody<TransferRequest>,
) -> ApiResult<Transfer> {
    Ok(Json(api.backend.upkeep()?.transfer_begin(request).await?))
}

/// Cancel a transfer, unless its new copy counts already
#[utoipa::path(delete, path = "/v1/transfers/{transfer}", tag = "volumes",
    params(("transfer" = String, Path, description = "its id")),
    responses((status = 200, description = "success", body = Transfer))
)]
async fn transfer_cancel(
    State(api): State<Api>,
    PathParams(id): PathParams<TransferId>,
) -> ApiResult<Transfer> {
    Ok(Json(api.backend.upkeep()?.transfer_cancel(id).await?))
}

/// Read the archive of an export; after a failure, the response lacks its last chunk
#[utoipa::path(get, path = "/v1/transfers/{transfer}/archive", tag = "volumes",
    params(("transfer" = String, Path, description = "its id")),
    responses((status = 200, description = "success", content_type = "application/x-tar"))
)]
async fn export(
    State(api): State<Api>,
    PathParams(id): PathParams<TransferId>,
) -> Result<Response, ErrorResponse> {
    let body = Body::from_stream(api.backend.upkeep()?.export(id).await?);
    Ok(([(header::CONTENT_TYPE, "application/x-tar")], body).into_response())
}

/// Send the archive of an import; closing the connection before the response cancels it
#[utoipa::path(put, path = "/v1/transfers/{transfer}/archive", tag = "volumes",
    params(("transfer" = String, Path, description = "its id")),
    request_body(content_type = "application/x-tar"),
    responses((status = 200, description = "success", body = Transfer))
)]
async fn import(
    State(api): State<Api>,
    PathParams(id): PathParams<TransferId>,
    body: Body,
) -> ApiResult<Transfer> {
    let archive = body
        .into_data_stream()
        .map_err(|error| ApiError::invalid(format!("the archive is cut: {error}")));
    Ok(Json(
        api.backend.upkeep()?.import(id, archive.boxed()).await?,
    ))
}

/// List the remaining tasks and data of a node's drain
#[utoipa::path(get, path = "/v1/nodes/{node}/drain", tag = "nodes",
    params(("node" = String, Path, description = "id, id prefix, name or `self`")),
    responses((status = 200, description = "success", body = DrainReport))
)]
async fn drain_report(
    State(api): State<Api>,
    PathParams(node): PathParams<String>,
) -> ApiResult<DrainReport> {
    Ok(Json(api.backend.upkeep()?.drain_report(node).await?))
}

/// Spread the replicas of services with the fewest replacements
#[utoipa::path(post, path = "/v1/rebalance", tag = "services",
    request_body = RebalanceRequest,
    responses((status = 200, description = "success", body = Rebalanced))
)]
async fn rebalance(
    State(api): State<Api>,
    JsonBody(request): JsonBody<RebalanceRequest>,
) -> ApiResult<Rebalanced> {
    Ok(Json(api.backend.upkeep()?.rebalance(request).await?))
}

/// Announce this host's shutdown, and wait until its tasks have moved or stopped
#[utoipa::path(post, path = "/v1/shutdown", tag = "nodes",
    responses((status = 204, description = "success"))
)]
async fn prepare_shutdown(State(api): State<Api>) -> Result<StatusCode, ErrorResponse> {
    let _permit = api.reader()?;
    api.backend.prepare_shutdown().await?;
    Ok(StatusCode::NO_CONTENT)
}
