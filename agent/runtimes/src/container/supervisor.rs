use std::io;
use std::pin::Pin;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid};
use tokio::time::{Sleep, sleep};

use super::children::{self, SupervisedCommand};
use super::endpoints::Endpoints;
use super::output::Output;
use super::signals::{ReceivedSignal, SignalStream};
use super::supervision::{Supervision, SupervisionEffect, SupervisionEvent};

/// Executes the decisions of [`Supervision`].
#[derive(Debug)]
pub(super) struct ContainerSupervisor {
    starter: Option<Pid>,
    command: SupervisedCommand,
    output: Option<Output>,
    supervision: Supervision,
    grace: Option<Pin<Box<Sleep>>>,
    /// Whether a signal has requested this process to end.
    told_to_end: bool,
}

/// Result of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommandExit {
    /// Exit status.
    pub(super) status: u8,
    /// Whether a signal to the supervisor came first, as during the host's shutdown.
    pub(super) told_to_end: bool,
}

impl ContainerSupervisor {
    pub(super) fn new(
        starter: Option<Pid>,
        command: SupervisedCommand,
        output: Option<Output>,
    ) -> Self {
        Self {
            starter,
            command,
            output,
            supervision: Supervision::new(starter.is_some()),
            grace: None,
            told_to_end: false,
        }
    }

    /// Supervises the command until it and all its descendants have ended.
    pub(super) async fn run(
        mut self,
        signals: &SignalStream,
        endpoints: &Endpoints,
    ) -> CommandExit {
        let status = {
            let mut detached = Box::pin(endpoints.until_detached());
            let mut watching = true;
            loop {
                let events = tokio::select! {
                    arrival = signals.next() => self.interpret(arrival),
                    () = &mut detached, if watching => {
                        watching = false;
                        vec![SupervisionEvent::EndpointsGone]
                    }
                    () = grace(&mut self.grace) => {
                        self.grace = None;
                        vec![SupervisionEvent::GraceOver]
                    }
                    () = pump(&mut self.output) => Vec::new(),
                };
                if let Some(status) = self.handle(events) {
                    break status;
                }
            }
        };
        children::end_all().await;
        if let Some(output) = self.output {
            output.end(&format!("the command exited with status {status}"));
        }
        CommandExit {
            status,
            told_to_end: self.told_to_end,
        }
    }

    fn handle(&mut self, events: Vec<SupervisionEvent>) -> Option<u8> {
        for event in events {
            for effect in self.supervision.handle(event) {
                match effect {
                    SupervisionEffect::Signal(signal) => self.command.signal(signal),
                    SupervisionEffect::StartGrace(time) => self.grace = Some(Box::pin(sleep(time))),
                    SupervisionEffect::StopStarter => self.signal_starter(Signal::SIGSTOP),
                    SupervisionEffect::ContinueStarter => self.signal_starter(Signal::SIGCONT),
                    SupervisionEffect::End(status) => return Some(status),
                }
            }
        }
        None
    }

    fn interpret(&mut self, arrival: io::Result<ReceivedSignal>) -> Vec<SupervisionEvent> {
        let Ok(arrival) = arrival else {
            // Supervision is impossible without signals.
            return vec![SupervisionEvent::StarterGone];
        };
        self.told_to_end |= arrival.ends();
        if arrival.signal == Signal::SIGCHLD {
            return self.command.changes();
        }
        match self.starter {
            Some(starter) if getppid() != starter => vec![SupervisionEvent::StarterGone],
            // The terminal signals the command directly. Signals from other processes are meant for
            // `weft run`.
            Some(starter) if arrival.by_kernel || arrival.sender != starter => Vec::new(),
            _ => vec![SupervisionEvent::Signal(arrival.signal)],
        }
    }

    fn signal_starter(&self, signal: Signal) {
        if let Some(starter) = self.starter.filter(|starter| getppid() == *starter) {
            let _ = kill(starter, signal);
        }
    }
}

async fn grace(grace: &mut Option<Pin<Box<Sleep>>>) {
    match grace {
        Some(sleep) => sleep.await,
        None => std::future::pending().await,
    }
}

async fn pump(output: &mut Option<Output>) {
    match output {
        Some(output) => output.pump().await,
        None => std::future::pending().await,
    }
}
