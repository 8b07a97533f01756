use std::time::Duration;

use nix::sys::signal::Signal;

/// Time between `SIGTERM` and `SIGKILL`, the same as the default of `docker stop`.
pub(super) const STOP_GRACE: Duration = Duration::from_secs(10);

/// State machine for the supervisor of a command.
///
/// ```text
///             Signal: forwarded
///            +--+
///            v  |   EndpointsGone, StarterGone: TERM, grace       GraceOver: KILL
///   Running -+--+-------------------------------------> Stopping ---------------> Stopping
///      |                                                   |
///      +----------------------- Exited: End ---------------+----> Ended (ignores all events)
/// ```
#[derive(Debug)]
pub(super) struct Supervision {
    attended: bool,
    phase: SupervisionPhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SupervisionPhase {
    Running,
    Stopping,
    Ended,
}

/// Input of the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SupervisionEvent {
    /// The command exited.
    Exited(i32),
    /// A signal with this number killed the command; it may be a real-time signal.
    Killed(i32),
    /// A signal stopped the command, for example Ctrl-Z.
    Stopped,
    /// The stopped command was continued.
    Continued,
    /// The supervisor received a signal that the command did not receive.
    Signal(Signal),
    /// `weft run` has ended, so the command is no longer attended.
    StarterGone,
    /// The last endpoint of the container was detached.
    EndpointsGone,
    /// [`STOP_GRACE`] has expired.
    GraceOver,
}

/// Output of the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SupervisionEffect {
    /// Send this signal to the command.
    Signal(Signal),
    /// Trigger [`SupervisionEvent::GraceOver`] after this time.
    StartGrace(Duration),
    /// Stop `weft run`, so that the shell shows a stopped job.
    StopStarter,
    /// Continue `weft run`.
    ContinueStarter,
    /// Clean up and exit with this status.
    End(u8),
}

impl Supervision {
    /// Creates the state for a new command. `attended`: a `weft run` waits for it.
    pub(super) fn new(attended: bool) -> Self {
        Self {
            attended,
            phase: SupervisionPhase::Running,
        }
    }

    /// Handles an event and returns the resulting actions, in order.
    pub(super) fn handle(&mut self, event: SupervisionEvent) -> Vec<SupervisionEffect> {
        if self.phase == SupervisionPhase::Ended {
            return Vec::new();
        }
        match event {
            SupervisionEvent::Exited(status) => self.end(status as u8),
            SupervisionEvent::Killed(number) => self.end(signal_status(number)),
            SupervisionEvent::Stopped if self.attended => vec![SupervisionEffect::StopStarter],
            SupervisionEvent::Continued if self.attended => {
                vec![SupervisionEffect::ContinueStarter]
            }
            SupervisionEvent::Stopped | SupervisionEvent::Continued => Vec::new(),
            SupervisionEvent::Signal(signal) => vec![SupervisionEffect::Signal(signal)],
            SupervisionEvent::StarterGone => {
                self.attended = false;
                self.stop()
            }
            SupervisionEvent::EndpointsGone => self.stop(),
            SupervisionEvent::GraceOver => vec![SupervisionEffect::Signal(Signal::SIGKILL)],
        }
    }

    fn end(&mut self, status: u8) -> Vec<SupervisionEffect> {
        self.phase = SupervisionPhase::Ended;
        vec![SupervisionEffect::End(status)]
    }

    fn stop(&mut self) -> Vec<SupervisionEffect> {
        if self.phase == SupervisionPhase::Stopping {
            return Vec::new();
        }
        self.phase = SupervisionPhase::Stopping;
        // A stopped command handles `SIGTERM` only after `SIGCONT`.
        vec![
            SupervisionEffect::Signal(Signal::SIGTERM),
            SupervisionEffect::Signal(Signal::SIGCONT),
            SupervisionEffect::StartGrace(STOP_GRACE),
        ]
    }
}

/// Returns the exit status for a signal, as in a shell.
pub(super) fn signal_status(number: i32) -> u8 {
    u8::try_from(number).map_or(u8::MAX, |number| number.saturating_add(128))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stop_effects() -> Vec<SupervisionEffect> {
        vec![
            SupervisionEffect::Signal(Signal::SIGTERM),
            SupervisionEffect::Signal(Signal::SIGCONT),
            SupervisionEffect::StartGrace(STOP_GRACE),
        ]
    }

    #[test]
    fn exit_status_is_passed_through() {
        for status in [0, 1, 42, 255] {
            let effects = Supervision::new(true).handle(SupervisionEvent::Exited(status));
            assert_eq!(effects, [SupervisionEffect::End(status as u8)]);
        }
    }

    #[test]
    fn death_by_signal_exits_128_plus_signal() {
        let effects = Supervision::new(false).handle(SupervisionEvent::Killed(9));
        assert_eq!(effects, [SupervisionEffect::End(137)]);
    }

    #[test]
    fn signals_are_forwarded_unchanged() {
        let mut supervision = Supervision::new(true);
        for signal in [Signal::SIGINT, Signal::SIGWINCH, Signal::SIGTSTP] {
            let effects = supervision.handle(SupervisionEvent::Signal(signal));
            assert_eq!(effects, [SupervisionEffect::Signal(signal)]);
        }
    }

    #[test]
    fn stop_is_visible_only_in_foreground() {
        let mut attended = Supervision::new(true);
        assert_eq!(
            attended.handle(SupervisionEvent::Stopped),
            [SupervisionEffect::StopStarter]
        );
        assert_eq!(
            attended.handle(SupervisionEvent::Continued),
            [SupervisionEffect::ContinueStarter]
        );
        attended.handle(SupervisionEvent::StarterGone);
        assert_eq!(attended.handle(SupervisionEvent::Stopped), []);
        assert_eq!(
            Supervision::new(false).handle(SupervisionEvent::Stopped),
            []
        );
    }

    #[test]
    fn orphaned_command_gets_term_then_kill() {
        for event in [
            SupervisionEvent::EndpointsGone,
            SupervisionEvent::StarterGone,
        ] {
            let mut supervision = Supervision::new(true);
            assert_eq!(supervision.handle(event), stop_effects());
            assert_eq!(supervision.handle(SupervisionEvent::EndpointsGone), []);
            let effects = supervision.handle(SupervisionEvent::GraceOver);
            assert_eq!(effects, [SupervisionEffect::Signal(Signal::SIGKILL)]);
            let effects = supervision.handle(SupervisionEvent::Killed(9));
            assert_eq!(effects, [SupervisionEffect::End(137)]);
        }
    }

    #[test]
    fn nothing_happens_after_the_end() {
        let mut supervision = Supervision::new(true);
        supervision.handle(SupervisionEvent::Exited(0));
        for event in [
            SupervisionEvent::Signal(Signal::SIGTERM),
            SupervisionEvent::GraceOver,
            SupervisionEvent::EndpointsGone,
        ] {
            assert_eq!(supervision.handle(event), []);
        }
    }
}
