//! Runs a probe on a host and exchanges lines with it.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Stdio};

use anyhow::{Context, Result, ensure};
use weft_test_netns::tools;

use crate::cluster::Cluster;
use crate::weft::probe_exe;

/// A running probe.
pub struct Talk {
    child: Child,
    lines: BufReader<ChildStdout>,
}

impl Talk {
    /// Starts a probe on a host (h1 is 1), prefixed by `through` (`nsenter ..`, `weft exec .. --`),
    /// and waits until it prints `ready`.
    pub fn start(cluster: &Cluster, host: usize, through: &[&str], args: &[&str]) -> Result<Self> {
        let mut talk = Self::begin(cluster, host, through, args)?;
        let first = talk.line()?;
        ensure!(
            first == "ready",
            "probe {args:?} on h{host}: {first:?} instead of ready"
        );
        Ok(talk)
    }

    /// Starts a probe without waiting for `ready`.
    pub fn begin(cluster: &Cluster, host: usize, through: &[&str], args: &[&str]) -> Result<Self> {
        let probe = probe_exe()?;
        let probe = probe.to_str().context("a path that is not UTF-8")?;
        let argv: Vec<&str> = through
            .iter()
            .copied()
            .chain([probe])
            .chain(args.iter().copied())
            .collect();
        tools::check(&argv.join(" "))?;
        let (program, args) = argv.split_first().context("no program")?;
        let mut command = cluster.host(host)?.command(program);
        command
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let lines = BufReader::new(child.stdout.take().context("no stdout")?);
        Ok(Self { child, lines })
    }

    /// Returns the next line of its output.
    pub fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        let read = self.lines.read_line(&mut line)?;
        ensure!(read > 0, "a probe ended early: {:?}", self.child.wait()?);
        Ok(line.trim_end().to_owned())
    }

    /// Returns its last line and waits until it exits.
    pub fn last_line(mut self) -> Result<String> {
        let line = self.line()?;
        self.child.wait()?;
        Ok(line)
    }

    /// Has the probe send a request and returns the name of the server that answers.
    pub fn ask(&mut self) -> Result<String> {
        self.tell()?;
        let line = self.line()?;
        ensure!(!line.starts_with("failed: "), "{line}");
        Ok(name_of(&line))
    }

    /// Sends an empty line: the signal to continue.
    pub fn tell(&mut self) -> Result<()> {
        self.send("")
    }

    /// Sends a line.
    pub fn send(&mut self, line: &str) -> Result<()> {
        let stdin = self.child.stdin.as_mut().context("no stdin")?;
        stdin.write_all(format!("{line}\n").as_bytes())?;
        Ok(stdin.flush()?)
    }
}

impl Drop for Talk {
    fn drop(&mut self) {
        // The probe exits when its input closes, or is killed.
        drop(self.child.stdin.take());
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Extracts the server's name from an answer.
pub(crate) fn name_of(line: &str) -> String {
    line.split(' ').next().unwrap_or_default().to_owned()
}
