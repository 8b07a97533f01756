//! Reads the output of this node's tasks, and formats it as Swarm's logs.

use std::sync::Arc;

use bytes::{Buf, BytesMut};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use http_body_util::BodyExt;
use serde::{Deserialize, Serialize};
use weft_base::http::segment;
use weft_engine::EngineError;

use crate::backend::Frames;
use crate::shared::Shared;

/// Length of the header of Docker's frames: stream, three zeros, length.
const HEADER: usize = 8;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
/// Length at which a terminal's line is split. Docker splits other lines at 16 KiB.
const LONGEST_LINE: usize = 64 << 10;

/// Docker sends each line by itself. This many travel together, if they are there.
const BATCH: usize = 32;

/// Opens a stream of [`Topic::TaskLogs`](weft_model::topic::Topic::TaskLogs).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogRequest {
    /// Each container with the text that precedes its lines.
    pub(crate) containers: Vec<(String, String)>,
    pub(crate) options: LogOptions,
}

/// Docker's parameters.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LogOptions {
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    pub(crate) follow: bool,
    pub(crate) timestamps: bool,
    pub(crate) since: String,
    pub(crate) tail: String,
    /// Clients expect no frames from a service with a terminal.
    pub(crate) is_raw: bool,
}

impl LogOptions {
    /// Inserts the details after a line's timestamp.
    fn frame(&self, stream: u8, details: &str, line: &[u8]) -> Vec<u8> {
        let space = if self.timestamps {
            line.iter().position(|byte| *byte == b' ')
        } else {
            None
        };
        let (time, text) = line.split_at(space.map_or(0, |at| at + 1));
        let length = (line.len() + details.len()) as u32;
        let header = [[stream, 0, 0, 0], length.to_be_bytes()].concat();
        [
            if self.is_raw { &[][..] } else { &header },
            time,
            details.as_bytes(),
            text,
        ]
        .concat()
    }

    /// Returns a line of weft's own.
    pub(crate) fn notice(&self, details: &str, text: &str) -> Vec<u8> {
        let time = self
            .timestamps
            .then(|| format!("{:.9} ", jiff::Timestamp::now()));
        let line = format!(
            "{}weft: {}\n",
            time.unwrap_or_default(),
            weft_tasks::short_line(text)
        );
        self.frame(STDERR, details, line.as_bytes())
    }
}

/// Merges the output of containers. Each item has whole frames.
pub(crate) fn read(shared: Arc<Shared>, request: LogRequest) -> Frames {
    let at_once = (!request.options.follow).then_some(weft_engine::REQUESTS);
    let outputs = stream::iter(request.containers).map(move |(container, details)| {
        let (shared, options) = (shared.clone(), request.options.clone());
        let opening = async move {
            match open(&shared, &container, details.clone(), options.clone()).await {
                Ok(frames) => frames,
                Err(EngineError::NotFound(_)) => stream::empty().boxed(),
                Err(error) => {
                    stream::iter([Ok(options.notice(&details, &format!("no logs: {error}")))])
                        .boxed()
                }
            }
        };
        opening.flatten_stream().boxed()
    });
    let batches = outputs.flatten_unordered(at_once).try_ready_chunks(BATCH);
    batches
        .map_ok(|batch| batch.concat())
        .map_err(|error| error.1)
        .boxed()
}

async fn open(
    shared: &Shared,
    id: &str,
    details: String,
    options: LogOptions,
) -> Result<Frames, EngineError> {
    let container = shared.unless_hung(shared.engine.container(id)).await?;
    shared
        .task_of(&container.name, &container.config.labels)
        .ok_or_else(|| EngineError::NotFound(String::new()))?;
    let LogOptions {
        stdout,
        stderr,
        follow,
        timestamps,
        ..
    } = options;
    let path = format!(
        "/containers/{}/logs?stdout={stdout}&stderr={stderr}&follow={follow}&timestamps={timestamps}&since={}&tail={}",
        container.id,
        segment(&options.since),
        segment(&options.tail)
    );
    let body = shared.engine.stream(&path).await?.into_data_stream();
    let chunks = body.map_ok(Some).chain(stream::iter([Ok(None)]));
    let mut buffer = BytesMut::new();
    let frames = chunks.map_ok(move |chunk| {
        buffer.extend_from_slice(chunk.as_deref().unwrap_or_default());
        let lines = std::iter::from_fn(|| {
            if container.config.tty {
                terminal_line(&mut buffer, chunk.is_none())
            } else {
                framed_line(&mut buffer)
            }
        });
        lines
            .flat_map(|(stream, line)| options.frame(stream, &details, &line))
            .collect()
    });
    Ok(frames.map_err(|error| error.to_string()).boxed())
}

fn framed_line(buffer: &mut BytesMut) -> Option<(u8, BytesMut)> {
    let [stream, _, _, _, length @ ..] = *buffer.first_chunk::<HEADER>()?;
    let length = u32::from_be_bytes(length) as usize;
    (buffer.len() - HEADER >= length).then(|| {
        buffer.advance(HEADER);
        (stream.min(STDERR), buffer.split_to(length))
    })
}

fn terminal_line(buffer: &mut BytesMut, has_ended: bool) -> Option<(u8, BytesMut)> {
    // Text without a line break must neither be lost at the end, nor fill the memory.
    let is_due = (has_ended && !buffer.is_empty()) || buffer.len() > LONGEST_LINE;
    let rest = is_due.then_some(buffer.len());
    let length = buffer
        .iter()
        .position(|byte| *byte == b'\n')
        .map(|at| at + 1)
        .or(rest)?;
    Some((STDOUT, buffer.split_to(length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_follow_the_timestamp() {
        let options = LogOptions {
            timestamps: true,
            ..LogOptions::default()
        };
        assert_eq!(
            options.frame(2, "k=v ", b"T a b\n"),
            b"\x02\0\0\0\0\0\0\x0aT k=v a b\n"
        );
        let raw = LogOptions {
            is_raw: true,
            ..LogOptions::default()
        };
        assert_eq!(raw.frame(1, "k=v ", b"a b\n"), b"k=v a b\n");
    }

    #[test]
    fn incomplete_lines_wait() {
        let mut buffer = BytesMut::from(&b"\x01\0\0\0\0\0\0\x02a\n\x02\0\0\0\0\0\0\x02b"[..]);
        assert_eq!(framed_line(&mut buffer), Some((1, "a\n".into())));
        assert_eq!(framed_line(&mut buffer), None);
        let mut buffer = BytesMut::from("a\nb");
        assert_eq!(terminal_line(&mut buffer, false), Some((1, "a\n".into())));
        assert_eq!(terminal_line(&mut buffer, false), None);
        assert_eq!(terminal_line(&mut buffer, true), Some((1, "b".into())));
    }
}
