//! Requests, answers and errors in Docker's conventions.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::StatusCode;
use hyper::http::request::Parts;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use weft_api::types::{ApiError, ErrorCode};
use weft_model::Revision;
use weft_model::workload::Stamp;
use weft_tasks::filter::Filters;
use weft_tasks::short_line;

use crate::shared::{READERS, Shared};

/// Largest body that weft reads: the largest config in base64, with room for labels.
const BODY_BYTES: usize = 2 << 20;

pub(super) type Answer<T = Response> = Result<T, Failure>;

/// A request without its body.
pub(super) struct Call {
    pub(super) shared: Arc<Shared>,
    pub(super) head: Parts,
    query: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl Call {
    pub(super) fn new(shared: Arc<Shared>, head: Parts) -> Self {
        let Query(query) = Query::try_from_uri(&head.uri).unwrap_or_default();
        Self {
            shared,
            head,
            query,
        }
    }

    /// Returns the method, and the segments of the path after its version.
    pub(super) fn route(&self) -> (&str, Vec<&str>) {
        let is_version = |part: &&str| {
            part.strip_prefix('v')
                .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        };
        let parts = self
            .head
            .uri
            .path()
            .split('/')
            .filter(|part| !part.is_empty());
        (
            self.head.method.as_str(),
            parts.skip_while(is_version).collect(),
        )
    }

    /// Returns a parameter; empty if it is absent.
    pub(super) fn parameter(&self, key: &str) -> &str {
        self.query.get(key).map_or("", String::as_str)
    }

    pub(super) fn flag(&self, key: &str) -> bool {
        !["", "0", "no", "false", "none"]
            .contains(&self.parameter(key).to_ascii_lowercase().as_str())
    }

    pub(super) fn filters(&self, known: &[&str]) -> Answer<Filters> {
        Ok(Filters::parse(self.parameter("filters"))?.only(known)?)
    }

    /// Returns the version that an update is based on.
    pub(super) fn version(&self) -> Answer<Revision> {
        let text = self.parameter("version");
        text.parse().map_err(|_| {
            format!("invalid version `{text}`; pass the object's Version.Index").into()
        })
    }
}

impl Failure {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
        }
    }

    pub(super) fn not_found(kind: impl std::fmt::Display, wanted: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{kind} {wanted} not found"))
    }
}

/// A plain message means an invalid request.
impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }
}

impl From<ApiError> for Failure {
    fn from(ApiError { code, message }: ApiError) -> Self {
        // Swarm has three statuses for what weft calls a conflict.
        let is_name_taken =
            message.contains("already exists") || message.contains("` is already taken");
        let status = match code {
            ErrorCode::Conflict if message.starts_with("update out of sequence") => 500,
            ErrorCode::Conflict if is_name_taken => 409,
            ErrorCode::Conflict | ErrorCode::InUse | ErrorCode::Exhausted => 400,
            ErrorCode::NotMember | ErrorCode::Locked => 503,
            code => code.http_status(),
        };
        Self::new(StatusCode::from_u16(status).unwrap_or_default(), message)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (
            self.status,
            Json(json!({"message": short_line(&self.message)})),
        )
            .into_response()
    }
}

pub(super) async fn read(body: Body) -> Answer<Bytes> {
    let bytes = axum::body::to_bytes(body, BODY_BYTES).await;
    bytes.map_err(|error| {
        format!("cannot read the request: {error}; at most {BODY_BYTES} bytes are accepted").into()
    })
}

pub(super) fn ok(body: Value) -> Answer {
    Ok(Json(body).into_response())
}

pub(super) fn created(body: Value) -> Answer {
    Ok((StatusCode::CREATED, Json(body)).into_response())
}

/// Answers with a list, of which only one item at a time is a tree in memory.
pub(super) fn list_of(items: impl Iterator<Item = Value>) -> Answer {
    let items: Vec<String> = items.map(|item| item.to_string()).collect();
    Ok((
        [("content-type", "application/json")],
        format!("[{}]", items.join(",")),
    )
        .into_response())
}

/// Formats milliseconds since the Unix epoch.
pub(super) fn time(ms: u64) -> String {
    format!(
        "{:.9}",
        jiff::Timestamp::from_millisecond(ms as i64).unwrap_or_default()
    )
}

/// Adds the fields that all of Swarm's objects have, and removes those that are `null`.
pub(super) fn object(id: impl ToString, stamp: Stamp, mut fields: Value) -> Value {
    fields["ID"] = id.to_string().into();
    fields["Version"] = json!({"Index": stamp.version});
    fields["CreatedAt"] = time(stamp.created_ms).into();
    fields["UpdatedAt"] = time(stamp.updated_ms).into();
    without_nulls(fields)
}

pub(super) fn without_nulls(mut value: Value) -> Value {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    value
}

/// Takes the parts of a streamed answer.
pub(super) type Chunks = tokio::sync::mpsc::Sender<Vec<u8>>;

/// Returns a body that runs `produce` for as long as the client reads. Refuses it if there are too many.
pub(super) fn streamed<F: Future<Output = ()> + Send + 'static>(
    readers: &Arc<Semaphore>,
    produce: impl FnOnce(Chunks) -> F,
) -> Answer<Body> {
    let place = readers.clone().try_acquire_owned().map_err(|_| {
        let message = format!("this node has {READERS} of {READERS} readers of logs and events; end some, or use another manager");
        Failure::new(StatusCode::TOO_MANY_REQUESTS, message)
    })?;
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let producing = stream::once(produce(sender)).map(|()| Vec::new());
    let chunks = stream::select(
        stream::poll_fn(move |context| receiver.poll_recv(context)),
        producing,
    );
    Ok(Body::from_stream(chunks.map(move |chunk| {
        let _held = &place;
        Ok::<_, std::convert::Infallible>(chunk)
    })))
}
