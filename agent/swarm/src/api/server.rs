//! Accepts connections, reads their requests and writes the answers.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use axum::body::HttpBody;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use hyper::StatusCode;
use hyper::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HeaderValue, TRANSFER_ENCODING};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tracing::{debug, warn};
use weft_base::http::budget::{BodyBudget, BodyError, ReceivedBody};
use weft_base::http::server::ACCEPT_PAUSE;
use weft_base::session::{close, hung_up};
use weft_model::{NodeId, TaskId};
use weft_tasks::http1::{self, Framing, Malformed, RequestHead};

use super::call::{Answer, Call, Failure};
use super::wire::{self, Wire};
use super::{reach, remote, routes, sessions};
use crate::backend::Frames;
use crate::pipe::Pipe;
use crate::shared::{BODY_BYTES, Shared};

/// Connections of one socket, without sessions. Further ones wait in the kernel's queue.
const CONNECTIONS: usize = 4096;

/// Never returns.
pub(crate) async fn serve(shared: Arc<Shared>, listener: UnixListener) {
    // Dropping the set closes the connections.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS => match accepted {
                Ok((stream, _)) => _ = connections.spawn(converse(shared.clone(), stream, None).boxed()),
                Err(error) => {
                    warn!(%error, "cannot accept connections to the Docker socket");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

/// Answers a manager's request about a task of this node.
pub(crate) fn serve_manager(
    shared: Arc<Shared>,
    manager: NodeId,
    task: TaskId,
    incoming: Frames,
) -> Frames {
    Pipe::accept(incoming, remote::WINDOW, move |pipe| async move {
        // The manager sees a failure as a cut.
        if let Ok((near, far)) = UnixStream::pair() {
            let answering = converse(shared, near, Some((manager, task)));
            tokio::join!(
                answering,
                remote::bridge(pipe, far, None, std::future::pending())
            );
        }
    })
}

/// `origin` is set if the connection comes from another node, for one task.
async fn converse(shared: Arc<Shared>, stream: UnixStream, origin: Option<(NodeId, TaskId)>) {
    let mut client = Wire::new(stream);
    let failure = loop {
        let call = match client.head(RequestHead::parse).await {
            Ok(head) => Call::new(shared.clone(), head),
            Err(error) => break unreadable(error),
        };
        let call = match origin {
            Some((manager, task)) => reach::admit(call, manager, task).await,
            None => reach::direct(call).await,
        };
        let call = match call {
            Ok(call) => call,
            Err(failure) => break Some(failure),
        };
        if sessions::is_session(&call) {
            match sessions::open(&call, &client.buffer).await {
                Ok(opened) => return opened.run(&call, client.stream).await,
                Err(failure) => break Some(failure),
            }
        }
        let answer = |body| routes::answer(&call, body).boxed();
        match exchange(&mut client, &call.head, &shared.bodies, answer).await {
            Ok(true) => {}
            Ok(false) => break None,
            Err(error) => break unreadable(error),
        }
    };
    if let Some(failure) = failure {
        let last = RequestHead {
            is_http10: true,
            ..RequestHead::default()
        };
        let _ = respond(&mut client.stream, &last, failure.into_response()).await;
    }
    close(client.stream).await;
}

/// Returns the answer to a request that cannot be read, if its client may still listen.
fn unreadable(error: io::Error) -> Option<Failure> {
    let status = match (
        error.kind(),
        error.get_ref().and_then(|it| it.downcast_ref()),
    ) {
        (_, Some(Malformed::TooLarge)) => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
        (_, Some(Malformed::Syntax(_))) => StatusCode::BAD_REQUEST,
        (ErrorKind::FileTooLarge, _) => StatusCode::PAYLOAD_TOO_LARGE,
        (ErrorKind::TimedOut, _) => StatusCode::REQUEST_TIMEOUT,
        (ErrorKind::ResourceBusy, _) => StatusCode::SERVICE_UNAVAILABLE,
        _ => return None,
    };
    Some(Failure::new(status, error.to_string()))
}

/// Reads the body of a request and answers it. Returns whether another request may follow.
async fn exchange<'a>(
    client: &mut Wire,
    request: &RequestHead,
    budget: &BodyBudget,
    answer: impl FnOnce(Bytes) -> BoxFuture<'a, Answer>,
) -> io::Result<bool> {
    let body = read_body(client, request, budget).await?;
    let (input, mut output) = client.stream.split();
    let answering = async {
        // The share ends before the answer is written, because the client may never read that.
        let response = body.share.cover(answer(body.bytes)).await.into_response();
        let written = respond(&mut output, request, response).await;
        let failed = |error: &io::Error| debug!(%error, "an answer of the Docker socket was cut");
        written.inspect_err(failed).unwrap_or(false)
    };
    tokio::select! {
        keeps_alive = answering => Ok(keeps_alive),
        () = hung_up(input.as_ref()) => Ok(false),
    }
}

async fn read_body<'a>(
    client: &mut Wire,
    request: &RequestHead,
    budget: &'a BodyBudget,
) -> io::Result<ReceivedBody<'a>> {
    let announced = Framing::of(&request.headers).map_err(wire::invalid)?;
    let framing = announced.unwrap_or(Framing::Length(0));
    let length = match framing {
        Framing::Length(length) => Some(length),
        _ => None,
    };
    let too_large = || {
        let message = format!("the request is too large; at most {BODY_BYTES} bytes are accepted");
        io::Error::new(ErrorKind::FileTooLarge, message)
    };
    if length > Some(BODY_BYTES as u64) {
        return Err(too_large());
    }
    if request.headers.contains_key(EXPECT) && !request.is_http10 && !framing.has_ended() {
        let go_on = b"HTTP/1.1 100 Continue\r\n\r\n";
        client.stream.write_all(go_on).await?;
    }
    let parts = stream::try_unfold((client, framing), |(client, mut framing)| async move {
        let part = client.part(&mut framing).await?;
        io::Result::Ok(part.map(|part| (part, (client, framing))))
    });
    budget.receive(length, parts).await.map_err(|error| {
        let kind = match error {
            BodyError::Read(error) => return error,
            BodyError::TooLarge(_) => return too_large(),
            BodyError::Stalled(_) => ErrorKind::TimedOut,
            BodyError::Busy(_) => ErrorKind::ResourceBusy,
        };
        io::Error::new(kind, format!("the request's body is refused: {error}"))
    })
}

/// Returns whether another request may follow. If the body fails, the client sees that its end is missing.
async fn respond(
    output: &mut (impl AsyncWrite + Unpin),
    request: &RequestHead,
    response: Response,
) -> io::Result<bool> {
    let (mut head, body) = response.into_parts();
    let (headers, has_body) = (
        &mut head.headers,
        http1::has_body(&request.method, head.status),
    );
    if let Some(length) = body.size_hint().exact()
        && has_body
    {
        headers.insert(CONTENT_LENGTH, length.into());
    }
    let is_open_ended = has_body && !headers.contains_key(CONTENT_LENGTH);
    let is_chunked = is_open_ended && !request.is_http10;
    if is_chunked {
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    let keeps_alive = request.keeps_alive() && (is_chunked || !is_open_ended);
    let connection = if keeps_alive { "keep-alive" } else { "close" };
    headers.insert(CONNECTION, HeaderValue::from_static(connection));
    let start = format!("{} {}", request.version(), head.status);
    output
        .write_all(&http1::encode_head(&start, headers))
        .await?;
    let mut parts = body.into_data_stream();
    while has_body && let Some(part) = parts.next().await {
        let part = part.map_err(io::Error::other)?;
        if !is_chunked {
            output.write_all(&part).await?;
        } else if !part.is_empty() {
            let size = format!("{:x}\r\n", part.len());
            output
                .write_all(&[size.as_bytes(), &part, b"\r\n"].concat())
                .await?;
        }
    }
    if is_chunked {
        output.write_all(b"0\r\n\r\n").await?;
    }
    Ok(keeps_alive)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use axum::body::Body;
    use futures_util::future::join_all;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::shared::BODY_TIMEOUT;

    /// Sends requests and closes that direction. Returns all that the client gets, and the status of a refusal.
    async fn talk(requests: &str, answer: fn(Bytes) -> Body) -> (String, Option<u16>) {
        let (mut user, server) = UnixStream::pair().unwrap();
        user.write_all(requests.as_bytes()).await.unwrap();
        user.shutdown().await.unwrap();
        let mut client = Wire::new(server);
        let mut refusal = None;
        let budget = BodyBudget::new(BODY_BYTES, BODY_TIMEOUT);
        while let Ok(head) = client.head(RequestHead::parse).await {
            let answer = |body| async move { Ok(Response::new(answer(body))) }.boxed();
            match exchange(&mut client, &head, &budget, answer).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => refusal = unreadable(error).map(|it| it.status.as_u16()),
            }
            break;
        }
        drop(client);
        let mut said = String::new();
        user.read_to_string(&mut said).await.unwrap();
        (said.replace("\r\n", "|"), refusal)
    }

    #[tokio::test]
    async fn pipelined_requests_are_answered() {
        let requests = "POST / HTTP/1.1\nTransfer-Encoding: chunked\nExpect: 100-continue\n\n1\r\na\r\n0\r\n\r\n\
            HEAD / HTTP/1.1\n\nPOST / HTTP/1.0\nContent-Length: 1\n\nb";
        let wanted = "HTTP/1.1 100 Continue||HTTP/1.1 200 OK|Content-Length: 1|Connection: keep-alive||a\
            HTTP/1.1 200 OK|Connection: keep-alive||HTTP/1.0 200 OK|Content-Length: 1|Connection: close||b";
        assert_eq!(talk(requests, Body::from).await.0, wanted);
    }

    #[tokio::test]
    async fn only_a_complete_stream_gets_its_end() {
        fn parts(last: io::Result<&'static str>) -> Body {
            Body::from_stream(stream::iter([Ok(""), Ok("a"), last]))
        }
        let (said, _) = talk("GET / HTTP/1.1\n\n", |_| parts(Ok("b"))).await;
        assert!(said.ends_with("||1|a|1|b|0||"), "{said}");
        let (said, _) = talk("GET / HTTP/1.0\n\n", |_| parts(Ok("b"))).await;
        assert!(said.ends_with("close||ab"), "{said}");
        let (said, _) = talk("GET / HTTP/1.1\n\n", |_| {
            parts(Err(ErrorKind::Other.into()))
        })
        .await;
        assert!(said.ends_with("||1|a|"), "{said}");
    }

    #[tokio::test]
    async fn large_bodies_share_the_budget() {
        const SIZE: usize = 1 << 20;
        let budget = BodyBudget::new(SIZE, BODY_TIMEOUT);
        let request = format!(
            "POST / HTTP/1.1\nContent-Length: {SIZE}\n\n{}",
            "x".repeat(SIZE)
        );
        let held = AtomicUsize::new(0);
        let answer = |body: Bytes| {
            let held = &held;
            async move {
                assert_eq!(body.len(), SIZE);
                assert!(held.fetch_add(1, Ordering::SeqCst) < 2);
                tokio::time::sleep(Duration::from_millis(50)).await;
                held.fetch_sub(1, Ordering::SeqCst);
                Ok(Response::new(Body::empty()))
            }
            .boxed()
        };
        let talk = async || {
            let (mut user, server) = UnixStream::pair().unwrap();
            let mut client = Wire::new(server);
            let serving = async {
                let head = client.head(RequestHead::parse).await?;
                exchange(&mut client, &head, &budget, answer).await
            };
            tokio::try_join!(user.write_all(request.as_bytes()), serving).unwrap();
        };
        join_all((0..12).map(|_| talk())).await;
    }

    #[tokio::test]
    async fn stalled_body_gets_a_timeout() {
        let budget = BodyBudget::new(BODY_BYTES, Duration::from_millis(10));
        let (mut user, server) = UnixStream::pair().unwrap();
        user.write_all(b"POST / HTTP/1.1\nContent-Length: 2\n\na")
            .await
            .unwrap();
        let mut client = Wire::new(server);
        let head = client.head(RequestHead::parse).await.unwrap();
        let error = read_body(&mut client, &head, &budget).await.unwrap_err();
        assert_eq!(
            unreadable(error).unwrap().status,
            StatusCode::REQUEST_TIMEOUT
        );
    }

    #[tokio::test]
    async fn invalid_bodies_are_refused() {
        for (header, status) in [
            ("Content-Length: 99999999", 413),
            ("Content-Length: x", 400),
        ] {
            let request = format!("POST / HTTP/1.1\n{header}\n\n");
            assert_eq!(talk(&request, Body::from).await.1, Some(status));
        }
    }
}
