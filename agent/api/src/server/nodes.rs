use axum::Json;
use axum::extract::State;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, JsonBody, PathParams, QueryString};
use crate::types::{Node, NodeRemoveQuery, NodeUpdateRequest, TestedPath};

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(nodes))
        .routes(routes!(node, node_update, node_remove))
        .routes(routes!(node_paths))
}

/// List all nodes
#[utoipa::path(get, path = "/v1/nodes", tag = "nodes", responses(
    (status = 200, description = "success", body = [Node])
))]
async fn nodes(State(api): State<Api>) -> ApiResult<Vec<Node>> {
    Ok(Json(api.backend.nodes().await?))
}

/// Get a node
#[utoipa::path(get, path = "/v1/nodes/{node}", tag = "nodes",
    params(("node" = String, Path, description = "Name, id, unique id prefix, or `self`")),
    responses((status = 200, description = "success", body = Node))
)]
async fn node(State(api): State<Api>, PathParams(node): PathParams<String>) -> ApiResult<Node> {
    Ok(Json(api.backend.node(node).await?))
}

/// List the paths from a node and the state of their tunnels; only managers know those of other nodes
#[utoipa::path(get, path = "/v1/nodes/{node}/paths", tag = "nodes",
    params(("node" = String, Path, description = "Name, id, unique id prefix, or `self`")),
    responses((status = 200, description = "success", body = [TestedPath]))
)]
async fn node_paths(
    State(api): State<Api>,
    PathParams(node): PathParams<String>,
) -> ApiResult<Vec<TestedPath>> {
    Ok(Json(api.backend.node_paths(node).await?))
}

/// Change a node
#[utoipa::path(patch, path = "/v1/nodes/{node}", tag = "nodes",
    params(("node" = String, Path, description = "Name, id, unique id prefix, or `self`")),
    request_body = NodeUpdateRequest,
    responses((status = 200, description = "success", body = Node))
)]
async fn node_update(
    State(api): State<Api>,
    PathParams(node): PathParams<String>,
    JsonBody(request): JsonBody<NodeUpdateRequest>,
) -> ApiResult<Node> {
    Ok(Json(api.backend.node_update(node, request).await?))
}

/// Remove a node and its endpoints; a node that is up requires `force`
#[utoipa::path(delete, path = "/v1/nodes/{node}", tag = "nodes",
    params(
        ("node" = String, Path, description = "Name, id, unique id prefix, or `self`"),
        NodeRemoveQuery
    ),
    responses((status = 200, description = "success", body = Node))
)]
async fn node_remove(
    State(api): State<Api>,
    PathParams(node): PathParams<String>,
    QueryString(query): QueryString<NodeRemoveQuery>,
) -> ApiResult<Node> {
    Ok(Json(api.backend.node_remove(node, query.force).await?))
}
