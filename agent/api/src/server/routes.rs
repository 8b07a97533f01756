use std::time::Duration;

use axum::extract::State;
use axum::http::{Method, StatusCode, header};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use tokio::time::timeout;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::answer::{ApiResult, ErrorResponse, JsonBody, PathParams, QueryString};
use super::{
    Api, encryption, errors, floating_ips, limits, nodes, observe, policies, recovery, services,
    timeout_error, too_many_requests, unlock, upkeep, volumes,
};
use crate::types::{
    ApiError, Applied, AttachRequest, Ca, DetachQuery, Diagnosis, Endpoint, EndpointUpdateRequest,
    EndpointsQuery, ErrorCode, InitRequest, JoinRequest, Joined, LeaveRequest, Network,
    NetworkCreateRequest, NetworkUpdateRequest, Role, SavedState, Status, Token, WaitRequest,
    flattened,
};
use crate::{ApiFuture, DEFAULT_WAIT, DRAIN_TIMEOUT, MAX_WAIT, WaitFor};

/// Whether a request may wait for an event, and therefore has separate limits.
pub(super) fn is_long(method: &Method, path: &str) -> bool {
    let drains =
        [Method::DELETE, Method::PATCH].contains(method) && path.starts_with("/v1/endpoints/");
    drains
        || [
            "/v1/wait",
            "/v1/events",
            "/v1/trace",
            "/v1/leave",
            "/v1/shutdown",
        ]
        .contains(&path)
}

/// Time by which the backend may exceed the requested timeout before it counts as stuck.
const WAIT_MARGIN: Duration = Duration::from_secs(5);

#[derive(OpenApi)]
#[openapi(
    components(schemas(ApiError)),
    info(
        title = "weft local API",
        description = "Every agent serves this API on a Unix socket. Errors return an ApiError.",
        license(name = "MIT OR Apache-2.0", identifier = "MIT OR Apache-2.0")
    ),
    tags(
        (name = "cluster", description = "Cluster membership and administration"),
        (name = "nodes", description = "Hosts of the cluster"),
        (name = "networks", description = "Isolated layer-2 segments"),
        (name = "endpoints", description = "Attachments of containers"),
        (name = "services", description = "Groups of endpoints with a common name, virtual IPs and published ports"),
        (name = "policies", description = "Restrictions on the connections of containers"),
        (name = "floating-ips", description = "Addresses that move to another node when their holder fails"),
        (name = "volumes", description = "The data of services"),
        (name = "traffic", description = "Traces, flows and captures"),
        (name = "changes", description = "Events, and the progress of changes"),
    )
)]
struct Document;

/// Returns all routes, without limits.
pub fn router(api: Api) -> Router {
    let (router, document) = documented().split_for_parts();
    let document = Bytes::from(serde_json::to_vec(&document).unwrap_or_default());
    let json = [(header::CONTENT_TYPE, "application/json")];
    router
        .route(
            "/openapi.json",
            get(move || async move { (json, document) }),
        )
        .fallback(|| async { ErrorResponse(ApiError::not_found(NO_SUCH_ROUTE)) })
        .method_not_allowed_fallback(|| async {
            let error = Json(ApiError::invalid(NO_SUCH_ROUTE));
            (StatusCode::METHOD_NOT_ALLOWED, error)
        })
        .with_state(api)
}

/// Returns the OpenAPI document.
pub fn document() -> utoipa::openapi::OpenApi {
    documented().into_openapi()
}

const NO_SUCH_ROUTE: &str = "unknown operation; /openapi.json lists all";

fn documented() -> OpenApiRouter<Api> {
    let mut router = OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(status))
        .routes(routes!(diagnosis))
        .routes(routes!(init))
        .routes(routes!(join))
        .routes(routes!(leave))
        .routes(routes!(token))
        .routes(routes!(rotate_token))
        .merge(nodes::documented())
        .routes(routes!(ca))
        .routes(routes!(rotate_ca))
        .routes(routes!(networks, network_create))
        .routes(routes!(network, network_update, network_remove))
        .routes(routes!(endpoints, attach))
        .routes(routes!(endpoint, endpoint_update, detach))
        .merge(services::documented())
        .merge(policies::documented())
        .merge(upkeep::documented())
        .merge(floating_ips::documented())
        .merge(volumes::documented())
        .merge(recovery::documented())
        .merge(unlock::documented())
        .merge(encryption::documented())
        .routes(routes!(wait))
        .merge(observe::documented())
        .routes(routes!(applied));
    errors::add(router.get_openapi_mut());
    flattened::merge(router.get_openapi_mut());
    limits::add(router.get_openapi_mut());
    router
}

/// Get the status of this agent and its cluster
#[utoipa::path(get, path = "/v1/status", tag = "cluster", responses(
    (status = 200, description = "success", body = Status)
))]
async fn status(State(api): State<Api>) -> ApiResult<Status> {
    Ok(Json(api.backend.status().await?))
}

/// Test the paths to the other nodes, which takes up to two seconds
#[utoipa::path(get, path = "/v1/diagnosis", tag = "cluster", responses(
    (status = 200, description = "success", body = Diagnosis)
))]
async fn diagnosis(State(api): State<Api>) -> ApiResult<Diagnosis> {
    Ok(Json(api.backend.diagnosis().await?))
}

/// Start a cluster with this node as its first manager
#[utoipa::path(post, path = "/v1/init", tag = "cluster", request_body = InitRequest, responses(
    (status = 200, description = "success", body = Joined)
))]
async fn init(
    State(api): State<Api>,
    JsonBody(request): JsonBody<InitRequest>,
) -> ApiResult<Joined> {
    Ok(Json(api.backend.init(request).await?))
}

/// Join a cluster
#[utoipa::path(post, path = "/v1/join", tag = "cluster", request_body = JoinRequest, responses(
    (status = 200, description = "success", body = Joined)
))]
async fn join(
    State(api): State<Api>,
    JsonBody(request): JsonBody<JoinRequest>,
) -> ApiResult<Joined> {
    Ok(Json(api.backend.join(request).await?))
}

/// Leave the cluster; returns null, unless this manager has saved the cluster's state
#[utoipa::path(post, path = "/v1/leave", tag = "cluster", request_body = LeaveRequest, responses(
    (status = 200, description = "success", body = Option<SavedState>)
))]
async fn leave(
    State(api): State<Api>,
    JsonBody(request): JsonBody<LeaveRequest>,
) -> ApiResult<Option<SavedState>> {
    draining(&api, api.backend.leave(request)).await
}

/// Get the join token for a role
#[utoipa::path(get, path = "/v1/tokens/{role}", tag = "cluster",
    params(("role" = Role, Path)),
    responses((status = 200, description = "success", body = Token))
)]
async fn token(State(api): State<Api>, PathParams(role): PathParams<String>) -> ApiResult<Token> {
    Ok(Json(api.backend.token(role_of(&role)?, false).await?))
}

/// Replace the join token for a role
#[utoipa::path(post, path = "/v1/tokens/{role}/rotate", tag = "cluster",
    params(("role" = Role, Path)),
    responses((status = 200, description = "success", body = Token))
)]
async fn rotate_token(
    State(api): State<Api>,
    PathParams(role): PathParams<String>,
) -> ApiResult<Token> {
    Ok(Json(api.backend.token(role_of(&role)?, true).await?))
}

/// Get the cluster's certificate authority
#[utoipa::path(get, path = "/v1/ca", tag = "cluster", responses(
    (status = 200, description = "success", body = Ca)
))]
async fn ca(State(api): State<Api>) -> ApiResult<Ca> {
    Ok(Json(api.backend.ca(false).await?))
}

/// Replace the certificate authority and both join tokens; the nodes then migrate to the new one
#[utoipa::path(post, path = "/v1/ca/rotate", tag = "cluster", responses(
    (status = 200, description = "success", body = Ca)
))]
async fn rotate_ca(State(api): State<Api>) -> ApiResult<Ca> {
    Ok(Json(api.backend.ca(true).await?))
}

fn role_of(text: &str) -> Result<Role, ApiError> {
    match text {
        "manager" => Ok(Role::Manager),
        "worker" => Ok(Role::Worker),
        _ => Err(ApiError::not_found("unknown role; use manager or worker")),
    }
}

/// List all networks
#[utoipa::path(get, path = "/v1/networks", tag = "networks", responses(
    (status = 200, description = "success", body = [Network])
))]
async fn networks(State(api): State<Api>) -> ApiResult<Vec<Network>> {
    Ok(Json(api.backend.networks().await?))
}

/// Get a network
#[utoipa::path(get, path = "/v1/networks/{network}", tag = "networks",
    params(("network" = String, Path, description = "Name, id or unique id prefix")),
    responses((status = 200, description = "success", body = Network))
)]
async fn network(
    State(api): State<Api>,
    PathParams(network): PathParams<String>,
) -> ApiResult<Network> {
    Ok(Json(api.backend.network(network).await?))
}

/// Create a network
#[utoipa::path(post, path = "/v1/networks", tag = "networks",
    request_body = NetworkCreateRequest,
    responses((status = 201, description = "success", body = Network))
)]
async fn network_create(
    State(api): State<Api>,
    JsonBody(request): JsonBody<NetworkCreateRequest>,
) -> Result<(StatusCode, Json<Network>), ErrorResponse> {
    let network = api.backend.network_create(request).await?;
    Ok((StatusCode::CREATED, Json(network)))
}

/// Change a network
#[utoipa::path(patch, path = "/v1/networks/{network}", tag = "networks",
    params(("network" = String, Path, description = "Name, id or unique id prefix")),
    request_body = NetworkUpdateRequest,
    responses((status = 200, description = "success", body = Network))
)]
async fn network_update(
    State(api): State<Api>,
    PathParams(network): PathParams<String>,
    JsonBody(request): JsonBody<NetworkUpdateRequest>,
) -> ApiResult<Network> {
    Ok(Json(api.backend.network_update(network, request).await?))
}

/// Remove a network without endpoints
#[utoipa::path(delete, path = "/v1/networks/{network}", tag = "networks",
    params(("network" = String, Path, description = "Name, id or unique id prefix")),
    responses((status = 200, description = "success", body = Network))
)]
async fn network_remove(
    State(api): State<Api>,
    PathParams(network): PathParams<String>,
) -> ApiResult<Network> {
    Ok(Json(api.backend.network_remove(network).await?))
}

/// List all endpoints, or those that match the query
#[utoipa::path(get, path = "/v1/endpoints", tag = "endpoints",
    params(EndpointsQuery),
    responses((status = 200, description = "success", body = [Endpoint]))
)]
async fn endpoints(
    State(api): State<Api>,
    QueryString(query): QueryString<EndpointsQuery>,
) -> ApiResult<Vec<Endpoint>> {
    let node = match &query.node {
        Some(node) => Some(api.backend.node(node.clone()).await?.id),
        None => None,
    };
    let mut endpoints = api.backend.endpoints().await?;
    endpoints.retain(|endpoint| {
        node.as_ref().is_none_or(|node| endpoint.node_id == *node)
            && query.accepts_labels(&endpoint.labels)
    });
    Ok(Json(endpoints))
}

/// Get an endpoint
#[utoipa::path(get, path = "/v1/endpoints/{endpoint}", tag = "endpoints",
    params(("endpoint" = String, Path,
            description = "`NAME.NETWORK`, a unique name, `SERVICE.SLOT`, id or unique id prefix")),
    responses((status = 200, description = "success", body = Endpoint))
)]
async fn endpoint(
    State(api): State<Api>,
    PathParams(endpoint): PathParams<String>,
) -> ApiResult<Endpoint> {
    Ok(Json(api.backend.endpoint(endpoint).await?))
}

/// Attach a network namespace of this node
#[utoipa::path(post, path = "/v1/endpoints", tag = "endpoints",
    request_body = AttachRequest,
    responses((status = 201, description = "success", body = Endpoint))
)]
async fn attach(
    State(api): State<Api>,
    JsonBody(request): JsonBody<AttachRequest>,
) -> Result<(StatusCode, Json<Endpoint>), ErrorResponse> {
    let endpoint = api.backend.attach(request).await?;
    Ok((StatusCode::CREATED, Json(endpoint)))
}

/// Change an endpoint
#[utoipa::path(patch, path = "/v1/endpoints/{endpoint}", tag = "endpoints",
    params(("endpoint" = String, Path,
            description = "`NAME.NETWORK`, a unique name, `SERVICE.SLOT`, id or unique id prefix")),
    request_body = EndpointUpdateRequest,
    responses((status = 200, description = "success", body = Endpoint))
)]
async fn endpoint_update(
    State(api): State<Api>,
    PathParams(endpoint): PathParams<String>,
    JsonBody(request): JsonBody<EndpointUpdateRequest>,
) -> ApiResult<Endpoint> {
    draining(&api, api.backend.endpoint_update(endpoint, request)).await
}

/// Remove an endpoint; without `force`, drains a member of a service first
#[utoipa::path(delete, path = "/v1/endpoints/{endpoint}", tag = "endpoints",
    params(
        ("endpoint" = String, Path,
         description = "`NAME.NETWORK`, a unique name, `SERVICE.SLOT`, id or unique id prefix"),
        DetachQuery
    ),
    responses((status = 200, description = "success", body = Endpoint))
)]
async fn detach(
    State(api): State<Api>,
    PathParams(endpoint): PathParams<String>,
    QueryString(query): QueryString<DetachQuery>,
) -> ApiResult<Endpoint> {
    draining(&api, api.backend.detach(endpoint, query.force)).await
}

/// Runs a request that may drain endpoints.
async fn draining<T>(api: &Api, work: ApiFuture<'_, T>) -> ApiResult<T> {
    let _permit = api.waiters.try_acquire().map_err(|_| too_many_requests())?;
    match timeout(DRAIN_TIMEOUT, work).await {
        Ok(result) => Ok(Json(result?)),
        Err(_) => Err(timeout_error(DRAIN_TIMEOUT).into()),
    }
}

/// Wait until every ready node's kernel reflects a change; returns the log index
#[utoipa::path(post, path = "/v1/wait", tag = "changes", request_body = WaitRequest, responses(
    (status = 200, description = "success", body = u64, content_type = "application/json")
))]
async fn wait(State(api): State<Api>, JsonBody(request): JsonBody<WaitRequest>) -> ApiResult<u64> {
    let _permit = api.waiters.try_acquire().map_err(|_| too_many_requests())?;
    let limit = request
        .timeout_ms
        .map_or(DEFAULT_WAIT, Duration::from_millis);
    if limit > MAX_WAIT {
        return Err(
            ApiError::invalid("timeout_ms is above the maximum of 3600000 (1 hour)").into(),
        );
    }
    let what = match (request.revision, request.endpoint, request.service) {
        (Some(revision), None, None) => WaitFor::Revision(revision),
        (None, Some(endpoint), None) => WaitFor::Endpoint(endpoint),
        (None, None, Some(service)) => WaitFor::Service(service),
        _ => {
            let message = "give exactly one of revision, endpoint and service";
            return Err(ApiError::invalid(message).into());
        }
    };
    match timeout(limit + WAIT_MARGIN, api.backend.wait(what, limit)).await {
        Ok(revision) => Ok(Json(revision?)),
        Err(_) => Err(ApiError::new(
            ErrorCode::TimedOut,
            format!(
                "some nodes have not applied the change after {} ms",
                limit.as_millis()
            ),
        )
        .into()),
    }
}

/// Get the revision that each ready node's kernel reflects
#[utoipa::path(get, path = "/v1/applied", tag = "changes", responses(
    (status = 200, description = "success", body = [Applied])
))]
async fn applied(State(api): State<Api>) -> ApiResult<Vec<Applied>> {
    Ok(Json(api.backend.applied().await?))
}
