//! Shares one stream of the agent among all browsers, while any of them polls.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use weft_api::exit::CliError;
use weft_base::mutex::lock;

/// Time without a request after which the stream ends.
const IDLE: Duration = Duration::from_secs(60);
/// Pause that marks the end of a backlog.
const QUIET: Duration = Duration::from_millis(200);

type Items<T> = BoxStream<'static, Result<T, CliError>>;

/// The latest items of a stream.
pub(crate) struct Feed<T> {
    keep: usize,
    items: tokio::sync::Mutex<watch::Receiver<VecDeque<T>>>,
    polled: Arc<Mutex<Instant>>,
}

impl<T: Clone + Send + Sync + 'static> Feed<T> {
    pub(crate) fn new(keep: usize) -> Self {
        Self {
            keep,
            items: watch::channel(VecDeque::new()).1.into(),
            polled: Arc::new(Instant::now().into()),
        }
    }

    /// Awaits `open` unless the stream is running.
    async fn poll(
        &self,
        open: impl Future<Output = Result<Items<T>, CliError>>,
    ) -> Result<watch::Receiver<VecDeque<T>>, CliError> {
        *lock(&self.polled) = Instant::now();
        let mut items = self.items.lock().await;
        if items.has_changed().is_ok() {
            return Ok(items.clone());
        }
        let (mut stream, sender) = (open.await?, watch::Sender::default());
        *items = sender.subscribe();
        let (keep, polled) = (self.keep, self.polled.clone());
        let end = move || *lock(&polled) + IDLE;
        weft_base::task::spawn(async move {
            while Instant::now() < end() {
                let item = tokio::select! {
                    item = stream.next() => item,
                    () = sleep_until(end()) => continue,
                };
                let Some(Ok(item)) = item else { return };
                sender.send_modify(|items| {
                    items.push_back(item);
                    items.drain(..items.len().saturating_sub(keep));
                });
            }
        });
        Ok(items.clone())
    }

    /// As [`poll`](Self::poll), but lets a new stream deliver its backlog.
    pub(crate) async fn all(
        &self,
        open: impl Future<Output = Result<Items<T>, CliError>>,
    ) -> Result<VecDeque<T>, CliError> {
        let mut items = self.poll(open).await?;
        let (is_new, end) = (items.borrow().is_empty(), Instant::now() + 10 * QUIET);
        while is_new
            && Instant::now() < end
            && matches!(timeout(QUIET, items.changed()).await, Ok(Ok(())))
        {}
        Ok(items.borrow().clone())
    }

    /// As [`poll`](Self::poll), but waits for an item.
    pub(crate) async fn latest(
        &self,
        open: impl Future<Output = Result<Items<T>, CliError>>,
    ) -> Result<T, CliError> {
        let mut items = self.poll(open).await?;
        let items = items.wait_for(|items| !items.is_empty()).await;
        items
            .ok()
            .and_then(|items| items.back().cloned())
            .ok_or_else(|| CliError::failed("the agent stopped"))
    }
}
