//! Reads the content store of the containerd that keeps Docker's images (gRPC service `containerd.services.content.v1`).
//!
//! Docker's API shows an image's documents and origin only in the archive of `docker save`, which takes as long as a transfer.

use std::collections::HashMap;
use std::fmt::Display;
use std::ops::Range;
use std::path::PathBuf;

use bytes::{Buf, Bytes, BytesMut};
use h2::client::SendRequest;
use hyper::header::{CONTENT_TYPE, TE};
use hyper::{HeaderMap, Request};
use prost::Message;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::{Engine, EngineError, TIMEOUT};

/// Precedes each message: a flag for compression, and the length.
const PREFIX_BYTES: usize = 5;
/// Largest answer. Registries accept no larger manifest.
const ANSWER_BYTES: usize = 5 << 20;
/// The default of 64 KiB would slow down the reading of layers.
const WINDOW: u32 = 2 << 20;
/// Status codes of gRPC.
const OK: &str = "0";
const NOT_FOUND: &str = "5";

/// A connection to the store.
pub struct ContentStore {
    client: SendRequest<Bytes>,
    namespace: String,
}

/// `InfoRequest`, `ReadContentRequest`, `ListContentRequest` and `PluginsRequest`.
#[derive(Message)]
struct Query {
    /// A digest, or a filter.
    #[prost(string, tag = "1")]
    subject: String,
    #[prost(uint64, tag = "2")]
    offset: u64,
    /// 0 reads to the end.
    #[prost(uint64, tag = "3")]
    size: u64,
}

/// `InfoResponse` and `ListContentResponse`.
#[derive(Message)]
struct Blobs {
    #[prost(message, repeated, tag = "1")]
    blobs: Vec<BlobInfo>,
}

/// A file of the store.
#[derive(Message)]
pub struct BlobInfo {
    /// `sha256:HEX`.
    #[prost(string, tag = "1")]
    pub digest: String,
    /// In bytes.
    #[prost(uint64, tag = "2")]
    pub size: u64,
    /// They name its origin, among other things.
    #[prost(map = "string, string", tag = "5")]
    pub labels: HashMap<String, String>,
}

#[derive(Message)]
struct PluginsResponse {
    #[prost(message, repeated, tag = "1")]
    plugins: Vec<Plugin>,
}

#[derive(Message)]
struct Plugin {
    #[prost(map = "string, string", tag = "5")]
    exports: HashMap<String, String>,
}

#[derive(Message)]
struct ReadContentResponse {
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

impl Engine {
    /// Connects to the containerd that Docker names.
    pub async fn content_store(&self) -> Result<ContentStore, EngineError> {
        let info: Value = self.get("/info", TIMEOUT).await?;
        let containerd = &info["Containerd"];
        let place = containerd["Address"].as_str();
        let Some((address, namespace)) = place.zip(containerd["Namespaces"]["Containers"].as_str())
        else {
            return Err(failed(
                "Docker does not name its socket; upgrade to Docker 27 or later",
            ));
        };
        let stream = UnixStream::connect(address).await;
        let stream = stream.map_err(|error| failed(format_args!("{address}: {error}")))?;
        let mut settings = h2::client::Builder::new();
        settings
            .initial_window_size(WINDOW)
            .initial_connection_window_size(WINDOW);
        let (client, connection) = settings.handshake(stream).await.map_err(failed)?;
        weft_base::task::spawn(connection);
        let namespace = namespace.to_owned();
        Ok(ContentStore { client, namespace })
    }
}

impl Query {
    fn of(subject: &str) -> Self {
        Self {
            subject: subject.to_owned(),
            ..Self::default()
        }
    }
}

impl ContentStore {
    /// Describes a blob; `None` if the store lacks it.
    pub async fn info(&self, digest: &str) -> Result<Option<BlobInfo>, EngineError> {
        let answers = self
            .call::<Blobs>("content.v1.Content/Info", Query::of(digest))
            .await?;
        Ok(answers.and_then(|mut all| all.pop()?.blobs.pop()))
    }

    /// Finds a blob that containerd has unpacked to this digest.
    pub async fn compressed(&self, digest: &str) -> Result<Option<BlobInfo>, EngineError> {
        let filter = format!(r#"labels."containerd.io/uncompressed"=="{digest}""#);
        let answers = self
            .call::<Blobs>("content.v1.Content/List", Query::of(&filter))
            .await?;
        Ok(answers.and_then(|mut all| all.pop()?.blobs.pop()))
    }

    /// Returns a small blob; `None` if the store lacks it.
    pub async fn read(&self, digest: &str) -> Result<Option<Vec<u8>>, EngineError> {
        self.read_part(Query::of(digest)).await
    }

    /// Returns a small part of a blob; `None` if the store lacks it.
    pub async fn read_range(
        &self,
        digest: &str,
        range: Range<u64>,
    ) -> Result<Option<Vec<u8>>, EngineError> {
        let query = Query {
            offset: range.start,
            size: range.end - range.start,
            ..Query::of(digest)
        };
        self.read_part(query).await
    }

    async fn read_part(&self, query: Query) -> Result<Option<Vec<u8>>, EngineError> {
        let parts = self
            .call::<ReadContentResponse>("content.v1.Content/Read", query)
            .await?;
        Ok(parts.map(|all| Vec::from_iter(all.into_iter().map(|part| part.data)).concat()))
    }

    /// Returns its directory.
    pub async fn root(&self) -> Result<Option<PathBuf>, EngineError> {
        let filter = Query::of(r#"type=="io.containerd.content.v1""#);
        let answers = self
            .call::<PluginsResponse>("introspection.v1.Introspection/Plugins", filter)
            .await?;
        let root = answers.and_then(|mut all| all.pop()?.plugins.pop()?.exports.remove("root"));
        Ok(root.map(PathBuf::from))
    }

    async fn call<T: Message + Default>(
        &self,
        method: &str,
        query: Query,
    ) -> Result<Option<Vec<T>>, EngineError> {
        let answer = timeout(TIMEOUT, self.exchange(method, &query)).await;
        let (mut body, trailers) = answer.map_err(|_| EngineError::TimedOut(TIMEOUT))??;
        let text = |name| trailers.get(name).and_then(|value| value.to_str().ok());
        match text("grpc-status") {
            Some(OK) => {}
            Some(NOT_FOUND) => return Ok(None),
            _ => return Err(failed(text("grpc-message").unwrap_or("it has refused"))),
        }
        let mut messages = Vec::new();
        while let Some([_, length @ ..]) = body.first_chunk::<PREFIX_BYTES>() {
            let length = u32::from_be_bytes(*length) as usize;
            body.advance(PREFIX_BYTES);
            messages.push(T::decode(body.split_to(length.min(body.len()))).map_err(failed)?);
        }
        Ok(Some(messages))
    }

    /// Returns the body, and the headers that have the status.
    async fn exchange(
        &self,
        method: &str,
        query: &Query,
    ) -> Result<(BytesMut, HeaderMap), EngineError> {
        let message = query.encode_to_vec();
        let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        let request = Request::post(format!("http://containerd/containerd.services.{method}"))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .header("containerd-namespace", &self.namespace);
        let request = request.body(()).map_err(failed)?;
        let mut client = self.client.clone().ready().await.map_err(failed)?;
        let (response, mut output) = client.send_request(request, false).map_err(failed)?;
        output.send_data(framed.into(), true).map_err(failed)?;
        let (head, mut input) = response.await.map_err(failed)?.into_parts();
        let mut body = BytesMut::new();
        while let Some(part) = input.data().await.transpose().map_err(failed)? {
            input
                .flow_control()
                .release_capacity(part.len())
                .map_err(failed)?;
            body.extend_from_slice(&part);
            if body.len() > ANSWER_BYTES {
                return Err(failed(format_args!(
                    "{} has more than {ANSWER_BYTES} bytes",
                    query.subject
                )));
            }
        }
        // An answer without messages has no trailers.
        Ok((
            body,
            input
                .trailers()
                .await
                .map_err(failed)?
                .unwrap_or(head.headers),
        ))
    }
}

fn failed(why: impl Display) -> EngineError {
    EngineError::Refused {
        message: format!("cannot read containerd's image store: {why}"),
    }
}
