//! Routes of events, traces, flows and captures.

use std::future::ready;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt};
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::answer::{ApiResult, ErrorResponse, JsonBody, QueryString};
use crate::types::{
    ApiError, CaptureItem, CaptureRequest, Event, EventType, EventsQuery, Examination,
    ExaminationQuery, FlowReport, FlowsRequest, HistoryQuery, RequestTests, Trace, TraceRequest,
};

pub(super) fn documented() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(events))
        .routes(routes!(history))
        .routes(routes!(trace))
        .routes(routes!(test_requests))
        .routes(routes!(examine))
        .routes(routes!(flows))
        .routes(routes!(capture))
}

/// Stream changes from now on, one JSON object per line
#[utoipa::path(get, path = "/v1/events", tag = "changes", params(EventsQuery), responses(
    (status = 200, description = "success", body = Event, content_type = "application/x-ndjson")
))]
async fn events(
    State(api): State<Api>,
    QueryString(query): QueryString<EventsQuery>,
) -> Result<Response, ErrorResponse> {
    let is_wanted = move |event: &Event| ready(query.tasks || event.object_type != EventType::Task);
    Ok(lines(
        &api,
        api.reader()?,
        api.backend.events().await?.filter(is_wanted),
    ))
}

/// Stream this node's recorded events, one JSON object per line
#[utoipa::path(get, path = "/v1/history", tag = "changes", params(HistoryQuery), responses(
    (status = 200, description = "success", body = Event, content_type = "application/x-ndjson")
))]
async fn history(
    State(api): State<Api>,
    QueryString(query): QueryString<HistoryQuery>,
) -> Result<Response, ErrorResponse> {
    Ok(lines(
        &api,
        api.reader()?,
        api.backend.history(query).await?,
    ))
}

/// Explain a path, and follow one packet along it
#[utoipa::path(post, path = "/v1/trace", tag = "traffic", request_body = TraceRequest, responses(
    (status = 200, description = "success", body = Trace)
))]
async fn trace(
    State(api): State<Api>,
    JsonBody(request): JsonBody<TraceRequest>,
) -> ApiResult<Trace> {
    let _permit = api.reader()?;
    let trace = api
        .stop
        .run_until_cancelled(api.backend.trace(request))
        .await;
    Ok(Json(
        trace.ok_or_else(|| ApiError::failed("the agent stopped"))??,
    ))
}

/// Test published ports, services, names and egress, and trace the failures
#[utoipa::path(get, path = "/v1/diagnosis/requests", tag = "traffic", responses(
    (status = 200, description = "success", body = RequestTests)
))]
async fn test_requests(State(api): State<Api>) -> ApiResult<RequestTests> {
    let _permit = api.reader()?;
    Ok(Json(api.backend.test_requests().await?))
}

/// Run all tests, and list the problems with their remedies
#[utoipa::path(get, path = "/v1/diagnosis/findings", tag = "cluster", params(ExaminationQuery), responses(
    (status = 200, description = "success", body = Examination)
))]
async fn examine(
    State(api): State<Api>,
    QueryString(query): QueryString<ExaminationQuery>,
) -> ApiResult<Examination> {
    let _permit = api.reader()?;
    Ok(Json(api.backend.examine(query).await?))
}

/// Record flows until the connection ends, and stream their totals every two seconds
#[utoipa::path(post, path = "/v1/flows", tag = "traffic", request_body = FlowsRequest, responses(
    (status = 200, description = "success", body = FlowReport, content_type = "application/x-ndjson")
))]
async fn flows(
    State(api): State<Api>,
    JsonBody(request): JsonBody<FlowsRequest>,
) -> Result<Response, ErrorResponse> {
    Ok(lines(
        &api,
        api.reader()?,
        api.backend.flows(request).await?,
    ))
}

/// Capture packets, one JSON object per line
#[utoipa::path(post, path = "/v1/capture", tag = "traffic", request_body = CaptureRequest, responses(
    (status = 200, description = "success", body = CaptureItem, content_type = "application/x-ndjson")
))]
async fn capture(
    State(api): State<Api>,
    JsonBody(request): JsonBody<CaptureRequest>,
) -> Result<Response, ErrorResponse> {
    Ok(lines(
        &api,
        api.reader()?,
        api.backend.capture(request).await?,
    ))
}

fn lines(
    api: &Api,
    permit: OwnedSemaphorePermit,
    items: impl Stream<Item: Serialize> + Send + 'static,
) -> Response {
    let lines = items.map(move |item| {
        let _held = &permit;
        serde_json::to_string(&item).map(|line| line + "\n")
    });
    let body = Body::from_stream(lines.take_until(api.stop.clone().cancelled_owned()));
    ([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response()
}
