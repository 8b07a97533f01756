//! Requests about images.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::{Method, Request, Response};
use serde_json::Value;
use tokio::time::timeout;
use weft_base::http::{Lines, segment};

use crate::objects::{Image, ListedImage};
use crate::{Engine, EngineError, MAX_EVENT_BYTES, STALLED, TIMEOUT, read};

impl Engine {
    /// Inspects an image; `None` if this host lacks it.
    pub async fn image(&self, image: &str) -> Result<Option<Image>, EngineError> {
        let path = format!("/images/{}/json", segment(image));
        match self.get(&path, TIMEOUT).await {
            Err(EngineError::NotFound(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Lists all images.
    pub async fn images(&self) -> Result<Vec<ListedImage>, EngineError> {
        self.get("/images/json", TIMEOUT).await
    }

    /// Asks a registry for the digest of an image. `credentials` is as for [`Self::pull`].
    pub async fn registry_digest(
        &self,
        image: &str,
        credentials: &[u8],
        limit: Duration,
    ) -> Result<String, EngineError> {
        let head = Request::get(format!("/distribution/{}/json", segment(image)));
        let head = head.header("X-Registry-Auth", credentials);
        let answer = timeout(limit, async {
            read(self.send(head, Vec::new()).await?).await
        });
        let answer = answer.await.map_err(|_| EngineError::TimedOut(limit))??;
        let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
        let digest = answer["Descriptor"]["digest"].as_str();
        Ok(digest.unwrap_or_default().to_owned())
    }

    /// Lists the tags of all images.
    pub async fn tags(&self) -> Result<Vec<String>, EngineError> {
        let images = self.images().await?;
        Ok(images.into_iter().flat_map(|it| it.repo_tags).collect())
    }

    /// Gives an image a further name, which includes a tag.
    pub async fn tag(&self, id: &str, name: &str) -> Result<(), EngineError> {
        let (repository, tag) = name.rsplit_once(':').unwrap_or((name, ""));
        let [id, repository, tag] = [id, repository, tag].map(segment);
        let path = format!("/images/{id}/tag?repo={repository}&tag={tag}");
        self.ask(Method::POST, &path, None, TIMEOUT).await.map(drop)
    }

    /// Removes a tag, and its image if that has no other. Docker refuses if a container would lose its image.
    pub async fn remove_image(&self, name: &str) -> Result<(), EngineError> {
        self.delete(&format!("/images/{}?noprune=1", segment(name)))
            .await
    }

    /// Returns the archive of `docker save`. The classic store first writes all of it to the disk.
    pub async fn save(&self, id: &str) -> Result<Incoming, EngineError> {
        let head = Request::get(format!("/images/{}/get", segment(id)));
        let response = unless_stalled(self.send(head, Vec::new())).await??;
        Ok(response.into_body())
    }

    /// Loads an archive. There is no limit for its transfer, because Docker may answer only after that.
    pub async fn load(
        &self,
        archive: impl Body<Data = Bytes, Error = Infallible> + Send + 'static,
    ) -> Result<(), EngineError> {
        let head = Request::post("/images/load?quiet=1");
        outcome(self.send_body(head, archive).await?).await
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
        let head = Request::post(path).header("X-Registry-Auth", credentials);
        outcome(unless_stalled(self.send(head, Vec::new())).await??).await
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
}

async fn unless_stalled<T>(step: impl Future<Output = T>) -> Result<T, EngineError> {
    let ended = timeout(STALLED, step).await;
    ended.map_err(|_| EngineError::TimedOut(STALLED))
}

/// Reads the lines in which Docker reports its progress, and a failure.
async fn outcome(response: Response<Incoming>) -> Result<(), EngineError> {
    let mut lines = Lines::new(response.into_body(), MAX_EVENT_BYTES);
    while let Some(Ok(line)) = unless_stalled(lines.next()).await? {
        let progress: Value = serde_json::from_slice(&line).unwrap_or_default();
        if let Some(message) = progress["errorDetail"]["message"].as_str() {
            return Err(EngineError::Refused {
                message: message.to_owned(),
            });
        }
    }
    if lines.is_cut() {
        return Err(EngineError::Unreachable("its answer was cut".to_owned()));
    }
    Ok(())
}
