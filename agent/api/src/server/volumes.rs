//! Routes of volumes.

use axum::Json;
use axum::extract::State;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, JsonBody, QueryString};
use crate::types::{Volume, VolumeAbandonRequest, VolumeAcceptRequest, VolumesQuery};

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(volumes))
        .routes(routes!(volume_accept))
        .routes(routes!(volume_abandon))
}

/// List the volumes and directories that services own; a worker lists only its own
#[utoipa::path(get, path = "/v1/volumes", tag = "volumes",
    params(VolumesQuery),
    responses((status = 200, description = "success", body = [Volume]))
)]
async fn volumes(
    State(api): State<Api>,
    QueryString(query): QueryString<VolumesQuery>,
) -> ApiResult<Vec<Volume>> {
    Ok(Json(api.backend.volumes(query).await?))
}

/// Let services start on a restored, copied or empty volume
#[utoipa::path(post, path = "/v1/volumes/accept", tag = "volumes",
    request_body = VolumeAcceptRequest,
    responses((status = 200, description = "success", body = Volume))
)]
async fn volume_accept(
    State(api): State<Api>,
    JsonBody(request): JsonBody<VolumeAcceptRequest>,
) -> ApiResult<Volume> {
    Ok(Json(api.backend.volume_accept(request).await?))
}

/// Give up all data of a removed node, so that its services start elsewhere
#[utoipa::path(post, path = "/v1/volumes/abandon", tag = "volumes",
    request_body = VolumeAbandonRequest,
    responses((status = 200, description = "the names of its volumes and paths", body = Vec<String>))
)]
async fn volume_abandon(
    State(api): State<Api>,
    JsonBody(request): JsonBody<VolumeAbandonRequest>,
) -> ApiResult<Vec<String>> {
    Ok(Json(api.backend.volume_abandon(request).await?))
}
