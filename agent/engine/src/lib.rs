//! A client for the Docker Engine API.
//!
//! While Docker waits for its network plugin, it answers requests about networks and lists containers, but it blocks a
//! request to inspect the container concerned. While Docker starts containers during its own start, it answers no
//! requests at all. Requests from within a plugin call therefore have the short timeout [`DURING_CALL`].
//!
//! # Modules
//!
//! - `activation` determines whether a connection to Docker's socket would make systemd start Docker.
//! - `containerd` reads the files and labels of images in containerd's content store.
//! - `images` sends the requests about images.
//! - `labels` names the labels of tasks' containers and volumes.
//! - `messages` recognises Docker's error messages. No other module matches their text.
//! - `mounts` finds Docker's files if Docker has its own mount namespace.
//! - `objects` defines the objects of Docker's API, reduced to the fields that weft reads.
//! - `tasks` sends the requests that create and stop containers.
//! - `turns` limits concurrent requests. A stuck request stops counting, so that it cannot block other requests.

mod activation;
mod containerd;
mod images;
pub mod labels;
pub mod messages;
mod mounts;
pub mod objects;
mod tasks;
mod turns;

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use thiserror::Error;
use tokio::net::UnixStream;
use tokio::time::timeout;
use weft_base::http::{self, Lines, segment};
use weft_model::Labels;

use self::activation::Listener;
use self::objects::{Connection, Container, Event, Image, Info, Listed, Membership, Network};

pub use self::containerd::{BlobInfo, ContentStore};
pub use self::mounts::{Mounts, is_same_file};
pub use self::turns::Turns;

/// Timeout for questions during a call to the plugin.
pub const DURING_CALL: Duration = Duration::from_millis(500);
/// Timeout for everything else. Creating a network includes a call to the plugin.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent requests about single containers.
pub const REQUESTS: usize = 16;
/// Timeout for starting a container, which includes several calls to the plugin.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Time without progress after which a pull, or other work on a whole image, fails.
pub const STALLED: Duration = Duration::from_mins(10);
/// Maximum size of a response, for a host with thousands of containers.
pub const MAX_ANSWER_BYTES: usize = 64 << 20;
/// Maximum size of an event.
const MAX_EVENT_BYTES: usize = 1 << 20;

/// Client for Docker's socket, with one connection per request.
#[derive(Clone, Debug)]
pub struct Engine {
    socket: PathBuf,
    listener: Arc<Listener>,
}

/// Why a request to Docker failed.
#[derive(Debug, Error)]
pub enum EngineError {
    /// Docker is not running, or stopped while answering.
    #[error("cannot reach Docker: {0}")]
    Unreachable(String),
    /// Docker did not answer in time.
    #[error("Docker did not answer within {0:?}")]
    TimedOut(Duration),
    /// The object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// Docker refused the request for another reason.
    #[error("{message}")]
    Refused {
        /// Docker's reason.
        message: String,
    },
}

impl Engine {
    /// Creates a client without connecting.
    pub fn new(socket: PathBuf) -> Self {
        Self {
            listener: Arc::new(Listener::new(socket.clone())),
            socket,
        }
    }

    /// Succeeds if Docker answers a request that needs no lock and no other process.
    pub async fn ping(&self, limit: Duration) -> Result<(), EngineError> {
        self.ask(Method::GET, "/_ping", None, limit).await.map(drop)
    }

    /// Returns when the dockerd that has last answered was started, if that is known. Its API does not tell.
    pub fn started_at(&self) -> Option<SystemTime> {
        self.listener.holder_since()
    }

    /// Returns Docker's mounts. They count as those of this process unless it can see dockerd.
    pub async fn mounts(&self) -> Mounts {
        // This finds the current dockerd.
        self.listener.is_served().await;
        self.listener.process().map(Mounts::of).unwrap_or_default()
    }

    /// Lists all networks.
    pub async fn networks(&self) -> Result<Vec<Network>, EngineError> {
        self.get("/networks", TIMEOUT).await
    }

    /// Inspects a network by id or name.
    pub async fn network(&self, wanted: &str, limit: Duration) -> Result<Network, EngineError> {
        self.get(&format!("/networks/{}", segment(wanted)), limit)
            .await
    }

    /// Creates a network. Docker calls its plugin before it answers.
    pub async fn create_network(&self, body: &Value) -> Result<(), EngineError> {
        self.post("/networks/create", body).await.map(drop)
    }

    /// Removes a network. Docker refuses if running containers use it.
    pub async fn remove_network(&self, id: &str) -> Result<(), EngineError> {
        let path = format!("/networks/{}", segment(id));
        self.ask(Method::DELETE, &path, None, TIMEOUT)
            .await
            .map(drop)
    }

    /// Lists running and stopped containers that match a filter of `docker ps`.
    pub async fn containers(
        &self,
        filter: &str,
        value: &str,
        limit: Duration,
    ) -> Result<Vec<Listed>, EngineError> {
        let filters = json!({filter: [value]}).to_string();
        let path = format!("/containers/json?all=1&filters={}", segment(&filters));
        self.get(&path, limit).await
    }

    /// Lists the containers with a label that run, and pass their health check if they have one.
    pub async fn healthy(&self, label: &str) -> Result<Vec<Listed>, EngineError> {
        let filters =
            json!({"label": [label], "status": ["running"], "health": ["healthy", "none"]});
        let path = format!("/containers/json?filters={}", segment(&filters.to_string()));
        self.get(&path, TIMEOUT).await
    }

    /// Lists running and stopped containers that mount one of these files of the host.
    pub async fn binding(&self, files: &[PathBuf]) -> Result<Vec<Listed>, EngineError> {
        let mut all: Vec<Listed> = self.get("/containers/json?all=1", TIMEOUT).await?;
        all.retain(|container| container.binds_any(files));
        Ok(all)
    }

    /// Inspects a container. Blocks while Docker starts or stops it.
    pub async fn container(&self, id: &str) -> Result<Container, EngineError> {
        let path = format!("/containers/{}/json", segment(id));
        self.get(&path, TIMEOUT).await
    }

    /// Returns the labels of an image; none if it has been removed.
    pub async fn image_labels(&self, id: &str, limit: Duration) -> Result<Labels, EngineError> {
        let path = format!("/images/{}/json", segment(id));
        match self.get::<Image>(&path, limit).await {
            Err(EngineError::NotFound(_)) => Ok(Labels::new()),
            image => Ok(image?.config.labels),
        }
    }

    /// Returns the directory that has a directory for each container.
    pub async fn containers_dir(&self) -> Result<PathBuf, EngineError> {
        let info: Info = self.get("/info", TIMEOUT).await?;
        Ok(self.mounts().await.resolve(&info.root.join("containers")))
    }

    /// Returns the engine's part in a Swarm.
    pub async fn swarm(&self) -> Result<Membership, EngineError> {
        Ok(self.get::<Info>("/info", TIMEOUT).await?.swarm)
    }

    /// Connects a container to a network.
    pub async fn connect(
        &self,
        network: &str,
        container: &str,
        like: &Connection,
    ) -> Result<(), EngineError> {
        let path = format!("/networks/{}/connect", segment(network));
        let body = json!({
            "Container": container,
            "EndpointConfig": {"Aliases": like.aliases, "DriverOpts": like.options},
        });
        self.post(&path, &body).await.map(drop)
    }

    /// Starts a container.
    pub async fn start(&self, id: &str) -> Result<(), EngineError> {
        let path = format!("/containers/{}/start", segment(id));
        let started = self.ask(Method::POST, &path, None, START_TIMEOUT);
        started.await.map(drop)
    }

    /// Follows changes of networks and containers.
    pub async fn events(&self) -> Result<Events, EngineError> {
        let filters = json!({
            "type": ["network", "container"],
            "event": [
                "create", "connect", "disconnect", "destroy", "rename", "start", "kill", "die", "pause",
                "unpause", "health_status",
            ],
        });
        self.events_of(&filters).await
    }

    /// Follows the changes that match filters of `docker events`.
    pub async fn events_of(&self, filters: &Value) -> Result<Events, EngineError> {
        let path = format!("/events?filters={}", segment(&filters.to_string()));
        Ok(Events(Lines::new(
            self.stream(&path).await?,
            MAX_EVENT_BYTES,
        )))
    }

    /// Returns a response that arrives over time.
    pub async fn stream(&self, path: &str) -> Result<Incoming, EngineError> {
        let response = timeout(TIMEOUT, self.send(Request::get(path), Vec::new())).await;
        Ok(response
            .map_err(|_| EngineError::TimedOut(TIMEOUT))??
            .into_body())
    }

    /// Reads any object.
    pub async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        limit: Duration,
    ) -> Result<T, EngineError> {
        let body = self.ask(Method::GET, path, None, limit).await?;
        serde_json::from_slice(&body).map_err(|error| {
            EngineError::Unreachable(format!("unexpected response to {path}: {error}"))
        })
    }

    /// Creates or changes any object. Returns the answer, if there is one.
    pub async fn post(&self, path: &str, body: &Value) -> Result<Value, EngineError> {
        let answer = self.ask(Method::POST, path, Some(body), TIMEOUT).await?;
        Ok(serde_json::from_slice(&answer).unwrap_or_default())
    }

    async fn ask(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        limit: Duration,
    ) -> Result<Bytes, EngineError> {
        let head = Request::builder().method(method).uri(path);
        let body = body.map(Value::to_string).unwrap_or_default();
        let exchange = async { read(self.send(head, body.into_bytes()).await?).await };
        timeout(limit, exchange)
            .await
            .unwrap_or(Err(EngineError::TimedOut(limit)))
    }

    /// Returns the head of a successful response.
    async fn send(
        &self,
        head: hyper::http::request::Builder,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>, EngineError> {
        self.send_body(head, Full::new(Bytes::from(body))).await
    }

    async fn send_body(
        &self,
        head: hyper::http::request::Builder,
        body: impl Body<Data = Bytes, Error = Infallible> + Send + 'static,
    ) -> Result<Response<Incoming>, EngineError> {
        let unreachable = |error: io::Error| EngineError::Unreachable(error.to_string());
        if !self.listener.is_served().await {
            return Err(EngineError::Unreachable("it is stopped".to_owned()));
        }
        let stream = UnixStream::connect(&self.socket).await;
        let request = head
            .header(HOST, "docker")
            .header(CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|error| unreachable(io::Error::other(error)))?;
        let response = http::send(stream.map_err(unreachable)?, request)
            .await
            .map_err(|error| unreachable(io::Error::other(error)))?;
        // A container that is started or stopped already counts as success.
        if response.status().is_success() || response.status() == StatusCode::NOT_MODIFIED {
            return Ok(response);
        }
        let status = response.status();
        Err(refusal(status, &read(response).await?))
    }
}

fn refusal(status: StatusCode, body: &[u8]) -> EngineError {
    let message = serde_json::from_slice::<Value>(body).ok();
    let message = message.and_then(|body| Some(body.get("message")?.as_str()?.to_owned()));
    let message = message.unwrap_or_else(|| format!("Docker answered with status {status}"));
    if status == StatusCode::NOT_FOUND {
        EngineError::NotFound(message)
    } else {
        EngineError::Refused { message }
    }
}

async fn read(response: Response<Incoming>) -> Result<Bytes, EngineError> {
    let body = Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect();
    let body = body.await.map(http_body_util::Collected::to_bytes);
    body.map_err(|error| EngineError::Unreachable(error.to_string()))
}

/// Stream of Docker's events.
pub struct Events(Lines);

impl Events {
    /// Returns the next event, or `None` when Docker stops.
    pub async fn next(&mut self) -> Option<Event> {
        loop {
            let line = self.0.next().await?.ok()?;
            // Later versions may add kinds of events with other fields.
            if let Ok(event) = serde_json::from_slice(&line) {
                return Some(event);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::*;

    #[test]
    fn only_404_means_removed() {
        let of = |status| refusal(status, br#"{"message": "why"}"#);
        assert!(matches!(of(StatusCode::NOT_FOUND), EngineError::NotFound(why) if why == "why"));
        for status in [StatusCode::FORBIDDEN, StatusCode::INTERNAL_SERVER_ERROR] {
            assert!(
                matches!(of(status), EngineError::Refused { .. }),
                "{status}"
            );
        }
    }
}
