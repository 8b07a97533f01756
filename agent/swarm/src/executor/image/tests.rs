use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::json;
use tokio::net::UnixListener;
use weft_base::http::server::{Clients, Server};

use super::*;

/// Serves a Docker that has every image, and whose first pull fails. Returns the number of pulls.
fn serve(listener: UnixListener) -> Arc<AtomicUsize> {
    let pulls = Arc::new(AtomicUsize::new(0));
    let counter = pulls.clone();
    let pull = move || async move {
        if counter.fetch_add(1, Ordering::Relaxed) == 0 {
            "{\"errorDetail\": {\"message\": \"refused\"}}\n"
        } else {
            "{}\n"
        }
    };
    let image = || async { Json(json!({"Id": "sha256:1", "RepoDigests": ["app@sha256:2"]})) };
    let router = Router::new()
        .route("/images/create", post(pull))
        .route("/images/app/json", get(image));
    let server = Server {
        name: "Docker",
        connections: 8,
        header_timeout: None,
        clients: Clients::Trusted,
    };
    tokio::spawn(async move {
        let accept = |context: &mut std::task::Context<'_>| {
            listener
                .poll_accept(context)
                .map_ok(|(stream, _)| (stream, ()))
        };
        server.serve(accept, router, std::future::pending()).await;
    });
    pulls
}

#[tokio::test]
async fn failed_pull_warns_and_is_repeated_for_the_next_task() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("docker.sock");
    let pulls = serve(UnixListener::bind(&socket).unwrap());
    let (engine, pull) = (Engine::new(socket), Pull::default());
    let provide = || async { pull.provide(&engine, "app", b"").await.unwrap() };
    let (first, waiting) = tokio::join!(provide(), provide());
    assert!(matches!(&first, Outcome::Failed(text) if text.ends_with("the pull failed: refused")));
    assert_eq!(first, waiting);
    assert_eq!(pulls.load(Ordering::Relaxed), 1);
    assert_eq!(provide().await, Outcome::Pulled);
    assert_eq!(provide().await, Outcome::Pulled);
    assert_eq!(pulls.load(Ordering::Relaxed), 2);
}

#[test]
fn image_that_was_built_here_causes_no_warning() {
    let (absent, refused) = (
        EngineError::NotFound(String::new()),
        EngineError::Refused {
            message: String::new(),
        },
    );
    for (image, digests, error, warns) in [
        ("app", json!([]), &refused, false),
        ("me/app", json!([]), &absent, false),
        ("app", json!(["app@sha256:2"]), &absent, false),
        ("nginx", json!(["nginx@sha256:2"]), &refused, true),
        ("me/private", json!(["me/private@sha256:2"]), &absent, true),
        ("registry:5000/app", json!([]), &refused, true),
    ] {
        let local = serde_json::from_value(json!({"Id": "sha256:1", "RepoDigests": digests}));
        assert_eq!(
            warning(image, &local.unwrap(), error).is_some(),
            warns,
            "{image}"
        );
    }
}
