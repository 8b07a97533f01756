//! ICMP echo (RFC 792, RFC 4443), so that a lab needs no external ping program.

mod packet;

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal, Read},
    net::{IpAddr, SocketAddr},
    os::fd::AsFd,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::Context;
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, OFlag, fcntl},
    setsockopt_impl, sockopt_impl,
    sys::socket::{setsockopt, sockopt},
};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, Socket, Type};

use self::packet::EchoCodec;

/// Maximum number of requests that await a reply.
const OUTSTANDING_MAX: usize = 1 << 16;
/// Maximum length of a packet.
const PACKET_MAX: usize = 65536;
/// Receive buffer in bytes, for replies that arrive while the processors are busy.
const RECEIVE_BUFFER: usize = 4 << 20;
/// Minimum read timeout; zero would disable it (SO_RCVTIMEO, socket(7)).
const WAIT_MIN: Duration = Duration::from_micros(20);
/// Interval of checks for the end of standard input.
const STDIN_POLL: Duration = Duration::from_millis(10);

sockopt_impl!(
    /// Controls fragmentation of IPv4 packets (ip(7)).
    MtuDiscover,
    SetOnly,
    libc::IPPROTO_IP,
    libc::IP_MTU_DISCOVER,
    libc::c_int
);
sockopt_impl!(
    /// Controls fragmentation of IPv6 packets (ipv6(7)).
    MtuDiscover6,
    SetOnly,
    libc::IPPROTO_IPV6,
    libc::IPV6_MTU_DISCOVER,
    libc::c_int
);

/// A running ping.
pub type Pinger = crate::RunningHelper<PingReport>;

/// Destination and parameters of a ping.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PingSpec {
    /// Destination address.
    pub to: IpAddr,
    /// Number of requests; `None` to continue until standard input closes.
    pub count: Option<u32>,
    /// Interval between requests in microseconds.
    pub interval_us: u64,
    /// Length of the IP packet in bytes, headers included.
    pub size: u16,
    /// Forbids fragmentation: the kernel then rejects packets that are too long.
    pub dont_fragment: bool,
    /// Time limit for a reply, in milliseconds.
    pub timeout_ms: u64,
}

impl PingSpec {
    /// Returns a ping of one 84-byte request, as ping(8) sends it, with a limit of five seconds for
    /// the reply, which may be late on a busy machine.
    pub fn once(to: impl Into<IpAddr>) -> Self {
        Self {
            to: to.into(),
            count: Some(1),
            interval_us: 10_000,
            size: 84,
            dont_fragment: false,
            timeout_ms: 5000,
        }
    }

    /// Sets the number of requests and their interval in microseconds.
    #[must_use]
    pub fn times(self, count: u32, interval_us: u64) -> Self {
        Self {
            count: Some(count),
            interval_us,
            ..self
        }
    }

    /// Sends requests until standard input closes, at this interval in microseconds.
    #[must_use]
    pub fn endless(self, interval_us: u64) -> Self {
        Self {
            count: None,
            interval_us,
            ..self
        }
    }

    /// Sends unfragmented IP packets of `size` bytes.
    #[must_use]
    pub fn unfragmented(self, size: u16) -> Self {
        Self {
            size,
            dont_fragment: true,
            ..self
        }
    }
}

/// Result of a ping.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PingReport {
    /// Number of requests sent, including rejected ones.
    pub sent: u64,
    /// Number of replies received.
    pub received: u64,
    /// Number of requests without a reply.
    pub lost: u64,
    /// Number of requests that the sender's kernel rejected; these count as lost too.
    pub refused: u64,
    /// Reason of the last rejection: `Message too long`, `Network is unreachable`.
    pub refusal: Option<String>,
    /// Shortest round trip in microseconds.
    pub min_us: u64,
    /// Mean round trip in microseconds.
    pub avg_us: u64,
    /// Longest round trip in microseconds.
    pub max_us: u64,
    /// Time from the start to the first reply, in microseconds.
    pub first_reply_us: Option<u64>,
    /// Longest time without a reply in microseconds, including that after the start and before the end.
    pub longest_gap_us: u64,
}

/// Pings and prints the report as one line of JSON; fails if a reply is missing.
pub(crate) fn run(spec: &PingSpec) -> anyhow::Result<ExitCode> {
    let report = ping(spec)?;
    println!("{}", serde_json::to_string(&report)?);
    Ok(if report.lost == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn ping(spec: &PingSpec) -> anyhow::Result<PingReport> {
    let echo = EchoCodec::new(spec.to, spec.size, std::process::id());
    let mut run = PingRun {
        socket: open(spec)?,
        echo,
        out: BTreeMap::new(),
        seen: PingProgress::new(),
    };
    let timeout = Duration::from_millis(spec.timeout_ms);
    let interval = Duration::from_micros(spec.interval_us);
    let mut end = StopCondition::new(spec.count)?;
    let mut next = Instant::now();
    while !end.reached(run.seen.report.sent) {
        run.send(spec.to)?;
        if run.seen.report.sent == 1 {
            // `Host::start_ping` waits for this line.
            println!();
        }
        next += interval;
        run.receive_until(next.min(Instant::now() + timeout.max(interval)), false)?;
    }
    // The wait for lost replies is no gap: nothing is sent any more.
    run.seen.gap_until(Instant::now());
    run.receive_until(Instant::now() + timeout, true)?;
    Ok(run.seen.finish())
}

struct PingRun {
    socket: Socket,
    echo: EchoCodec,
    /// Send times of requests that await a reply.
    out: BTreeMap<u64, Instant>,
    seen: PingProgress,
}

impl PingRun {
    fn send(&mut self, to: IpAddr) -> anyhow::Result<()> {
        let number = self.seen.report.sent;
        self.seen.report.sent += 1;
        let request = self.echo.request(number);
        let sent = Instant::now();
        match self
            .socket
            .send_to(&request, &SocketAddr::new(to, 0).into())
        {
            Ok(_) => {
                self.out.insert(number, sent);
                if self.out.len() > OUTSTANDING_MAX {
                    self.out.pop_first();
                }
            }
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => {
                return Err(error).context("cannot send");
            }
            Err(error) => {
                self.seen.report.refused += 1;
                let text = error
                    .raw_os_error()
                    .map(|code| Errno::from_raw(code).desc().to_owned());
                self.seen.report.refusal = Some(text.unwrap_or_else(|| error.to_string()));
            }
        }
        Ok(())
    }

    /// Receives replies until a deadline; with `only_outstanding`, until all have arrived.
    fn receive_until(&mut self, until: Instant, only_outstanding: bool) -> anyhow::Result<()> {
        let mut packet = [0; PACKET_MAX];
        loop {
            if only_outstanding && self.out.is_empty() {
                return Ok(());
            }
            let wait = until.saturating_duration_since(Instant::now());
            let late = wait.is_zero();
            if late && !only_outstanding {
                return Ok(());
            }
            if late {
                // Replies may have arrived in time while this process did not run.
                self.socket.set_nonblocking(true)?;
            }
            self.socket.set_read_timeout(Some(wait.max(WAIT_MIN)))?;
            match self.socket.read(&mut packet) {
                Ok(length) => {
                    let reply = packet
                        .get(..length)
                        .and_then(|packet| self.echo.reply(packet));
                    if let Some(sent) = reply.and_then(|number| self.out.remove(&number)) {
                        self.seen.reply(sent, Instant::now());
                    }
                }
                Err(error) if is_time_out(&error) && late => return Ok(()),
                Err(error) if is_time_out(&error) => {}
                // An ICMP error concerns a request that is lost anyway.
                Err(error) if error.raw_os_error().is_some() => {}
                Err(error) => return Err(error).context("cannot receive"),
            }
        }
    }
}

fn is_time_out(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
    )
}

/// Incomplete report of a running ping.
struct PingProgress {
    start: Instant,
    last: Option<Instant>,
    sum_us: u64,
    report: PingReport,
}

impl PingProgress {
    fn new() -> Self {
        Self {
            start: Instant::now(),
            last: None,
            sum_us: 0,
            report: PingReport::default(),
        }
    }

    fn reply(&mut self, sent: Instant, now: Instant) {
        let us = micros(now.saturating_duration_since(sent));
        let report = &mut self.report;
        report.min_us = if report.received == 0 {
            us
        } else {
            report.min_us.min(us)
        };
        report.max_us = report.max_us.max(us);
        report.received += 1;
        self.sum_us += us;
        self.gap_until(now);
        if self.last.replace(now).is_none() {
            self.report.first_reply_us = Some(micros(now.saturating_duration_since(self.start)));
        }
    }

    fn gap_until(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(self.last.unwrap_or(self.start));
        self.report.longest_gap_us = self.report.longest_gap_us.max(micros(gap));
    }

    fn finish(mut self) -> PingReport {
        self.report.lost = self.report.sent - self.report.received;
        self.report.avg_us = self.sum_us.checked_div(self.report.received).unwrap_or(0);
        self.report
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Condition that ends a ping or a capture.
pub(super) enum StopCondition {
    Count(u64),
    /// End of standard input, which is non-blocking, and the time of the next check.
    Input(io::Stdin, Instant),
}

impl StopCondition {
    pub(super) fn new(count: Option<u32>) -> anyhow::Result<Self> {
        if let Some(count) = count {
            return Ok(Self::Count(count.into()));
        }
        let stdin = io::stdin();
        anyhow::ensure!(
            !stdin.is_terminal(),
            "an endless ping needs standard input that closes, not a terminal"
        );
        let flags = OFlag::from_bits_retain(fcntl(stdin.as_fd(), FcntlArg::F_GETFL)?);
        fcntl(stdin.as_fd(), FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
        Ok(Self::Input(stdin, Instant::now() + STDIN_POLL))
    }

    pub(super) fn reached(&mut self, sent: u64) -> bool {
        match self {
            Self::Count(count) => sent >= *count,
            Self::Input(_, next) if Instant::now() < *next => false,
            Self::Input(stdin, next) => {
                *next = Instant::now() + STDIN_POLL;
                matches!(stdin.lock().read(&mut [0]), Ok(0))
            }
        }
    }
}

fn open(spec: &PingSpec) -> anyhow::Result<Socket> {
    let (domain, protocol) = match spec.to {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
    };
    let socket =
        Socket::new(domain, Type::RAW, Some(protocol)).context("cannot open a raw socket")?;
    if setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER).is_err() {
        // Without CAP_NET_ADMIN, the kernel limits the size.
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    }
    let (never, own) = (libc::IP_PMTUDISC_DO, libc::IP_PMTUDISC_DONT);
    let discover = if spec.dont_fragment { never } else { own };
    match spec.to {
        IpAddr::V4(_) => setsockopt(&socket, MtuDiscover, &discover)?,
        IpAddr::V6(_) => setsockopt(&socket, MtuDiscover6, &discover)?,
    }
    Ok(socket)
}
