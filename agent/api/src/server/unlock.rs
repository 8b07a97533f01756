//! Endpoints for the key that unlocks managers after a restart.

use axum::Json;
use axum::extract::State;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, JsonBody};
use crate::types::{KeyChange, UnlockKey, UnlockRequest};

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(unlock))
        .routes(routes!(unlock_key, remove_unlock_key))
        .routes(routes!(rotate_unlock_key))
}

/// Unlock this manager after a restart of its agent; returns null
#[utoipa::path(post, path = "/v1/unlock", tag = "cluster", request_body = UnlockRequest, responses(
    (status = 200, description = "null")
))]
async fn unlock(
    State(api): State<Api>,
    JsonBody(request): JsonBody<UnlockRequest>,
) -> ApiResult<()> {
    Ok(Json(api.backend.unlock(request).await?))
}

/// Get the key that unlocks managers; managers only
#[utoipa::path(get, path = "/v1/unlock-key", tag = "cluster", responses(
    (status = 200, description = "success", body = UnlockKey)
))]
async fn unlock_key(State(api): State<Api>) -> ApiResult<UnlockKey> {
    Ok(Json(api.backend.unlock_key(KeyChange::Keep).await?))
}

/// Remove the unlock key: managers start without it
#[utoipa::path(delete, path = "/v1/unlock-key", tag = "cluster", responses(
    (status = 200, description = "success", body = UnlockKey)
))]
async fn remove_unlock_key(State(api): State<Api>) -> ApiResult<UnlockKey> {
    Ok(Json(api.backend.unlock_key(KeyChange::Remove).await?))
}

/// Replace the unlock key, or introduce one
#[utoipa::path(post, path = "/v1/unlock-key/rotate", tag = "cluster", responses(
    (status = 200, description = "success", body = UnlockKey)
))]
async fn rotate_unlock_key(State(api): State<Api>) -> ApiResult<UnlockKey> {
    Ok(Json(api.backend.unlock_key(KeyChange::Replace).await?))
}
