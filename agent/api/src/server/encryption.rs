//! Endpoints for clusters at several sites: their encryption, and invitations through NAT.

use axum::Json;
use axum::extract::State;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, JsonBody};
use crate::types::{ClusterEncryption, EncryptionRequest, Invitation, InvitationRequest};

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(set_encryption))
        .routes(routes!(invite))
}

/// Set when all overlay networks are encrypted or the port of ESP, and wait for the change; managers only
#[utoipa::path(post, path = "/v1/encryption", tag = "cluster", request_body = EncryptionRequest, responses(
    (status = 200, description = "success", body = ClusterEncryption)
))]
async fn set_encryption(
    State(api): State<Api>,
    JsonBody(request): JsonBody<EncryptionRequest>,
) -> ApiResult<ClusterEncryption> {
    Ok(Json(api.backend.set_encryption(request).await?))
}

/// Let a host join through this manager's NAT; managers only
#[utoipa::path(post, path = "/v1/invitations", tag = "cluster", request_body = InvitationRequest, responses(
    (status = 200, description = "success", body = Invitation)
))]
async fn invite(
    State(api): State<Api>,
    JsonBody(request): JsonBody<InvitationRequest>,
) -> ApiResult<Invitation> {
    Ok(Json(api.backend.invite(request).await?))
}
