//! Passes requests to this host's engine or to a task's node, and streams its answers.

use std::io;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::StatusCode;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, EXPECT, HOST, HeaderValue, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::response::Parts;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use weft_engine::{EngineError, MAX_ANSWER_BYTES};
use weft_tasks::http1::{self, Framing, RequestHead};

use super::call::{Answer, Call, Failure};
use super::wire::{self, Wire};
use super::{identity, remote};

/// An answer of the engine that weft changes.
pub(super) struct Document<T> {
    head: Parts,
    pub(super) content: T,
}

pub(super) async fn pass(call: &Call, body: Bytes) -> Answer {
    pass_to(call, call.head.target.clone(), body).await
}

pub(super) async fn pass_to(call: &Call, target: String, body: Bytes) -> Answer {
    let head = RequestHead {
        target,
        is_http10: false,
        ..call.head.clone()
    };
    let response = exchange(connect(call).await?, head, &body).await;
    let response = response.map_err(|error| unreachable(call, error))?;
    if !response.status().is_client_error() && !response.status().is_server_error() {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let text = String::from_utf8_lossy(&read(call, body).await?).into_owned();
    let plugin = call.shared.plugin();
    let text = plugin.with_view(|view| identity::in_message(view, &text));
    Ok(Response::from_parts(head, text.into()))
}

pub(super) async fn connect(call: &Call) -> Answer<UnixStream> {
    if let Some(task) = &call.remote {
        return remote::connect(&call.shared, task, || Ok(None)).await;
    }
    let stream = UnixStream::connect(&call.shared.config.docker.socket).await;
    stream.map_err(|error| unreachable(call, error))
}

fn unreachable(call: &Call, error: impl std::fmt::Display) -> Failure {
    if let Some(task) = &call.remote {
        return remote::unreachable(&call.shared, task, error);
    }
    let socket = call.shared.config.docker.socket.display();
    let message = format!("cannot reach this host's Docker at {socket}: {error}");
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

async fn exchange(stream: UnixStream, mut head: RequestHead, body: &[u8]) -> io::Result<Response> {
    // These describe the client's connection.
    for name in [CONNECTION, TRANSFER_ENCODING, EXPECT, UPGRADE] {
        head.headers.remove(name);
    }
    head.headers.insert(CONTENT_LENGTH, body.len().into());
    let host = head.headers.entry(HOST);
    host.or_insert(HeaderValue::from_static("docker"));
    let mut engine = Wire::new(stream);
    // An engine that refuses the request early still answers.
    let _ = engine
        .stream
        .write_all(&[&head.encode(), body].concat())
        .await;
    let (status, mut headers) = engine.head(http1::parse_response).await?;
    let framing = if http1::has_body(&head.method, status) {
        let announced = Framing::of(&headers).map_err(wire::invalid)?;
        announced.unwrap_or(Framing::UntilClose)
    } else {
        Framing::Length(0)
    };
    headers.remove(TRANSFER_ENCODING);
    let parts = stream::try_unfold((engine, framing), |(mut engine, mut framing)| async move {
        let part = engine.part(&mut framing).await?;
        io::Result::Ok(part.map(|part| (part, (engine, framing))))
    });
    Ok((status, headers, Body::from_stream(parts)).into_response())
}

pub(super) async fn read(call: &Call, body: Body) -> Answer<Bytes> {
    let bytes = to_bytes(body, MAX_ANSWER_BYTES).await;
    bytes.map_err(|error| unreachable(call, error))
}

impl<T: DeserializeOwned + Serialize> Document<T> {
    /// Requests it. The inner error is the engine's refusal.
    pub(super) async fn get(call: &Call, target: String) -> Answer<Result<Self, Response>> {
        let response = pass_to(call, target, Bytes::new()).await?;
        if response.status() != StatusCode::OK {
            return Ok(Err(response));
        }
        let (head, body) = response.into_parts();
        let content = serde_json::from_slice(&read(call, body).await?);
        let content = content.map_err(|error| unreachable(call, error))?;
        Ok(Ok(Self { head, content }))
    }

    pub(super) fn answer(self) -> Answer {
        let text = serde_json::to_string(&self.content).map_err(|error| error.to_string())?;
        Ok(Response::from_parts(self.head, (text + "\n").into()))
    }
}

/// Returns the engine's answer to this call; `None` if it does not run, hangs, takes longer than `limit`, or lacks the
/// object.
pub(super) async fn ask(call: &Call, limit: Duration) -> Answer<Option<Value>> {
    let shared = &call.shared;
    let target = call.short_target(call.parameter("filters"))?;
    match shared.unless_hung(shared.engine.get(&target, limit)).await {
        Err(EngineError::Refused { message }) => Err(message.into()),
        answer => Ok(answer.ok()),
    }
}
