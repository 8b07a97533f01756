//! Passes requests to this host's engine, with streamed bodies and upgraded connections.

use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use hyper::client::conn::http1;
use hyper::http::request::Parts;
use hyper::upgrade::{self, OnUpgrade};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::copy_bidirectional;
use tokio::net::UnixStream;
use weft_engine::EngineError;

use super::call::{Answer, Call, Failure};

pub(super) async fn pass(call: &Call, body: Body) -> Answer {
    pass_as(call, call.head.clone(), body).await
}

pub(super) async fn pass_as(call: &Call, head: Parts, body: Body) -> Answer {
    let socket = &call.shared.config.docker.socket;
    let exchange = async {
        let stream = UnixStream::connect(socket).await?;
        exchange(stream, Request::from_parts(head, body))
            .await
            .map_err(std::io::Error::other)
    };
    exchange.await.map_err(|error| {
        Failure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!(
                "cannot reach this host's Docker at {}: {error}",
                socket.display()
            ),
        )
    })
}

async fn exchange(stream: UnixStream, mut request: Request<Body>) -> hyper::Result<Response> {
    let client = upgrade::on(&mut request);
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    weft_base::task::spawn(connection.with_upgrades());
    let mut response = sender.send_request(request).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        weft_base::task::spawn(join(client, upgrade::on(&mut response)));
    }
    Ok(response.map(Body::new))
}

async fn join(client: OnUpgrade, engine: OnUpgrade) {
    if let Ok((client, engine)) = tokio::try_join!(client, engine) {
        // Either side may just disconnect.
        let _ = copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(engine)).await;
    }
}

/// Returns the engine's answer to this call; `None` if it does not run, hangs, takes longer than `limit`, or lacks the
/// object.
pub(super) async fn ask(call: &Call, limit: Duration) -> Answer<Option<Value>> {
    let (shared, path) = (&call.shared, call.head.uri.path_and_query());
    let request = shared.engine.get(path.map_or("/", |it| it.as_str()), limit);
    match shared.unless_hung(request).await {
        Err(EngineError::Refused { message }) => Err(message.into()),
        answer => Ok(answer.ok()),
    }
}
