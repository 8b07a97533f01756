use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Signals that `weft run` forwards to its command.
const PASSED_ON: [Signal; 9] = [
    Signal::SIGINT,
    Signal::SIGTERM,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGWINCH,
    Signal::SIGCONT,
    Signal::SIGTSTP,
];

/// A received signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReceivedSignal {
    pub(super) signal: Signal,
    /// Whether the kernel sent it, for example for Ctrl-C on a terminal. Such a signal goes to the whole
    /// foreground process group, so the command has received it already.
    pub(super) by_kernel: bool,
    /// Process that sent it.
    pub(super) sender: Pid,
}

impl ReceivedSignal {
    /// Whether the default action of the signal is to terminate the process.
    pub(super) fn ends(&self) -> bool {
        matches!(
            self.signal,
            Signal::SIGINT | Signal::SIGTERM | Signal::SIGHUP | Signal::SIGQUIT
        )
    }
}

/// Signals of this process, read from a descriptor instead of interrupting it (signalfd(2)).
#[derive(Debug)]
pub(super) struct Signals {
    fd: SignalFd,
}

impl Signals {
    /// Blocks the forwarded signals and `SIGCHLD` for this thread and all processes that it starts. Must be
    /// called while the process has a single thread.
    ///
    /// # Errors
    /// If no descriptor is available.
    pub(super) fn block() -> io::Result<Self> {
        let set: SigSet = PASSED_ON.into_iter().chain([Signal::SIGCHLD]).collect();
        set.thread_block()?;
        let fd = SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC)?;
        Ok(Self { fd })
    }

    /// Restores the signal mask that a new program expects.
    pub(super) fn unblock_all() -> io::Result<()> {
        SigSet::empty().thread_set_mask().map_err(io::Error::from)
    }

    /// Waits for the next signal.
    pub(super) fn wait(&self) -> io::Result<ReceivedSignal> {
        loop {
            match self.read() {
                Ok(Some(arrival)) => return Ok(arrival),
                Ok(None) | Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    /// Returns `None` if no signal is pending and the descriptor is non-blocking.
    fn read(&self) -> nix::Result<Option<ReceivedSignal>> {
        while let Some(info) = self.fd.read_signal()? {
            let number = i32::try_from(info.ssi_signo).unwrap_or(0);
            if let Ok(signal) = Signal::try_from(number) {
                return Ok(Some(ReceivedSignal {
                    signal,
                    // SI_USER, SI_QUEUE and SI_TKILL are 0 or negative (sigaction(2)).
                    by_kernel: info.ssi_code > 0,
                    sender: Pid::from_raw(i32::try_from(info.ssi_pid).unwrap_or(0)),
                }));
            }
        }
        Ok(None)
    }
}

impl AsRawFd for Signals {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_fd().as_raw_fd()
    }
}

/// [`Signals`] for use in a tokio runtime.
#[derive(Debug)]
pub(super) struct SignalStream {
    fd: AsyncFd<Signals>,
}

impl SignalStream {
    /// # Errors
    /// If called outside a runtime with I/O.
    pub(super) fn new(signals: Signals) -> io::Result<Self> {
        fcntl(&signals.fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        #[expect(
            deprecated,
            reason = "the replacement is unsafe, because a type may return another descriptor on each \
                      call; this one always returns its own"
        )]
        AsyncFd::with_interest(signals, Interest::READABLE).map(|fd| Self { fd })
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&self) -> io::Result<ReceivedSignal> {
        loop {
            let mut guard = self.fd.readable().await?;
            match self.fd.get_ref().read()? {
                Some(arrival) => return Ok(arrival),
                None => guard.clear_ready(),
            }
        }
    }
}
