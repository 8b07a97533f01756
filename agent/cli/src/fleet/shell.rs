//! A process, usually `ssh`, whose standard input and output lead to `sh` on a host.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use weft_base::mutex::lock;

use super::step::{HEARTBEAT, LINE_MAX};

/// Number and length of the last lines that explain a failure.
const REMARKS_MAX: usize = 4;
const REMARK_CHARS: usize = 300;
/// Time limit for the last lines after the end of the output.
const LAST_WORDS: Duration = Duration::from_secs(2);
/// Time limit for a host to finish its step and to clean up.
const CLOSE: Duration = Duration::from_secs(120);

/// The last lines that are no answers.
type Remarks = Arc<Mutex<VecDeque<String>>>;

/// A running shell. All methods may be cancelled.
#[derive(Debug)]
pub(super) struct Shell {
    child: Child,
    input: mpsc::Sender<Input>,
    answers: mpsc::Receiver<String>,
    remarks: Remarks,
    errors: JoinHandle<()>,
}

#[derive(Debug)]
enum Input {
    Bytes(Arc<[u8]>),
    /// Send an empty line whenever there is nothing else.
    Heartbeats,
}

impl Shell {
    /// Starts a command. Lines of its output that begin with `mark` and a space are answers.
    pub(super) fn start(command: &mut Command, mark: &str) -> io::Result<Self> {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn()?;
        let pipes = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (Some(stdin), Some(stdout), Some(stderr)) = pipes else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let (input, queued) = mpsc::channel(1);
        let (sender, answers) = mpsc::channel(1);
        let remarks = Remarks::default();
        tokio::spawn(write(stdin, queued));
        tokio::spawn(read(
            stdout,
            Some((format!("{mark} "), sender)),
            remarks.clone(),
        ));
        Ok(Self {
            child,
            input,
            answers,
            errors: tokio::spawn(read(stderr, None, remarks.clone())),
            remarks,
        })
    }

    /// Queues bytes for the shell's input. [`Self::answer`] reports a failure.
    pub(super) async fn send(&self, bytes: impl Into<Arc<[u8]>>) {
        let _ = self.input.send(Input::Bytes(bytes.into())).await;
    }

    /// Sends an empty line whenever the input was idle for [`HEARTBEAT`].
    pub(super) async fn keep_alive(&self) {
        let _ = self.input.send(Input::Heartbeats).await;
    }

    /// Returns the next answer, without its mark. The error has the last words of `ssh` and the host.
    pub(super) async fn answer(&mut self, limit: Duration) -> Result<String, String> {
        match timeout(limit, self.answers.recv()).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err(self.last_words().await),
            Err(_) => {
                let remarks = lock(&self.remarks);
                let last = remarks.back().map(|line| format!(" after: {line}"));
                Err(format!(
                    "no response within {} s{}",
                    limit.as_secs(),
                    last.unwrap_or_default()
                ))
            }
        }
    }

    /// Forgets what the host has printed so far, such as a banner.
    pub(super) fn forget_remarks(&self) {
        lock(&self.remarks).clear();
    }

    /// Returns why the process is ending.
    pub(super) async fn last_words(&mut self) -> String {
        if !self.errors.is_finished() {
            let _ = timeout(LAST_WORDS, &mut self.errors).await;
        }
        let remarks: Vec<String> = lock(&self.remarks).iter().cloned().collect();
        if !remarks.is_empty() {
            return remarks.join(" ");
        }
        match timeout(LAST_WORDS, self.child.wait()).await {
            Ok(Ok(status)) => format!("the connection has ended ({status})"),
            _ => "the connection has ended".to_owned(),
        }
    }

    /// Ends the input, and waits for the end of the process.
    pub(super) async fn close(mut self) {
        drop((self.input, self.answers));
        let _ = timeout(CLOSE, self.child.wait()).await;
    }
}

async fn write(mut stdin: ChildStdin, mut queued: mpsc::Receiver<Input>) -> io::Result<()> {
    let mut has_heartbeats = false;
    loop {
        match timeout(HEARTBEAT, queued.recv()).await {
            Ok(Some(Input::Bytes(bytes))) => stdin.write_all(&bytes).await?,
            Ok(Some(Input::Heartbeats)) => has_heartbeats = true,
            Ok(None) => return Ok(()),
            Err(_) if has_heartbeats => stdin.write_all(b"\n").await?,
            Err(_) => {}
        }
    }
}

/// Sorts lines into answers and remarks, until the end of the stream or an overlong line.
async fn read(
    pipe: impl AsyncRead + Unpin,
    answers: Option<(String, mpsc::Sender<String>)>,
    remarks: Remarks,
) {
    let mut pipe = BufReader::new(pipe);
    loop {
        let mut bytes = Vec::new();
        let read = (&mut pipe)
            .take(LINE_MAX as u64)
            .read_until(b'\n', &mut bytes)
            .await;
        if !matches!(read, Ok(1..LINE_MAX)) {
            return;
        }
        let line = String::from_utf8_lossy(&bytes);
        if let Some((mark, sender)) = &answers
            && let Some(answer) = line.strip_prefix(mark)
        {
            // After the end of the conversation, the host must still be able to write.
            let _ = sender.send(answer.trim_end().to_owned()).await;
            continue;
        }
        let line = line.trim().trim_start_matches("weft: ");
        if line.contains(char::is_alphanumeric) && !line.starts_with("Warning: Permanently added") {
            let mut remarks = lock(&remarks);
            if remarks.len() == REMARKS_MAX {
                remarks.pop_front();
            }
            remarks.push_back(line.chars().take(REMARK_CHARS).collect());
        }
    }
}

/// Quotes a word for a shell, if necessary.
pub(super) fn quoted(word: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "@%+:,./_-".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.into();
    }
    format!("'{}'", word.replace('\'', r"'\''")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    async fn run(script: &str) -> Shell {
        let shell = Shell::start(Command::new("sh").kill_on_drop(true), "MARK").unwrap();
        shell.send(format!("{script}\n").into_bytes()).await;
        shell
    }

    #[tokio::test]
    async fn only_marked_lines_are_answers() {
        let mut shell = run("echo Log in as ubuntu; echo ' MARK no'; echo MARK yes; exit 3").await;
        assert_eq!(shell.answer(LIMIT).await.unwrap(), "yes");
        assert_eq!(
            shell.answer(LIMIT).await.unwrap_err(),
            "Log in as ubuntu MARK no"
        );
        let silent = run("exit 4").await.answer(LIMIT).await.unwrap_err();
        assert!(silent.contains("exit status: 4"), "{silent}");
    }

    #[tokio::test]
    async fn slow_and_talkative_hosts_are_given_up() {
        let slow = run("exec sleep 60").await.answer(Duration::ZERO).await;
        assert_eq!(slow.unwrap_err(), "no response within 0 s");
        let endless = run("exec cat /dev/zero").await.answer(LIMIT).await;
        assert!(!endless.unwrap_err().contains("no response"));
    }

    #[tokio::test]
    async fn quoted_words_survive_the_shell() {
        for word in ["a 'b' \"$HOME\";\\", "root@h1", "~", "a=b", "*"] {
            let mut shell = run(&format!("printf 'MARK %s\\n' {}", quoted(word))).await;
            assert_eq!(shell.answer(LIMIT).await.unwrap(), word);
        }
    }
}
