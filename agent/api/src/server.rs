//! Serves an [`ApiBackend`] on an [`ApiSocket`].

mod answer;
mod encryption;
mod errors;
#[cfg(test)]
pub(crate) mod fake;
mod floating_ips;
mod limits;
mod nodes;
mod observe;
mod policies;
mod recovery;
mod routes;
mod services;
mod unlock;
mod upkeep;
mod volumes;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{self, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use tokio::net::UnixListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::info;
use weft_base::http::budget::BodyBudget;
use weft_base::http::server::{Clients, Server};

use crate::socket::ApiSocket;
use crate::types::{ApiError, ErrorCode};
use crate::{ApiBackend, MAX_BACKUP_BYTES, REQUEST_TIMEOUT};
use answer::{ErrorResponse, ReceivedRequest};

pub use routes::{document, router};

/// Maximum size of a request body; enough for a service with the widest range of ports.
const MAX_BODY_BYTES: usize = 4 << 20;
/// Timeout for the request line and headers, which arrive immediately on a local socket.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a request body. A backup file may have [`MAX_BACKUP_BYTES`] and gets more time.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
const BACKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of connections, including idle ones. It exceeds the sum of the following limits.
const MAX_CONNECTIONS: usize = 768;
/// Maximum number of concurrent requests, except waits and event streams.
const MAX_REQUESTS: usize = 128;
/// Maximum number of concurrent waits and drains.
const MAX_WAITERS: usize = 256;
/// Maximum number of concurrent traces and streams of events, flows and packets. Their clients may never read them.
const MAX_READERS: usize = 256;

/// Client process according to the kernel (SO_PEERCRED, unix(7)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientProcess {
    /// User ID.
    pub uid: u32,
    /// Group ID.
    pub gid: u32,
    /// Process ID in the agent's PID namespace, if it has one.
    pub pid: Option<i32>,
}

/// State shared by all handlers.
#[derive(Clone)]
pub struct Api {
    backend: Arc<dyn ApiBackend>,
    requests: Arc<Semaphore>,
    waiters: Arc<Semaphore>,
    readers: Arc<Semaphore>,
    bodies: Arc<BodyBudget>,
    backups: Arc<BodyBudget>,
    /// Allows one backup file at a time in memory.
    restores: Arc<Semaphore>,
    stop: CancellationToken,
}

/// Serves requests until `shutdown` completes, then gives open requests a short time to finish. Removes the
/// socket file at the end.
pub async fn serve(
    mut socket: ApiSocket,
    backend: Arc<dyn ApiBackend>,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let listener = socket
        .take_listener()
        .ok_or_else(|| io::Error::other("the socket is already in use"))?;
    let listener = UnixListener::from_std(listener)?;
    let api = Api::new(backend);
    let router = limited(&api);
    let accept = move |cx: &mut Context<'_>| {
        let (stream, _) = ready!(listener.poll_accept(cx))?;
        let cred = stream.peer_cred()?;
        let caller = ClientProcess {
            uid: cred.uid(),
            gid: cred.gid(),
            pid: cred.pid(),
        };
        Poll::Ready(Ok((stream, caller)))
    };
    info!(socket = %socket.path().display(), "local API ready");
    let shutdown = async {
        shutdown.await;
        drop(socket);
        api.stop.cancel();
    };
    let server = Server {
        name: "local API",
        connections: MAX_CONNECTIONS,
        header_timeout: Some(HEADER_TIMEOUT),
        clients: Clients::Trusted,
    };
    server.serve(accept, router, shutdown).await;
    Ok(())
}

impl Api {
    fn new(backend: Arc<dyn ApiBackend>) -> Self {
        Self {
            backend,
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
            waiters: Arc::new(Semaphore::new(MAX_WAITERS)),
            readers: Arc::new(Semaphore::new(MAX_READERS)),
            bodies: Arc::new(BodyBudget::new(MAX_BODY_BYTES, BODY_TIMEOUT)),
            backups: Arc::new(BodyBudget::new(MAX_BACKUP_BYTES, BACKUP_TIMEOUT)),
            restores: Arc::new(Semaphore::new(1)),
            stop: CancellationToken::new(),
        }
    }

    /// Admits a stream or a trace.
    fn reader(&self) -> Result<OwnedSemaphorePermit, ErrorResponse> {
        self.readers
            .clone()
            .try_acquire_owned()
            .map_err(|_| too_many_requests())
    }

    /// Reads the complete body of a request.
    async fn receive(
        &self,
        path: &str,
        request: Request,
    ) -> Result<(ReceivedRequest<'_>, Option<SemaphorePermit<'_>>), ErrorResponse> {
        if path != recovery::RESTORE {
            let request = answer::received(request, &self.bodies).await?;
            return Ok((request, None));
        }
        let restoring = self
            .restores
            .try_acquire()
            .map_err(|_| too_many_requests())?;
        let request = answer::received(request, &self.backups).await?;
        Ok((request, Some(restoring)))
    }
}

fn limited(api: &Api) -> Router {
    router(api.clone())
        .layer(middleware::from_fn_with_state(api.clone(), gate))
        // `gate` has its own limits.
        .layer(DefaultBodyLimit::disable())
}

/// Limits the number and duration of requests, and logs changes with their caller. A request counts only
/// once its body has arrived, so unfinished requests do not delay others.
async fn gate(
    State(api): State<Api>,
    Extension(caller): Extension<ClientProcess>,
    request: Request,
    next: Next,
) -> Response {
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    // The request that has begun this import is in the log.
    if upkeep::is_upload(&method, &path) {
        return next.run(request).await;
    }
    let response = match api.receive(&path, request).await {
        Err(refused) => refused.into_response(),
        Ok((received, _restoring)) if routes::is_long(&method, &path) => {
            received
                .share
                .cover(handle(&api, received.request, next))
                .await
        }
        Ok((received, _restoring)) => {
            let Ok(_permit) = api.requests.try_acquire() else {
                return too_many_requests().into_response();
            };
            let handling = received.share.cover(handle(&api, received.request, next));
            timeout(REQUEST_TIMEOUT, handling)
                .await
                .unwrap_or_else(|_| ErrorResponse(timeout_error(REQUEST_TIMEOUT)).into_response())
        }
    };
    if !method.is_safe() {
        let status = response.status().as_u16();
        info!(%method, path, status, uid = caller.uid, pid = caller.pid, "local API request");
    }
    response
}

/// Handles a request whose body has arrived. Repeats it if it names an unknown object, which another node may
/// have created just before.
async fn handle(api: &Api, request: http::Request<Bytes>, next: Next) -> Response {
    let first = request.clone().map(Body::from);
    let response = next.clone().run(first).await;
    if response.status() != StatusCode::NOT_FOUND || !api.backend.catch_up().await {
        return response;
    }
    next.run(request.map(Body::from)).await
}

fn too_many_requests() -> ErrorResponse {
    ErrorResponse(ApiError::busy())
}

fn timeout_error(limit: Duration) -> ApiError {
    ApiError::new(
        ErrorCode::TimedOut,
        format!(
            "the request did not finish within {} s; it may still take effect",
            limit.as_secs()
        ),
    )
}

#[cfg(test)]
mod tests;
