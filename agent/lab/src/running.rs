//! Helper processes that run in parallel with the caller and report a result at the end.

use std::io::Read;
use std::marker::PhantomData;
use std::process::{Child, Command, Stdio};

use serde::de::DeserializeOwned;

use crate::LabError;

/// A running helper. It exits when its standard input closes, and reports a `T`.
#[derive(Debug)]
pub struct RunningHelper<T> {
    child: Child,
    what: String,
    report: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> RunningHelper<T> {
    /// Starts a command that prints its report before it exits.
    pub(crate) fn spawn(mut command: Command, what: String) -> Result<Self, LabError> {
        let child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(LabError::io(format!("cannot start {what}")))?;
        Ok(Self {
            child,
            what,
            report: PhantomData,
        })
    }

    /// Waits for the helper's first line, which reports that it has started.
    ///
    /// # Errors
    /// The helper exits before this line.
    pub(crate) fn wait_ready(&mut self) -> Result<(), LabError> {
        let what = format!("cannot read the output of {}", self.what);
        let Some(out) = &mut self.child.stdout else {
            return Ok(());
        };
        let mut byte = [0];
        loop {
            // Reads the line only: the report follows it.
            match out.read(&mut byte).map_err(LabError::io(what.as_str()))? {
                0 => return Err(LabError::Refused(format!("{} has ended", self.what))),
                _ if byte == *b"\n" => return Ok(()),
                _ => {}
            }
        }
    }

    /// Closes the helper's standard input, which stops an endless one, waits until it exits, and
    /// returns its report.
    ///
    /// # Errors
    /// There is no report; the error contains the helper's error output.
    pub fn finish(mut self) -> Result<T, LabError> {
        drop(self.child.stdin.take());
        let failed =
            |error| LabError::io(format!("cannot read the output of {}", self.what))(error);
        let (mut out, mut said) = (String::new(), String::new());
        // A report is one short line, so neither pipe fills up while the other is read.
        if let Some(pipe) = &mut self.child.stdout {
            pipe.read_to_string(&mut out).map_err(failed)?;
        }
        if let Some(pipe) = &mut self.child.stderr {
            pipe.read_to_string(&mut said).map_err(failed)?;
        }
        self.child.wait().map_err(failed)?;
        weft_base::json::parse(&out)
            .map_err(|_| LabError::Refused(format!("{}: {}", self.what, said.trim())))
    }
}

impl<T> Drop for RunningHelper<T> {
    fn drop(&mut self) {
        // Closing standard input stops an endless helper.
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}
