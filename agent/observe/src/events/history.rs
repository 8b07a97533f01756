//! Keeps events as lines of JSON in two rotating files, outside Raft and without flushes.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::sync::{broadcast, mpsc, oneshot};
use tracing::warn;
use weft_api::EventStream;
use weft_api::types::Event;
use weft_base::files::PRIVATE;
use weft_host::files::EVENT_HISTORY;

use super::{BACKLOG, resync, stamped};

/// Size at which the current file replaces the older one: about 10,000 events.
const FILE_BYTES: u64 = 4 << 20;
const QUEUE: usize = 10_000;
/// At most 2,000 events per second reach the disk, which Raft needs too.
const BATCH: usize = 100;
const PAUSE: Duration = Duration::from_millis(50);

/// The files with their current lengths, and a listener for all later events.
type Position = (Vec<(File, u64)>, broadcast::Receiver<Arc<Event>>);

enum HistoryRequest {
    Add(Box<Event>),
    Read(oneshot::Sender<io::Result<Position>>),
}

/// Handle of the task that writes the files.
#[derive(Clone, Debug)]
pub struct History {
    queue: mpsc::Sender<HistoryRequest>,
    /// Events that no file has, since the last mark of a gap.
    lost: Arc<AtomicU64>,
}

impl History {
    /// Starts the task for a data directory.
    pub fn start(dir: &Path) -> Self {
        let (queue, mut requests) = mpsc::channel(QUEUE);
        let history = Self {
            queue,
            lost: Arc::default(),
        };
        let mut writer = HistoryWriter {
            paths: EVENT_HISTORY.map(|name| dir.join(name)),
            followers: broadcast::Sender::new(BACKLOG),
            lost: history.lost.clone(),
            is_failing: false,
        };
        weft_base::task::spawn(weft_base::task::essential("event files", async move {
            let mut batch = Vec::new();
            while requests.recv_many(&mut batch, BATCH).await > 0 {
                let batch = std::mem::take(&mut batch);
                let Ok(done) = tokio::task::spawn_blocking(|| writer.handle(batch)).await else {
                    return;
                };
                writer = done;
                tokio::time::sleep(PAUSE).await;
            }
        }));
        history
    }

    /// Records an event with the current time.
    pub fn add(&self, event: Event) {
        self.add_with(|| Some(event));
    }

    /// Calls `event` only if the queue has room.
    pub fn add_with(&self, event: impl FnOnce() -> Option<Event>) {
        let Ok(room) = self.queue.try_reserve() else {
            self.lost.fetch_add(1, Ordering::Relaxed);
            return;
        };
        if let Some(event) = event() {
            room.send(HistoryRequest::Add(Box::new(stamped(Event {
                object: None,
                ..event
            }))));
        }
    }

    /// Returns all recorded events, and a listener for the following ones.
    pub async fn read(&self) -> io::Result<(EventStream, broadcast::Receiver<Arc<Event>>)> {
        let (sender, position) = oneshot::channel();
        // A failure drops the sender.
        let _ = self.queue.send(HistoryRequest::Read(sender)).await;
        let (files, listener) = position.await.map_err(io::Error::other)??;
        let lines = stream::iter(files).flat_map(|(file, len)| {
            let lines = BufReader::with_capacity(1 << 16, tokio::fs::File::from(file).take(len))
                .split(b'\n');
            stream::unfold(lines, |mut lines| async {
                Some((lines.next_segment().await.ok()??, lines))
            })
        });
        // A power loss or a full disk may cut a line; the mark of a gap follows it.
        Ok((
            lines
                .filter_map(async |line| serde_json::from_slice(&line).ok())
                .boxed(),
            listener,
        ))
    }
}

struct HistoryWriter {
    paths: [PathBuf; 2],
    followers: broadcast::Sender<Arc<Event>>,
    lost: Arc<AtomicU64>,
    is_failing: bool,
}

impl HistoryWriter {
    fn handle(mut self, batch: Vec<HistoryRequest>) -> Self {
        let (mut events, mut readers) = (Vec::new(), Vec::new());
        for request in batch {
            match request {
                HistoryRequest::Add(event) => events.push(*event),
                HistoryRequest::Read(reader) => readers.push(reader),
            }
        }
        let (lost, count) = (self.lost.swap(0, Ordering::Relaxed), events.len() as u64);
        if lost > 0 {
            let reason =
                format!("{lost} events are missing: they came too fast, or the disk failed");
            events.push(resync(events.last().map_or(0, |it| it.revision), &reason));
        }
        let written = self.append(&events);
        if let Err(error) = &written {
            self.lost.fetch_add(lost + count, Ordering::Relaxed);
            if !self.is_failing {
                warn!(%error, "cannot write the history of events");
            }
        }
        self.is_failing = written.is_err();
        for event in events {
            let _ = self.followers.send(Arc::new(event));
        }
        for reader in readers {
            let files = self.paths.iter().filter(|path| path.exists());
            let files: io::Result<_> = files
                .map(|path| Ok((File::open(path)?, path.metadata()?.len())))
                .collect();
            let _ = reader.send(files.map(|files| (files, self.followers.subscribe())));
        }
        self
    }

    fn append(&self, events: &[Event]) -> io::Result<()> {
        let [older, current] = &self.paths;
        if events.is_empty() {
            return Ok(());
        }
        if current
            .metadata()
            .is_ok_and(|file| file.len() >= FILE_BYTES)
        {
            fs::rename(current, older)?;
        }
        let mut file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .mode(PRIVATE)
            .open(current)?;
        let mut last = *b"\n";
        file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
        let mut lines = Vec::from_iter((last != *b"\n").then_some(b'\n'));
        for event in events {
            serde_json::to_writer(&mut lines, event)?;
            lines.push(b'\n');
        }
        file.write_all(&lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn recorded(history: &History) -> Vec<Event> {
        history.read().await.unwrap().0.collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn space_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let history = History::start(dir.path());
        (0..5000).for_each(|revision| history.add(resync(revision, &"x".repeat(3000))));
        let revisions: Vec<_> = recorded(&history)
            .await
            .iter()
            .map(|it| it.revision)
            .collect();
        assert!((1300..2800).contains(&revisions.len()));
        assert_eq!(revisions, Vec::from_iter(revisions[0]..5000));
        assert_eq!(dir.path().read_dir().unwrap().count(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn excess_is_marked_after_a_cut_line() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("events"), b"{\"revision\":\xff").unwrap();
        let history = History::start(dir.path());
        (0..QUEUE + 7).for_each(|_| history.add(resync(1, "")));
        let events = recorded(&history).await;
        assert_eq!(events.len(), QUEUE + 1);
        assert!(
            events
                .iter()
                .flat_map(|it| &it.reason)
                .any(|text| text.starts_with("7 events are missing"))
        );
    }
}
