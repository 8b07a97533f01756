//! HTTP server of the metrics page.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::get;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::StatusCode;
use hyper::header::{ALLOW, CONTENT_TYPE};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use weft_base::http::server::{Clients, Server};

use super::page;

/// Maximum number of connections. A further one closes the oldest, preferably one without a request.
const MAX_CONNECTIONS: usize = 32;
/// Timeout for the request line and headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum lifetime of a connection, including its single response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a page is cached: to create one, the kernel traverses every flow.
const FRESH: Duration = Duration::from_secs(1);
/// Interval between attempts to bind to the address.
const RETRY: Duration = Duration::from_secs(10);

/// Creates the page.
pub(crate) type PageSource = Arc<dyn Fn() -> BoxFuture<'static, String> + Send + Sync>;

/// The page's bound port, not served yet.
#[derive(Debug)]
struct PageListener {
    listener: TcpListener,
    addr: SocketAddr,
}

/// State shared by all connections.
struct PageCache {
    source: PageSource,
    /// Last page with its creation time. Locked while a page is created: concurrent requests wait for it.
    last: Mutex<Option<(Instant, Bytes)>>,
}

impl PageListener {
    /// Binds to exactly this address.
    async fn bind(addr: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(addr).await?;
        let addr = listener.local_addr()?;
        Ok(Self { listener, addr })
    }
}

/// Serves `GET /metrics` at `addr` until `stop`. Retries an address that is missing or in use, with one
/// warning. The first attempt is made before this returns.
pub(crate) async fn start(
    addr: SocketAddr,
    source: PageSource,
    stop: CancellationToken,
) -> JoinHandle<()> {
    retry_start(addr, source, stop, RETRY).await
}

async fn retry_start(
    addr: SocketAddr,
    source: PageSource,
    stop: CancellationToken,
    every: Duration,
) -> JoinHandle<()> {
    let first = PageListener::bind(addr).await;
    if let Err(error) = &first {
        warn!(%addr, %error, "cannot serve metrics; retrying every {every:?}");
    }
    weft_base::task::spawn(async move {
        let mut bound = first;
        let listener = loop {
            match bound {
                Ok(listener) => break listener,
                Err(_) => tokio::select! {
                    () = stop.cancelled() => return,
                    () = sleep(every) => bound = PageListener::bind(addr).await,
                },
            }
        };
        serve(listener, source, stop).await;
    })
}

/// Serves `GET /metrics` until `stop`.
async fn serve(listener: PageListener, source: PageSource, stop: CancellationToken) {
    info!(addr = %listener.addr, "serving metrics");
    let shared = Arc::new(PageCache {
        source,
        last: Mutex::new(None),
    });
    let router = Router::new()
        .route("/metrics", get(answer))
        .fallback((StatusCode::NOT_FOUND, "not found; use /metrics\n"))
        .method_not_allowed_fallback((
            StatusCode::METHOD_NOT_ALLOWED,
            [(ALLOW, "GET, HEAD")],
            "method not allowed; use GET\n",
        ))
        .with_state(shared);
    let server = Server {
        name: "metrics port",
        connections: MAX_CONNECTIONS,
        header_timeout: Some(HEADER_TIMEOUT),
        clients: Clients::Anyone(CONNECTION_TIMEOUT),
    };
    server
        .serve(
            move |cx| listener.listener.poll_accept(cx),
            router,
            stop.cancelled(),
        )
        .await;
}

async fn answer(State(shared): State<Arc<PageCache>>) -> impl IntoResponse {
    ([(CONTENT_TYPE, page::CONTENT_TYPE)], shared.page().await)
}

impl PageCache {
    async fn page(&self) -> Bytes {
        let mut last = self.last.lock().await;
        if let Some((made, page)) = &*last
            && made.elapsed() < FRESH
        {
            return page.clone();
        }
        let page = Bytes::from((self.source)().await);
        *last = Some((Instant::now(), page.clone()));
        page
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    use super::*;

    /// Serves a page that contains the number of times it was created.
    async fn served() -> (SocketAddr, CancellationToken) {
        let listener = PageListener::bind("127.0.0.1:0".parse().unwrap())
            .await
            .unwrap();
        let (addr, stop) = (listener.addr, CancellationToken::new());
        let made = Arc::new(AtomicU64::new(0));
        let source: PageSource = Arc::new(move || {
            let made = made.fetch_add(1, Ordering::Relaxed);
            Box::pin(async move { format!("made {made}\n") })
        });
        tokio::spawn(serve(listener, source, stop.clone()));
        (addr, stop)
    }

    #[tokio::test]
    async fn address_in_use_is_retried() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (addr, stop) = (other.local_addr().unwrap(), CancellationToken::new());
        let source: PageSource = Arc::new(|| Box::pin(async { "made\n".to_owned() }));
        let soon = Duration::from_millis(10);
        let serving = retry_start(addr, source.clone(), stop.clone(), soon).await;
        stop.cancel();
        serving.await.unwrap();
        let _serving = retry_start(addr, source, CancellationToken::new(), soon).await;
        drop(other);
        while TcpStream::connect(addr).await.is_err() {
            sleep(soon).await;
        }
        let page = ask(addr, "GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n").await;
        assert!(page.ends_with("made\n"), "{page}");
    }

    async fn ask(addr: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn only_metrics_path_is_served() {
        let (addr, _stop) = served().await;
        let page = ask(addr, "GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n").await;
        assert!(page.starts_with("HTTP/1.1 200 OK\r\n"), "{page}");
        let kind = "content-type: text/plain; version=0.0.4; charset=utf-8\r\n";
        assert!(page.contains(kind), "{page}");
        assert!(page.ends_with("\r\n\r\nmade 0\n"), "{page}");
        let other = ask(addr, "GET / HTTP/1.1\r\nhost: x\r\n\r\n").await;
        assert!(other.starts_with("HTTP/1.1 404 "), "{other}");
        let posted = ask(
            addr,
            "POST /metrics HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n",
        )
        .await;
        assert!(posted.starts_with("HTTP/1.1 405 "), "{posted}");
        assert!(posted.contains("allow: GET, HEAD\r\n"), "{posted}");
        let junk = ask(addr, "\x16\x03\x01 hello\r\n\r\n").await;
        assert!(
            junk.is_empty() || junk.starts_with("HTTP/1.1 400 "),
            "{junk}"
        );
    }

    #[tokio::test]
    async fn silent_connections_make_room() {
        let (addr, _stop) = served().await;
        let mut silent = Vec::new();
        for _ in 0..MAX_CONNECTIONS * 2 {
            let mut stream = TcpStream::connect(addr).await.unwrap();
            stream
                .write_all(b"GET /metrics HTTP/1.1\r\n")
                .await
                .unwrap();
            silent.push(stream);
        }
        let page = ask(addr, "GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n");
        let page = timeout(HEADER_TIMEOUT / 2, page).await.unwrap();
        assert!(page.starts_with("HTTP/1.1 200 OK\r\n"), "{page}");
    }

    #[tokio::test]
    async fn stop_closes_port() {
        let (addr, stop) = served().await;
        stop.cancel();
        while TcpStream::connect(addr).await.is_ok() {
            tokio::task::yield_now().await;
        }
    }
}
