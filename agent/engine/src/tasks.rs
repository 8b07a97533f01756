//! Requests that create and end containers.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use weft_base::http::segment;

use crate::objects::Volume;
use crate::{Engine, EngineError, STALLED, START_TIMEOUT};

impl Engine {
    /// Inspects a volume.
    pub async fn volume(&self, name: &str, limit: Duration) -> Result<Volume, EngineError> {
        self.get(&format!("/volumes/{}", segment(name)), limit)
            .await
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

    /// Removes a container without its volumes, if it exists.
    pub async fn remove_keeping_volumes(&self, id: &str) -> Result<(), EngineError> {
        self.delete(&format!("/containers/{}?force=1", segment(id)))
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
