//! Requests that create and end containers.

use std::time::Duration;

use hyper::{Method, Request};
use serde_json::Value;
use tokio::time::timeout;
use weft_base::http::{Lines, segment};

use crate::objects::{Image, Volume};
use crate::{Engine, EngineError, MAX_EVENT_BYTES, START_TIMEOUT, TIMEOUT, read};

/// Time without progress after which a pull fails.
const STALLED: Duration = Duration::from_mins(10);

impl Engine {
    /// Inspects an image; `None` if this host lacks it.
    pub async fn image(&self, image: &str) -> Result<Option<Image>, EngineError> {
        let path = format!("/images/{}/json", segment(image));
        match self.get(&path, TIMEOUT).await {
            Err(EngineError::NotFound(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Inspects a volume.
    pub async fn volume(&self, name: &str, limit: Duration) -> Result<Volume, EngineError> {
        self.get(&format!("/volumes/{}", segment(name)), limit)
            .await
    }

    /// Pulls an image. `credentials` is the value of `X-Registry-Auth`, or empty.
    pub async fn pull(&self, image: &str, credentials: &[u8]) -> Result<(), EngineError> {
        // Without a tag, Docker would pull all tags.
        let has_tag = image
            .rsplit('/')
            .next()
            .is_some_and(|last| last.contains(':'));
        let path = format!(
            "/images/create?fromImage={}{}",
            segment(image),
            if has_tag { "" } else { "&tag=latest" }
        );
        let stalled = |_| EngineError::TimedOut(STALLED);
        let response = self.send(
            Request::post(path).header("X-Registry-Auth", credentials),
            Vec::new(),
        );
        let mut lines = Lines::new(
            timeout(STALLED, response)
                .await
                .map_err(stalled)??
                .into_body(),
            MAX_EVENT_BYTES,
        );
        while let Some(Ok(line)) = timeout(STALLED, lines.next()).await.map_err(stalled)? {
            let progress: Value = serde_json::from_slice(&line).unwrap_or_default();
            if let Some(message) = progress["errorDetail"]["message"].as_str() {
                return Err(EngineError::Refused {
                    message: message.to_owned(),
                });
            }
        }
        Ok(())
    }

    /// Creates an image without files. `label` is `KEY=VALUE`.
    pub async fn create_empty_image(&self, name: &str, label: &str) -> Result<(), EngineError> {
        let head = Request::post(format!(
            "/images/create?fromSrc=-&repo={}&changes={}",
            segment(name),
            segment(&format!("LABEL {label}"))
        ));
        // Two blocks of zeros end a tar archive.
        let imported = timeout(TIMEOUT, async {
            read(self.send(head, vec![0; 1024]).await?).await
        });
        imported
            .await
            .map_err(|_| EngineError::TimedOut(TIMEOUT))?
            .map(drop)
    }

    /// Creates a container.
    pub async fn create(&self, name: &str, body: &Value) -> Result<(), EngineError> {
        let path = format!("/containers/create?name={}", segment(name));
        // Docker fills new volumes from the image meanwhile.
        self.ask(Method::POST, &path, Some(body), STALLED)
            .await
            .map(drop)
    }

    /// Stops a container, if it runs. Docker kills it after `grace_s` seconds.
    pub async fn stop(&self, id: &str, grace_s: u64) -> Result<(), EngineError> {
        let path = format!("/containers/{}/stop?t={grace_s}", segment(id));
        self.end(
            Method::POST,
            &path,
            START_TIMEOUT.saturating_add(Duration::from_secs(grace_s)),
        )
        .await
    }

    /// Removes a container with its anonymous volumes, if it exists.
    pub async fn remove(&self, id: &str) -> Result<(), EngineError> {
        self.delete(&format!("/containers/{}?v=1&force=1", segment(id)))
            .await
    }

    /// Removes any object, if it exists.
    pub async fn delete(&self, path: &str) -> Result<(), EngineError> {
        self.end(Method::DELETE, path, START_TIMEOUT).await
    }

    async fn end(&self, method: Method, path: &str, limit: Duration) -> Result<(), EngineError> {
        match self.ask(method, path, None, limit).await {
            Err(EngineError::NotFound(_)) => Ok(()),
            ended => ended.map(drop),
        }
    }
}
