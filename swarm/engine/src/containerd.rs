//! Reads the content store of the containerd that keeps Docker's images (gRPC service `containerd.services.content.v1`).
//!
//! Docker's API shows an image's documents and origin only in the archive of `docker save`, which takes as long as a transfer.

use std::collections::HashMap;
use std::fmt::Display;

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
/// Status codes of gRPC.
const OK: &str = "0";
const NOT_FOUND: &str = "5";

/// A connection to the store.
pub struct ContentStore {
    client: SendRequest<Bytes>,
    namespace: String,
}

/// `InfoRequest` and `ReadContentRequest`.
#[derive(Message)]
struct Blob {
    #[prost(string, tag = "1")]
    digest: String,
}

#[derive(Message)]
struct InfoResponse {
    #[prost(message, tag = "1")]
    info: Option<Info>,
}

#[derive(Message)]
struct Info {
    #[prost(map = "string, string", tag = "5")]
    labels: HashMap<String, String>,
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
        let (client, connection) = h2::client::handshake(stream).await.map_err(failed)?;
        weft_base::task::spawn(connection);
        let namespace = namespace.to_owned();
        Ok(ContentStore { client, namespace })
    }
}

impl ContentStore {
    /// Returns the labels of a blob; `None` if the store lacks it.
    pub async fn labels(
        &self,
        digest: &str,
    ) -> Result<Option<HashMap<String, String>>, EngineError> {
        let answers = self.call::<InfoResponse>("Info", digest).await?;
        let info = answers.and_then(|mut all| all.pop()?.info);
        Ok(info.map(|info| info.labels))
    }

    /// Returns a small blob; `None` if the store lacks it.
    pub async fn read(&self, digest: &str) -> Result<Option<Vec<u8>>, EngineError> {
        let parts = self.call::<ReadContentResponse>("Read", digest).await?;
        Ok(parts.map(|all| all.into_iter().flat_map(|part| part.data).collect()))
    }

    async fn call<T: Message + Default>(
        &self,
        method: &str,
        digest: &str,
    ) -> Result<Option<Vec<T>>, EngineError> {
        let answer = timeout(TIMEOUT, self.exchange(method, digest)).await;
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
        digest: &str,
    ) -> Result<(BytesMut, HeaderMap), EngineError> {
        let message = Blob {
            digest: digest.to_owned(),
        }
        .encode_to_vec();
        let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        let request = Request::post(format!(
            "http://containerd/containerd.services.content.v1.Content/{method}"
        ))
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
                    "{digest} has more than {ANSWER_BYTES} bytes"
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
