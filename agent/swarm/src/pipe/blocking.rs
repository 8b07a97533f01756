//! Lets a blocking thread use a pipe.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Cut, Pipe, Reader, Writer};

/// Time after which a peer that sends nothing counts as lost.
const SILENCE: Duration = Duration::from_mins(10);

/// Dropping it makes the [`Output`] fail.
pub(crate) struct Input {
    reader: Reader,
    /// `None` after the end.
    rest: Option<Bytes>,
    waiter: Waiter,
    _guard: DropGuard,
}

/// Dropping it before a flush makes the [`Input`] fail.
pub(crate) struct Output {
    writer: Writer,
    waiter: Waiter,
    is_flushed: bool,
    /// Time for which the peer may read nothing. By default, there is no limit.
    pub(crate) patience: Duration,
}

#[derive(Clone)]
struct Waiter {
    runtime: Handle,
    closed: CancellationToken,
}

/// Returns the halves of a pipe. Both fail once the guard is dropped, so that their thread ends with its task.
pub(crate) fn split(Pipe { writer, reader }: Pipe) -> (Input, Output, DropGuard) {
    let (input, guard) = input(reader);
    let output = Output {
        writer,
        waiter: input.waiter.clone(),
        is_flushed: false,
        patience: Duration::MAX,
    };
    (input, output, guard)
}

/// Like [`split`], for one half.
pub(crate) fn input(reader: Reader) -> (Input, DropGuard) {
    let closed = CancellationToken::new();
    let input = Input {
        reader,
        rest: Some(Bytes::new()),
        waiter: Waiter {
            runtime: Handle::current(),
            closed: closed.clone(),
        },
        _guard: closed.clone().drop_guard(),
    };
    (input, closed.drop_guard())
}

impl Waiter {
    fn wait<T>(
        &self,
        limit: Duration,
        step: impl Future<Output = Result<T, Cut>>,
    ) -> io::Result<T> {
        self.runtime.block_on(async {
            let result = tokio::select! {
                biased;
                () = self.closed.cancelled() => Err(ErrorKind::BrokenPipe),
                result = step => result.map_err(|Cut| ErrorKind::BrokenPipe),
                () = tokio::time::sleep(limit) => Err(ErrorKind::TimedOut),
            };
            // A buffered writer would wait once more when it is dropped.
            if matches!(result, Err(ErrorKind::TimedOut)) {
                self.closed.cancel();
            }
            Ok(result?)
        })
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.as_ref().is_some_and(Bytes::is_empty) {
            self.rest = self.waiter.wait(SILENCE, self.reader.read())?;
        }
        self.rest
            .as_mut()
            .map_or(Ok(0), |rest| rest.reader().read(buffer))
    }
}

impl Output {
    /// Sends the end of the data.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.waiter.wait(self.patience, async {
            self.writer.finish().await;
            Ok(())
        })
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_flushed = false;
        self.waiter.wait(self.patience, self.writer.write(bytes))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.is_flushed = true;
        Ok(())
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if !self.is_flushed {
            self.waiter.closed.cancel();
        }
    }
}
