use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

use super::log::BoundedLog;

const CHUNK_BYTES: usize = 16 << 10;

/// Copies the output of a detached command to its log.
#[derive(Debug)]
pub(super) struct Output {
    /// `None` after the command has closed its end.
    pipe: Option<Receiver>,
    log: BoundedLog,
    chunk: Vec<u8>,
}

impl Output {
    /// # Errors
    /// If the log cannot be created. Must be called inside a tokio runtime.
    pub(super) fn new(pipe: OwnedFd, log: &Path) -> io::Result<Self> {
        Ok(Self {
            pipe: Some(Receiver::from_owned_fd(pipe)?),
            log: BoundedLog::create(log)?,
            chunk: vec![0; CHUNK_BYTES],
        })
    }

    /// Copies available output to the log, or waits for output. Cancel safe.
    pub(super) async fn pump(&mut self) {
        let Some(pipe) = &mut self.pipe else {
            return std::future::pending().await;
        };
        match pipe.read(&mut self.chunk).await {
            Ok(len) if len > 0 => self.write(len),
            _ => self.pipe = None,
        }
    }

    /// Copies the remaining output and ends the log with `line`.
    pub(super) fn end(mut self, line: &str) {
        while let Some(pipe) = &self.pipe {
            // tokio's `try_read` misses output that arrived after the runtime's last poll.
            match nix::unistd::read(pipe, &mut self.chunk) {
                Ok(len) if len > 0 => self.write(len),
                _ => self.pipe = None,
            }
        }
        let _ = self.log.append(format!("weft: {line}\n").as_bytes());
    }

    fn write(&mut self, len: usize) {
        // A full disk must not block the command.
        let _ = self.log.append(self.chunk.get(..len).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[tokio::test]
    async fn output_right_before_the_end_is_logged() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let (reader, mut writer) = io::pipe().unwrap();
        let output = Output::new(reader.into(), &log).unwrap();
        writer.write_all(b"last words\n").unwrap();
        // The open writer must not block the end.
        output.end("exited");
        let logged = std::fs::read_to_string(log).unwrap();
        assert_eq!(logged, "last words\nweft: exited\n");
    }
}
