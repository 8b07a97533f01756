//! Reads the archive of `docker save`, always to its end.
//!
//! Docker 28 can crash when that client goes away early, because it then writes to a finished response.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::BodyExt;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::timeout;
use weft_engine::{Engine, EngineError, STALLED};

use super::Parts;
use crate::shared::Shared;

/// The next part, or `None` at the end.
type Next = Result<Option<Bytes>, EngineError>;

/// If it is dropped, a task discards the rest.
pub(super) struct Export(mpsc::Receiver<Next>);

impl Export {
    /// `place` is held for as long as Docker works.
    pub(super) fn begin<'a>(
        shared: &'a Shared,
        id: &str,
        place: OwnedSemaphorePermit,
    ) -> Parts<'a> {
        let is_stopping = shared.transfers.is_stopping.subscribe();
        let export = Self::of(shared.engine.clone(), id.to_owned(), is_stopping, place);
        let parts = stream::try_unfold(export, move |mut export| async move {
            let next = shared.unless_hung(export.next()).await?;
            Ok(next.map(|part| (part, export)))
        });
        parts.boxed()
    }

    fn of(
        engine: Engine,
        id: String,
        mut is_stopping: watch::Receiver<bool>,
        place: OwnedSemaphorePermit,
    ) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        weft_base::task::spawn(async move {
            let mut sender = Some(sender);
            let end = read(&engine, &id, &mut sender, &mut is_stopping).await;
            drop((place, is_stopping));
            if let Some(sender) = sender {
                let _ = sender.send(end.map(|()| None)).await;
            }
        });
        Self(receiver)
    }

    async fn next(&mut self) -> Next {
        let stopping = || Err(EngineError::Unreachable("the agent stops".to_owned()));
        self.0.recv().await.unwrap_or_else(stopping)
    }
}

/// Clears `sender` once the parts are unwanted.
async fn read(
    engine: &Engine,
    id: &str,
    sender: &mut Option<mpsc::Sender<Next>>,
    is_stopping: &mut watch::Receiver<bool>,
) -> Result<(), EngineError> {
    if *is_stopping.borrow() {
        *sender = None;
        return Ok(());
    }
    let mut archive = engine.save(id).await?.into_data_stream();
    loop {
        let next = timeout(STALLED, archive.try_next()).await;
        let next = next.map_err(|_| EngineError::TimedOut(STALLED))?;
        let Some(part) = next.map_err(|error| EngineError::Unreachable(error.to_string()))? else {
            return Ok(());
        };
        let Some(open) = sender else { continue };
        let is_wanted = tokio::select! {
            biased;
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => false,
            sent = open.send(Ok(Some(part))) => sent.is_ok(),
        };
        if !is_wanted {
            *sender = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn docker_can_finish_an_unwanted_archive() {
        for stops_agent in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let socket = dir.path().join("docker.sock");
            let listener = UnixListener::bind(&socket).unwrap();
            let docker = tokio::spawn(async move {
                let (mut stream, _) = listener.accept().await?;
                let _request = stream.read(&mut [0; 4096]).await?;
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9000000\r\n\r\n")
                    .await?;
                stream.write_all(&vec![0; 9_000_000]).await
            });
            let is_stopping = watch::Sender::new(false);
            let place = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
            let mut export = Export::of(
                Engine::new(socket),
                "a".to_owned(),
                is_stopping.subscribe(),
                place,
            );
            assert!(export.next().await.unwrap().is_some());
            is_stopping.send_replace(stops_agent);
            let _unread = stops_agent.then_some(export);
            docker.await.unwrap().unwrap();
            is_stopping.closed().await;
        }
    }
}
