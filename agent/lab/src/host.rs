//! Controls one host of a lab from the outside.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde::de::DeserializeOwned;

use crate::control::{AgentStatus, Control, HostStatus, LabRequest};
use crate::exec::proc_dir;
use crate::helper::{HelperTask, arguments, describe_exit, weft};
use crate::web::{FetchSpec, ServeSpec, WebAnswer};
use crate::{
    Cable, LabDir, LabError, PingReport, PingSpec, Pinger, PullSpec, RunningHelper, TransferResult,
    WatchReport,
};

/// Polling interval for an agent that is starting.
const POLL: Duration = Duration::from_millis(3);
/// Read timeout for the agent's answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// Start of the answer of a ready agent (RFC 9112, section 4).
const OK: &[u8; 12] = b"HTTP/1.1 200";
/// Number of log lines quoted when an agent fails to start.
const LOG_TAIL_LINES: usize = 5;

/// One host of a lab; cheap to clone.
#[derive(Debug, Clone)]
pub struct Host {
    lab: Arc<LabContext>,
    name: String,
    address: Ipv4Addr,
    holder: i32,
}

impl Host {
    pub(crate) fn new(lab: Arc<LabContext>, status: &HostStatus) -> Self {
        let HostStatus {
            name,
            address,
            holder,
            ..
        } = status;
        Self {
            lab,
            name: name.clone(),
            address: *address,
            holder: *holder,
        }
    }

    /// Returns its name, which is also its hostname.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns its underlay address.
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// Builds a command that runs `program` on the host, as `weft lab exec` does.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = weft(&self.lab.weft_exe);
        command.args([
            "lab",
            "exec",
            "--name",
            self.lab.dir.name(),
            &self.name,
            "--",
        ]);
        command.arg(program);
        command
    }

    /// Runs a command line on the host, with empty standard input.
    ///
    /// # Errors
    /// `weft lab exec` cannot be started. The command's own exit status is in the output.
    pub fn run<S: AsRef<OsStr>>(&self, argv: &[S]) -> Result<Output, LabError> {
        let Some((program, args)) = argv.split_first() else {
            return Err(LabError::Refused("no command given".to_owned()));
        };
        let output = self
            .command(program)
            .args(args)
            .stdin(Stdio::null())
            .output();
        output.map_err(LabError::io(format!(
            "cannot run a command on {}",
            self.name
        )))
    }

    /// Runs `weft` on the host and returns its standard output.
    ///
    /// # Errors
    /// The command fails; the error contains its error output.
    pub fn weft<S: AsRef<OsStr>>(&self, args: &[S]) -> Result<String, LabError> {
        let mut argv: Vec<&OsStr> = vec![OsStr::new("weft")];
        argv.extend(args.iter().map(AsRef::as_ref));
        let output = self.run(&argv)?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let said = String::from_utf8_lossy(&output.stderr)
            .trim()
            .replace('\n', "; ");
        Err(LabError::Command {
            host: self.name.clone(),
            command: argv.join(OsStr::new(" ")).to_string_lossy().into_owned(),
            reason: if said.is_empty() {
                describe_exit(output.status)
            } else {
                said
            },
        })
    }

    /// Starts a ping from the host itself, or from one of its endpoints. Returns after its first request, so the
    /// caller may then stop the host's agent.
    ///
    /// # Errors
    /// `weft lab exec` cannot be started.
    pub fn start_ping(&self, from: Option<&str>, spec: &PingSpec) -> Result<Pinger, LabError> {
        let mut command = self.command("weft");
        if let Some(endpoint) = from {
            command.args(["exec", endpoint, "--", "weft"]);
        }
        let what = format!("a ping from {} to {}", from.unwrap_or(&self.name), spec.to);
        let ping = arguments(&HelperTask::Ping(spec.clone()));
        command.args(ping.map_err(|error| LabError::io(what.as_str())(error.into()))?);
        let mut pinger = Pinger::spawn(command, what)?;
        // If it has failed, its end reports why.
        let _ = pinger.wait_ready();
        Ok(pinger)
    }

    /// Pings from the host itself, or from one of its endpoints.
    ///
    /// # Errors
    /// There is no report. Lost packets are not an error; the report counts them.
    pub fn ping(&self, from: Option<&str>, spec: &PingSpec) -> Result<PingReport, LabError> {
        self.start_ping(from, spec)?.finish()
    }

    /// Returns the arguments that make `weft` a server that answers with its name and the client's address.
    ///
    /// # Errors
    /// The name cannot be encoded.
    pub fn serve_args(spec: &ServeSpec) -> Result<[String; 3], LabError> {
        let args = arguments(&HelperTask::Serve(spec.clone()));
        args.map_err(|error| LabError::io("cannot encode a server's arguments")(error.into()))
    }

    /// Sends requests to such servers, from the host itself or from one of its endpoints.
    ///
    /// # Errors
    /// A request gets no answer.
    pub fn fetch(&self, from: Option<&str>, spec: &FetchSpec) -> Result<Vec<WebAnswer>, LabError> {
        let what = format!(
            "requests from {} to {}",
            from.unwrap_or(&self.name),
            spec.to
        );
        self.said(from, &HelperTask::Fetch(spec.clone()), &what)
    }

    /// Receives bytes from such a server over one connection, on the host itself or in one of its endpoints.
    ///
    /// # Errors
    /// The transfer is incomplete.
    pub fn pull(&self, to: Option<&str>, spec: &PullSpec) -> Result<TransferResult, LabError> {
        let what = format!("a transfer from {}", spec.from);
        self.said(to, &HelperTask::Pull(spec.clone()), &what)
    }

    /// Resolves names in an endpoint on the host, as programs there do.
    ///
    /// # Errors
    /// A name has no address.
    pub fn look_up(&self, from: &str, names: &[String]) -> Result<Vec<BTreeSet<IpAddr>>, LabError> {
        let what = format!("name lookups from {from}");
        self.said(Some(from), &HelperTask::LookUp(names.to_vec()), &what)
    }

    /// Runs a helper on the host itself, or in one of its endpoints, and parses its report.
    fn said<T: DeserializeOwned>(
        &self,
        endpoint: Option<&str>,
        role: &HelperTask,
        what: &str,
    ) -> Result<T, LabError> {
        let failed = |error: serde_json::Error| LabError::io(what)(error.into());
        let mut args: Vec<String> = Vec::new();
        if let Some(endpoint) = endpoint {
            args.extend(["exec", endpoint, "--", "weft"].map(str::to_owned));
        }
        args.extend(arguments(role).map_err(failed)?);
        weft_base::json::parse(&self.weft(&args)?).map_err(failed)
    }

    /// Starts to capture the host's underlay traffic; returns once the capture runs.
    ///
    /// # Errors
    /// The capture does not start.
    pub fn start_watch(&self) -> Result<RunningHelper<WatchReport>, LabError> {
        let mut command = self.command("weft");
        let what = format!("a packet capture on {}", self.name);
        let watch = arguments(&HelperTask::Watch);
        command.args(watch.map_err(|error| LabError::io(what.as_str())(error.into()))?);
        let mut running = RunningHelper::spawn(command, what)?;
        running.wait_ready()?;
        Ok(running)
    }

    /// Starts the agent with the lab's arguments. It must not be running.
    ///
    /// # Errors
    /// The agent is running already, cannot be started, or the lab has ended.
    pub fn start_agent(&self) -> Result<(), LabError> {
        let host = self.name.clone();
        let own = self.lab.host_args.get(&host).into_iter().flatten();
        let args = self.lab.agent_args.iter().chain(own).cloned().collect();
        self.lab
            .control()?
            .order(&LabRequest::StartAgent { host, args })
    }

    /// Waits until the agent answers on its socket.
    ///
    /// # Errors
    /// The agent exits, or does not answer in time; the error contains its last log lines.
    pub fn wait_ready(&self, limit: Duration) -> Result<(), LabError> {
        let socket = self.agent_socket();
        let start = Instant::now();
        while !answers(&socket) {
            let ended = self.agent()?.and_then(|agent| agent.ended);
            if let Some(how) = ended {
                let tail = self.log_tail(LOG_TAIL_LINES).join("; ");
                let reason = format!("the agent of {} ended with {how}: {tail}", self.name);
                return Err(LabError::Refused(reason));
            }
            if start.elapsed() > limit {
                let tail = self.log_tail(LOG_TAIL_LINES).join("; ");
                let what = format!("no response from the agent of {} ({tail})", self.name);
                return Err(LabError::TimedOut {
                    what,
                    seconds: limit.as_secs(),
                });
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// Sends the agent a signal.
    ///
    /// # Errors
    /// No agent runs, or the lab has ended.
    pub fn signal_agent(&self, signal: Signal) -> Result<(), LabError> {
        self.signal(signal, false)
    }

    /// Kills the agent (SIGKILL) and returns once it has exited.
    ///
    /// # Errors
    /// As [`Host::signal_agent`].
    pub fn kill_agent(&self) -> Result<(), LabError> {
        self.signal(Signal::SIGKILL, true)
    }

    /// Stops the agent (SIGTERM) and returns once it has exited.
    ///
    /// # Errors
    /// As [`Host::signal_agent`], or it takes longer than 20 s.
    pub fn stop_agent(&self) -> Result<(), LabError> {
        self.signal(Signal::SIGTERM, true)
    }

    /// Returns the agent that was started last, if any.
    ///
    /// # Errors
    /// The lab has ended.
    pub fn agent(&self) -> Result<Option<AgentStatus>, LabError> {
        Ok(self.lab.control()?.find(&self.name)?.agent)
    }

    /// Returns the running agent's process ID in the lab's pid namespace.
    ///
    /// # Errors
    /// No agent runs, or the lab has ended.
    pub fn agent_pid(&self) -> Result<i32, LabError> {
        match self.agent()?.filter(AgentStatus::is_alive) {
            Some(agent) => Ok(agent.pid),
            None => Err(LabError::Refused(format!(
                "no agent is running on {}",
                self.name
            ))),
        }
    }

    /// Returns the `/proc` directory of a process of the lab, as a path outside the lab.
    pub fn proc_dir(&self, pid: i32) -> PathBuf {
        proc_dir(self.lab.supervisor, pid)
    }

    /// Returns the host's root directory, as a path outside the lab; its files and sockets are usable there.
    pub fn root(&self) -> PathBuf {
        self.proc_dir(self.holder).join("root")
    }

    /// Returns the agent's socket, as a path outside the lab.
    pub fn agent_socket(&self) -> PathBuf {
        self.root().join("run/weft/weft.sock")
    }

    /// Connects, unplugs or silently cuts the host's cable to the underlay.
    ///
    /// # Errors
    /// The lab has ended.
    pub fn set_cable(&self, cable: Cable) -> Result<(), LabError> {
        let host = self.name.clone();
        self.lab
            .control()?
            .order(&LabRequest::SetCable { host, cable })
    }

    /// Returns the log file of the host's agents.
    pub fn log(&self) -> PathBuf {
        self.lab.dir.host_log(&self.name)
    }

    /// Returns the last lines of the agents' log.
    pub fn log_tail(&self, lines: usize) -> Vec<String> {
        let log = fs::read(self.log()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let all: Vec<&str> = log.lines().collect();
        let first = all.len().saturating_sub(lines);
        all.into_iter().skip(first).map(str::to_owned).collect()
    }

    fn signal(&self, signal: Signal, wait: bool) -> Result<(), LabError> {
        let host = self.name.clone();
        self.lab.control()?.order(&LabRequest::SignalAgent {
            host,
            signal: signal as i32,
            wait,
        })
    }
}

/// Reports whether an agent answers a request; it listens before it is ready.
fn answers(socket: &Path) -> bool {
    let ask = || -> io::Result<bool> {
        let mut stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(ANSWER_LIMIT))?;
        stream.write_all(b"GET /v1/status HTTP/1.1\r\nHost: weft\r\nConnection: close\r\n\r\n")?;
        let mut answer = [0; OK.len()];
        stream.read_exact(&mut answer)?;
        Ok(&answer == OK)
    };
    ask().unwrap_or(false)
}

/// State common to a lab and its hosts.
#[derive(Debug)]
pub(crate) struct LabContext {
    pub(crate) dir: LabDir,
    pub(crate) supervisor: i32,
    pub(crate) weft_exe: PathBuf,
    pub(crate) agent_args: Vec<String>,
    pub(crate) host_args: BTreeMap<String, Vec<String>>,
}

impl LabContext {
    pub(crate) fn control(&self) -> Result<Control, LabError> {
        Control::connect(&self.dir)
    }
}
