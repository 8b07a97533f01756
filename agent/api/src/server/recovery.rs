//! Endpoints for backup and recovery of a cluster.

use axum::Json;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, ErrorResponse, JsonBody, QueryString};
use crate::types::{Joined, LostChange, RestoreQuery, SettleRequest};
use crate::{BACKUP_COMPLETE, BACKUP_REVISION};

/// The only operation with a file as its request body.
pub(super) const RESTORE: &str = "/v1/restore";

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(rejoin))
        .routes(routes!(backup))
        .routes(routes!(restore))
        .routes(routes!(lost_changes))
        .routes(routes!(settle))
}

/// Rebuild this manager's damaged copy of the cluster state from the other managers; returns null
#[utoipa::path(post, path = "/v1/rejoin", tag = "cluster", responses(
    (status = 200, description = "null")
))]
async fn rejoin(State(api): State<Api>) -> ApiResult<()> {
    Ok(Json(api.backend.rejoin().await?))
}

/// Back up the complete cluster state, including keys; managers only
#[utoipa::path(get, path = "/v1/backup", tag = "cluster", responses(
    (status = 200, description = "success", body = Vec<u8>, content_type = "application/octet-stream", headers(
        ("weft-revision" = u64, description = "Revision of the backup"),
        ("weft-complete" = bool, description = "Whether the leader confirmed that this revision is the latest")
    ))
))]
async fn backup(State(api): State<Api>) -> Result<Response, ErrorResponse> {
    let backup = api.backend.backup().await?;
    let headers = [
        (header::CONTENT_TYPE.as_str(), "application/octet-stream"),
        (BACKUP_REVISION, &backup.revision.to_string()),
        (BACKUP_COMPLETE, &backup.complete.to_string()),
    ];
    Ok((headers, backup.bytes).into_response())
}

/// Restore a cluster from a backup, with this node as its only manager
#[utoipa::path(post, path = "/v1/restore", tag = "cluster", params(RestoreQuery),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses((status = 200, description = "success", body = Joined))
)]
async fn restore(
    State(api): State<Api>,
    QueryString(query): QueryString<RestoreQuery>,
    file: Bytes,
) -> ApiResult<Joined> {
    Ok(Json(api.backend.restore(file, query).await?))
}

/// List the changes that the cluster has lost in a restore, and that are not settled
#[utoipa::path(get, path = "/v1/lost-changes", tag = "cluster", responses(
    (status = 200, description = "success", body = Vec<LostChange>)
))]
async fn lost_changes(State(api): State<Api>) -> ApiResult<Vec<LostChange>> {
    Ok(Json(api.backend.lost_changes().await?))
}

/// Adopt or discard all lost changes; managers only
#[utoipa::path(post, path = "/v1/settle", tag = "cluster", request_body = SettleRequest, responses(
    (status = 200, description = "the changes; one with an error stays in force", body = Vec<LostChange>)
))]
async fn settle(
    State(api): State<Api>,
    JsonBody(request): JsonBody<SettleRequest>,
) -> ApiResult<Vec<LostChange>> {
    Ok(Json(api.backend.settle(request).await?))
}
