//! HTTP server of the plugin.
//!
//! Docker waits for an answer without a limit of its own, and holds its user's command meanwhile. So each call
//! has a time limit here. Its work continues afterwards, and [`Handler::abandoned`] reverts the result.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};
use weft_base::http::server::{Clients, Server};
use weft_engine::messages::PLUGIN_REFUSAL;

use crate::call::{Call, Refused};

/// Time limit of a call.
const LIMIT: Duration = Duration::from_secs(18);
const SERVER: Server = Server {
    name: "Docker plugin",
    // Docker needs one for each container that is starting or stopping.
    connections: 4096,
    // Closing an idle connection would race with Docker's next call.
    header_timeout: None,
    clients: Clients::Trusted,
};
/// Maximum size of a request. Each published port takes about 100 bytes.
const MAX_BODY_BYTES: usize = 8 << 20;
/// Content type of answers, which contains the version of the protocol.
const CONTENT_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

/// Executes calls.
pub(super) trait Handler: Send + Sync + 'static {
    /// Returns the answer, or the reason of a refusal with its remedy.
    fn call(self: Arc<Self>, call: Call) -> BoxFuture<'static, Result<Value, String>>;
    /// Reverts a successful call whose answer Docker did not get.
    fn abandoned(self: Arc<Self>, call: Call) -> BoxFuture<'static, ()>;
}

/// Serves calls until `stop`.
pub(super) async fn serve<H: Handler>(
    listener: UnixListener,
    handler: Arc<H>,
    stop: CancellationToken,
) {
    let router = router(handler, LIMIT);
    SERVER
        .serve(move |cx| listener.poll_accept(cx), router, stop.cancelled())
        .await;
}

fn router<H: Handler>(handler: Arc<H>, limit: Duration) -> Router {
    Router::new()
        .route("/{method}", post(answer::<H>))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state((handler, limit))
}

async fn answer<H: Handler>(
    State((handler, limit)): State<(Arc<H>, Duration)>,
    Path(method): Path<String>,
    body: Bytes,
) -> Response {
    let call = match Call::decode(&method, &body) {
        Ok(call) => call,
        Err(Refused::Unknown) => {
            debug!(method, "unknown plugin call");
            let answer = refusal(&format!("weft does not support {method}"));
            return (StatusCode::NOT_FOUND, json_of(&answer)).into_response();
        }
        Err(Refused::Invalid(why)) => {
            info!(method, why, "refused a call of Docker");
            return json_of(&refusal(&why)).into_response();
        }
    };
    let (sender, receiver) = oneshot::channel();
    weft_base::task::spawn(async move {
        let result = handler.clone().call(call.clone()).await;
        if let Err(Ok(_)) = sender.send(result) {
            handler.abandoned(call).await;
        }
    });
    let result = timeout(limit, receiver).await.unwrap_or_else(|_| {
        Ok(Err(format!(
            "weft did not finish within {} s; 'weft status' shows the state of this host and its cluster",
            limit.as_secs()
        )))
    });
    match result {
        Ok(Ok(answer)) => json_of(&answer).into_response(),
        Ok(Err(why)) => {
            info!(method, why, "refused a call of Docker");
            json_of(&refusal(&why)).into_response()
        }
        Err(_) => json_of(&refusal("weft failed; its log contains the reason")).into_response(),
    }
}

fn refusal(why: &str) -> Value {
    json!({"Err": format!("{PLUGIN_REFUSAL}{why}")})
}

fn json_of(answer: &Value) -> impl IntoResponse + use<> {
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], answer.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use http_body_util::{BodyExt, Full};
    use hyper::Request;
    use tokio::net::UnixStream;
    use weft_base::http;

    use super::*;

    /// Answers all calls after a delay, and records abandoned ones.
    #[derive(Default)]
    struct Slow {
        delay: Duration,
        abandoned: Mutex<Vec<Call>>,
    }

    impl Handler for Slow {
        fn call(self: Arc<Self>, call: Call) -> BoxFuture<'static, Result<Value, String>> {
            Box::pin(async move {
                tokio::time::sleep(self.delay).await;
                match call {
                    Call::Activate => Ok(json!({"Implements": ["NetworkDriver"]})),
                    _ => Err("refused".to_owned()),
                }
            })
        }

        fn abandoned(self: Arc<Self>, call: Call) -> BoxFuture<'static, ()> {
            Box::pin(async move { self.abandoned.lock().unwrap().push(call) })
        }
    }

    async fn ask(handler: &Arc<Slow>, method: &str, limit: Duration) -> (u16, Value) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("weft.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let router = router(handler.clone(), limit);
        let serving = tokio::spawn(async move { axum::serve(listener, router).await });
        let request = Request::post(format!("/{method}"))
            .body(Full::default())
            .unwrap();
        let stream = UnixStream::connect(&path).await.unwrap();
        let response = http::send(stream, request).await.unwrap();
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        serving.abort();
        (status, serde_json::from_slice(&body).unwrap())
    }

    #[tokio::test]
    async fn errors_are_answers() {
        let handler = Arc::new(Slow::default());
        let long = Duration::from_secs(60);
        let (status, answer) = ask(&handler, "Plugin.Activate", long).await;
        assert_eq!(
            (status, &answer["Implements"][0]),
            (200, &json!("NetworkDriver"))
        );
        let (status, answer) = ask(&handler, "NetworkDriver.GetCapabilities", long).await;
        assert_eq!((status, answer), (200, json!({"Err": "weft: refused"})));
        let (status, _) = ask(&handler, "NetworkDriver.AllocateNetwork", long).await;
        assert_eq!(status, 404);
    }

    #[tokio::test]
    async fn late_result_is_reverted() {
        let handler = Arc::new(Slow {
            delay: Duration::from_millis(100),
            ..Slow::default()
        });
        let (status, answer) = ask(&handler, "Plugin.Activate", Duration::from_millis(1)).await;
        let why = answer["Err"].as_str().unwrap();
        assert!(status == 200 && why.contains("did not finish"), "{why}");
        let reverted = async {
            while *handler.abandoned.lock().unwrap() != [Call::Activate] {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Duration::from_secs(60), reverted).await.unwrap();
    }
}
