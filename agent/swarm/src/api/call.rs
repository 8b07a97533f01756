//! Requests, answers and errors in Docker's conventions.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use hyper::StatusCode;
use hyper::header::USER_AGENT;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use weft_api::types::{ApiError, Cause, ErrorCode};
use weft_base::http::segment;
use weft_engine::EngineError;
use weft_model::workload::{Hidden, Stamp};
use weft_model::{NodeId, Revision, ServiceId};
use weft_tasks::filter::Filters;
use weft_tasks::http1::RequestHead;
use weft_tasks::short_line;

use crate::execs::Remote;
use crate::shared::{READERS, Shared};

/// Longest URL of the requests that [`weft_engine::Engine`] sends.
const URL_BYTES: usize = 65_000;

pub(super) type Answer<T = Response> = Result<T, Failure>;

/// A request without its body.
pub(super) struct Call {
    pub(super) shared: Arc<Shared>,
    pub(super) head: RequestHead,
    /// Set if another node answers it.
    pub(super) remote: Option<Remote>,
    /// Set if it comes from another node, which is a manager.
    pub(super) manager: Option<NodeId>,
    /// Set if it names a service in place of a container.
    pub(super) service: Option<ServiceId>,
    /// Decoded segments of the path.
    path: Vec<String>,
    query: Vec<(String, String)>,
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl Call {
    pub(super) fn new(shared: Arc<Shared>, head: RequestHead) -> Self {
        let (path, query) = head.target.split_once('?').unwrap_or((&head.target, ""));
        let path = percent_decode_str(path).decode_utf8_lossy();
        let segments = path.split('/').filter(|part| !part.is_empty());
        Self {
            shared,
            path: segments.map(str::to_owned).collect(),
            query: form_urlencoded::parse(query.as_bytes())
                .into_owned()
                .collect(),
            head,
            remote: None,
            manager: None,
            service: None,
        }
    }

    /// Returns the same request with this path, which has no version.
    pub(super) fn with_path(&self, path: &str) -> Self {
        let mut head = self.head.clone();
        let query = head.target.find('?').map_or("", |at| &head.target[at..]);
        head.target = self.versioned(path) + query;
        Self::new(self.shared.clone(), head)
    }

    /// Returns the first segment of the path if it names a version of the API.
    pub(super) fn api_version(&self) -> Option<&String> {
        self.path.first().filter(|part| {
            part.strip_prefix('v')
                .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        })
    }

    /// Returns the method, and the segments of the path after its version.
    pub(super) fn route(&self) -> (&str, Vec<&str>) {
        let segments = self.path.iter().skip(self.api_version().iter().len());
        (
            self.head.method.as_str(),
            segments.map(String::as_str).collect(),
        )
    }

    /// Returns another path with the client's version of the API.
    pub(super) fn versioned(&self, path: &str) -> String {
        let version = self.api_version().map(|it| format!("/{}", segment(it)));
        version.unwrap_or_default() + path
    }

    /// Returns path and query with another value of one parameter.
    pub(super) fn target_with(&self, key: &str, value: &str) -> String {
        let path = self.head.target.split('?').next().unwrap_or_default();
        let others = self.query.iter().filter(|(name, _)| name != key);
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(others).append_pair(key, value);
        format!("{path}?{}", query.finish())
    }

    /// Returns the target with these filters, for [`weft_engine::Engine`].
    pub(super) fn short_target(&self, filters: &str) -> Answer<String> {
        let target = self.target_with("filters", filters);
        if target.len() > URL_BYTES {
            let message = format!(
                "the URL has {} bytes; this route accepts at most {URL_BYTES}",
                target.len()
            );
            return Err(Failure::new(StatusCode::URI_TOO_LONG, message));
        }
        Ok(target)
    }

    /// Returns the first parameter with this key; empty if there is none.
    pub(super) fn parameter(&self, key: &str) -> &str {
        let found = self.query.iter().find(|(name, _)| name == key);
        found.map_or("", |(_, value)| value)
    }

    pub(super) fn flag(&self, key: &str) -> bool {
        !["", "0", "no", "false", "none"]
            .contains(&self.parameter(key).to_ascii_lowercase().as_str())
    }

    pub(super) fn filters(&self, known: &[&str]) -> Answer<Filters> {
        Ok(Filters::parse(self.parameter("filters"))?.only(known)?)
    }

    /// Returns the client's name and version; empty if it sends none.
    pub(super) fn program(&self) -> &str {
        let header = self.head.headers.get(USER_AGENT);
        header.and_then(|it| it.to_str().ok()).unwrap_or_default()
    }

    /// Whether the client is `docker`.
    pub(super) fn is_docker_command(&self) -> bool {
        self.program().starts_with("Docker-Client/")
    }

    /// Returns the client's credentials for a registry.
    pub(super) fn credentials(&self) -> Option<Hidden> {
        let header = self.head.headers.get("x-registry-auth")?;
        (!header.is_empty()).then(|| Hidden(header.as_bytes().into()))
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
    fn from(
        ApiError {
            code,
            message,
            cause,
            ..
        }: ApiError,
    ) -> Self {
        // Swarm has three statuses for weft's conflicts.
        let status = match code {
            ErrorCode::Conflict if cause == Cause::Outdated => 500,
            ErrorCode::Conflict if cause == Cause::NameTaken => 409,
            ErrorCode::Conflict | ErrorCode::InUse | ErrorCode::Exhausted => 400,
            ErrorCode::NotMember | ErrorCode::Locked => 503,
            code => code.http_status(),
        };
        Self::new(StatusCode::from_u16(status).unwrap_or_default(), message)
    }
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        let status = match error {
            EngineError::NotFound(_) => StatusCode::NOT_FOUND,
            EngineError::Refused { .. } => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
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

/// Parses seconds since the Unix epoch, with an optional fraction.
pub(super) fn unix_time(text: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(text.parse().ok()?).ok()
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
pub(super) fn streamed<F: Future<Output = io::Result<()>> + Send + 'static>(
    readers: &Arc<Semaphore>,
    produce: impl FnOnce(Chunks) -> F,
) -> Answer<Body> {
    let place = readers.clone().try_acquire_owned().map_err(|_| {
        let message = format!("this node has {READERS} of {READERS} readers of logs and events; end some, or use another manager");
        Failure::new(StatusCode::TOO_MANY_REQUESTS, message)
    })?;
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let producing = stream::once(produce(sender)).map(|end| end.map(|()| Vec::new()));
    let chunks = stream::select(
        stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok),
        producing,
    );
    Ok(Body::from_stream(chunks.map(move |chunk| {
        let _held = &place;
        chunk
    })))
}
