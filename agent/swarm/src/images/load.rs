//! Loads a verified archive into this host's Docker.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio::task::JoinError;
use weft_engine::{Engine, EngineError};
use weft_model::workload::ImagePin;
use weft_tasks::image::import::{Import, Present};

use super::{Failure, Parts, local};
use crate::shared::{Shared, random};

/// Returns the multiple of its files that Docker needs to load an image: it stores them, and then unpacks them.
pub(super) fn growth(pin: &ImagePin) -> u64 {
    let is_compressed = pin.layers.iter().any(|layer| layer.blob != layer.diff_id);
    if is_compressed { 4 } else { 2 }
}

/// Stores an image under `tag`. The archive may omit the `present` files.
pub(super) async fn load(
    shared: &Shared,
    tag: &str,
    pin: &ImagePin,
    present: &Present,
    archive: Parts<'_>,
) -> Result<(), Failure> {
    let attempt = u128::from_le_bytes(random().map_err(|error| error.message)?);
    let (sender, loading) = begin(shared.engine.clone());
    let feeding = feed(Import::new(pin, present, attempt), tag, archive, sender);
    // Docker also fails after a failed transfer, but that is only the consequence.
    let loaded = tokio::select! {
        biased;
        Err(failure) = feeding => return Err(failure),
        loaded = shared.unless_hung(loading) => loaded,
    };
    // After a prune during the transfer, the classic store fails, and containerd's tags an image with gaps.
    let (sent, now) = (present.lacks(pin), local::present(shared, pin).await?);
    if now.lacks(pin).iter().any(|file| !sent.contains(file)) {
        // The tag may not exist.
        let _ = shared.engine.remove_image(tag).await;
        let why = "its other layers were removed during the transfer";
        return Err(Failure::Here(why.to_owned()));
    }
    Ok(loaded?)
}

/// If Docker stops reading, its answer tells why.
async fn feed(
    mut import: Import<'_>,
    tag: &str,
    mut archive: Parts<'_>,
    docker: mpsc::Sender<Bytes>,
) -> Result<(), Failure> {
    while let Some(part) = archive.try_next().await? {
        for output in import.feed(part)? {
            if docker.send(output).await.is_err() {
                return Ok(());
            }
        }
        // Hashing takes time, and Raft has the same threads.
        tokio::task::yield_now().await;
    }
    let _ = docker.send(import.finish(tag)?).await;
    Ok(())
}

/// Begins `docker load`, whose archive ends with the sender. The request is never abandoned, because containerd would then
/// keep the partial files for hours.
fn begin(
    engine: Engine,
) -> (
    mpsc::Sender<Bytes>,
    impl Future<Output = Result<(), EngineError>>,
) {
    let (sender, mut receiver) = mpsc::channel(2);
    let parts = stream::poll_fn(move |context| receiver.poll_recv(context));
    let archive = StreamBody::new(parts.map(|part| Ok::<_, Infallible>(Frame::data(part))));
    let task = weft_base::task::spawn(async move { engine.load(archive).await });
    let ended = |error: JoinError| Err(EngineError::Unreachable(error.to_string()));
    (sender, task.map(move |joined| joined.unwrap_or_else(ended)))
}
