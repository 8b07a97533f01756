//! A host that the command works on, with its connection and its progress.

use std::cell::{Cell, RefCell};
use std::io::{self, IsTerminal};
use std::net::IpAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use weft_api::types::{Advice, Finding, Severity};
use weft_base::terminal;
use weft_host::facts::now_ms;

use super::problems::problem;
use super::ssh::LOCALHOST;
use super::step::Step;
use super::transport::{Connection, Transport};
use super::verify::{self, Expected};
use super::{RETRY, VERIFY};
use crate::doctor::HostReport;

/// Pauses before the attempts to connect again. Firewalls often admit six connections in 30 seconds.
const RECONNECT: [Duration; 3] = [
    Duration::from_secs(1),
    Duration::from_secs(5),
    Duration::from_secs(15),
];

/// State of a host, in relation to the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HostState {
    Unchanged,
    /// A change has begun.
    Changing,
    /// The change is complete.
    New,
    /// The change was undone.
    Earlier,
    /// Neither, or unknown, for this reason.
    Other(String),
}

/// A reachable host that can run the package's program.
pub(super) struct Host<'a> {
    /// Name for messages: the destination without the user, or the node's name instead of an address.
    pub(super) name: String,
    pub(super) destination: &'a str,
    /// The host before any change.
    pub(super) before: HostReport,
    /// Difference to this machine's clock in milliseconds.
    pub(super) clock_ahead_ms: i64,
    pub(super) state: RefCell<HostState>,
    /// What the operator should know after a success.
    pub(super) warnings: RefCell<Vec<Finding>>,
    transport: &'a dyn Transport,
    connection: Mutex<Option<Box<dyn Connection>>>,
    /// Remaining attempts to connect again.
    attempts: Cell<&'static [Duration]>,
}

/// Returns a destination without its user.
pub(super) fn name(destination: &str) -> &str {
    let name = destination.strip_prefix("ssh://").unwrap_or(destination);
    name.rsplit_once('@').map_or(name, |(_, host)| host)
}

impl<'a> Host<'a> {
    /// Creates a host that is not connected yet.
    pub(super) fn new(transport: &'a dyn Transport, destination: &'a str) -> Self {
        Self {
            name: name(destination).to_owned(),
            destination,
            before: HostReport::default(),
            clock_ahead_ms: 0,
            state: RefCell::new(HostState::Unchanged),
            warnings: RefCell::default(),
            transport,
            connection: Mutex::default(),
            attempts: Cell::new(&RECONNECT),
        }
    }

    /// Connects and examines the host.
    pub(super) async fn open(&mut self) -> Result<(), Finding> {
        *self.connection.get_mut() = Some(self.transport.connect(self.destination).await?);
        let report = self.report().await;
        self.before = report.map_err(|reason| {
            problem(
                "ssh",
                format!("the host cannot be examined: {reason}"),
                "remove this cause",
            )
        })?;
        self.clock_ahead_ms = self.before.now_ms.saturating_sub(now_ms());
        let is_unnamed = self.name == LOCALHOST || self.name.parse::<IpAddr>().is_ok();
        if let Some(name) = self
            .before
            .status
            .as_ref()
            .and_then(|status| status.name.clone())
            .filter(|_| is_unnamed)
        {
            self.name = name;
        }
        self.progress("examined");
        Ok(())
    }

    /// Ends the connection, which removes the temporary files.
    pub(super) async fn close(&self) {
        let connection = self.connection.lock().await.take();
        if let Some(connection) = connection {
            connection.close().await;
        }
    }

    /// Performs a step. After a lost connection, it repeats the step on a new one.
    pub(super) async fn perform<T: DeserializeOwned>(&self, step: &Step) -> Result<T, String> {
        let mut connection = self.connection.lock().await;
        let mut reason = "it does not respond".to_owned();
        loop {
            if let Some(open) = connection.as_mut() {
                match open.perform(step).await {
                    Ok(answer) => {
                        return serde_json::from_value(answer?)
                            .map_err(|error| format!("invalid answer: {error}"));
                    }
                    Err(lost) => (*connection, reason) = (None, lost),
                }
            }
            let [pause, rest @ ..] = self.attempts.get() else {
                return Err(format!("the connection to the host is lost: {reason}"));
            };
            self.attempts.set(rest);
            self.progress(&format!("connecting again: {reason}"));
            sleep(*pause).await;
            match self.transport.connect(self.destination).await {
                Ok(mut new) => {
                    if matches!(step, Step::Init(_) | Step::Join(_)) {
                        // The host has undone the installation, unless it has joined. The step reports a failure.
                        let _ = new.perform(&self.installation(None)).await;
                    }
                    *connection = Some(new);
                }
                Err(problem) => reason = problem.message,
            }
        }
    }

    /// See [`Transport::targets`].
    pub(super) async fn ssh_targets(&self) -> Vec<IpAddr> {
        self.transport.targets(self.destination).await
    }

    /// Examines the host again.
    pub(super) async fn report(&self) -> Result<HostReport, String> {
        self.perform(&Step::Examine).await
    }

    /// Installs the package and starts its agent, which `protocol` limits.
    pub(super) async fn install(&self, protocol: Option<u16>) -> Result<(), String> {
        self.state.replace(HostState::Changing);
        let warnings: Vec<Advice> = self.perform(&self.installation(protocol)).await?;
        self.warnings
            .borrow_mut()
            .extend(warnings.into_iter().map(|advice| {
                Finding::new(Severity::Warning, "install", advice.reason, advice.remedy)
                    .of(&self.name)
            }));
        Ok(())
    }

    fn installation(&self, protocol: Option<u16>) -> Step {
        let replaces = self.before.installed.program.clone();
        Step::Install {
            replaces,
            protocol,
            explains: true,
        }
    }

    /// Undoes the changes, and determines the host's state from a new examination.
    pub(super) async fn revert(&self) -> HostState {
        self.state.replace(HostState::Changing);
        let is_upgrade = self.before.node().is_some();
        let program = self.before.installed.program.clone().filter(|_| is_upgrade);
        let reverted: Result<(), String> = self.perform(&Step::Revert { program }).await;
        let state = match (self.report().await, reverted) {
            (Ok(now), _) if now.is_current && now.node().is_some() => HostState::New,
            (Ok(now), Ok(())) if now.installed == self.before.installed => HostState::Earlier,
            (Ok(_), Ok(())) => HostState::Other(
                "its program, unit or configuration differs from before".to_owned(),
            ),
            (Ok(_), Err(reason)) => {
                HostState::Other(format!("its previous state cannot be restored: {reason}"))
            }
            (Err(reason), _) => HostState::Other(format!(
                "its state is unknown ({reason}); a host undoes an unfinished change by itself"
            )),
        };
        self.progress(if state == HostState::Earlier {
            "reverted"
        } else {
            "not reverted"
        });
        self.state.replace(state.clone());
        state
    }

    /// Waits until the host works as expected. Returns its report, or the problems that remain after [`VERIFY`].
    pub(super) async fn settle(&self, expected: Expected<'_>) -> Result<HostReport, Vec<Finding>> {
        let deadline = Instant::now() + VERIFY;
        loop {
            let report = self.report().await;
            let report =
                report.map_err(|reason| vec![self.problem("ssh", reason, "check the host")])?;
            let problems = verify::problems(&report, expected);
            if problems.is_empty() {
                return Ok(report);
            }
            if Instant::now() > deadline {
                return Err(problems
                    .into_iter()
                    .map(|problem| problem.of(&self.name))
                    .collect());
            }
            sleep(RETRY).await;
        }
    }

    pub(super) fn is(&self, state: &HostState) -> bool {
        *self.state.borrow() == *state
    }

    pub(super) fn problem(
        &self,
        check: &'static str,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        problem(check, message, remedy).of(&self.name)
    }

    /// Reports a step on a terminal.
    pub(super) fn progress(&self, step: &str) {
        if io::stderr().is_terminal() {
            terminal::tell(&format!("{}: {step}", self.name));
        }
    }
}
