//! Starts, finds, uses and ends a lab from the outside.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::control::{Control, HostStatus, LabRequest, LabResponse, LabStatus};
use crate::helper::{HelperTask, describe_exit, helper};
use crate::host::LabContext;
use crate::launch::READY;
use crate::{Host, LabDir, LabError, LabOptions, OUTSIDE, cluster};

/// Time limit for an agent to answer on its socket.
const AGENT_LIMIT: Duration = Duration::from_secs(30);
/// Time limit for a lab to end; the kernel ends hundreds of processes in milliseconds.
const END_LIMIT: Duration = Duration::from_secs(20);
/// Polling interval for the end of a lab or its launcher.
const POLL: Duration = Duration::from_millis(2);

/// A running lab.
///
/// A lab started with [`Lab::up`] ends when the value is dropped or its process dies; one found
/// with [`Lab::find`] continues.
#[derive(Debug)]
pub struct Lab {
    shared: Arc<LabContext>,
    owned: Option<Child>,
}

impl Lab {
    /// Starts a lab that ends with the returned value, and waits until it is ready.
    ///
    /// # Errors
    /// An option is out of range, the name is in use, namespaces cannot be created, or an agent or the
    /// cluster fails to start. Everything is cleaned up in that case.
    pub fn up(options: &LabOptions) -> Result<Self, LabError> {
        let (dir, launcher) = launch(options)?;
        let mut lab = Self {
            shared: Arc::new(LabContext {
                supervisor: 0,
                dir,
                weft_exe: options.weft_exe.clone(),
                agent_args: options.agent_args.clone(),
                host_args: options.host_args.clone(),
            }),
            owned: Some(launcher),
        };
        let supervisor = lab.shared.control()?.supervisor();
        if let Some(shared) = Arc::get_mut(&mut lab.shared) {
            shared.supervisor = supervisor;
        }
        lab.prepare(options)?;
        Ok(lab)
    }

    /// Starts a lab that continues after the caller exits, until [`Lab::down`], and waits until it is ready.
    ///
    /// # Errors
    /// As [`Lab::up`].
    pub fn start(options: &LabOptions) -> Result<Self, LabError> {
        let mut lab = Self::up(options)?;
        lab.shared.control()?.order(&LabRequest::Keep)?;
        lab.owned = None;
        Ok(lab)
    }

    /// Finds a running lab by name; agents started through it get `agent_args`.
    ///
    /// # Errors
    /// No lab with this name is running.
    pub fn find(name: &str, weft_exe: &Path, agent_args: &[String]) -> Result<Self, LabError> {
        let dir = LabDir::new(name)?;
        let supervisor = Control::connect(&dir)?.supervisor();
        let shared = LabContext {
            dir,
            supervisor,
            weft_exe: weft_exe.to_owned(),
            agent_args: agent_args.to_vec(),
            host_args: BTreeMap::new(),
        };
        Ok(Self {
            shared: Arc::new(shared),
            owned: None,
        })
    }

    /// Returns the lab's name.
    pub fn name(&self) -> &str {
        self.shared.dir.name()
    }

    /// Returns the directory of the lab's logs.
    pub fn dir(&self) -> &Path {
        self.shared.dir.path()
    }

    /// Returns the supervisor's process ID in the caller's pid namespace.
    pub fn supervisor_pid(&self) -> i32 {
        self.shared.supervisor
    }

    /// Returns the lab's hosts and their agents.
    ///
    /// # Errors
    /// The lab has ended.
    pub fn status(&self) -> Result<LabStatus, LabError> {
        self.shared.control()?.status()
    }

    /// Returns a host by name.
    ///
    /// # Errors
    /// The lab has no such host, or has ended.
    pub fn host_named(&self, name: &str) -> Result<Host, LabError> {
        let status = self.shared.control()?.find(name)?;
        Ok(self.host_of(&status))
    }

    /// Returns host `h<number>`; the first is 1.
    ///
    /// # Errors
    /// As [`Lab::host_named`].
    pub fn host(&self, number: usize) -> Result<Host, LabError> {
        self.host_named(&format!("h{number}"))
    }

    /// Returns the underlay host without an agent.
    ///
    /// # Errors
    /// The lab has ended.
    pub fn outside(&self) -> Result<Host, LabError> {
        self.host_named(OUTSIDE)
    }

    /// Returns every host except `outside`, in order.
    ///
    /// # Errors
    /// The lab has ended.
    pub fn hosts(&self) -> Result<Vec<Host>, LabError> {
        let hosts = self.status()?.hosts;
        Ok(hosts
            .iter()
            .filter(|host| host.name != OUTSIDE)
            .map(|host| self.host_of(host))
            .collect())
    }

    /// Adds the next host, without an agent.
    ///
    /// # Errors
    /// The lab is full or has ended.
    pub fn add_host(&self) -> Result<Host, LabError> {
        match self.shared.control()?.ask(&LabRequest::AddHost)? {
            LabResponse::Host(status) => Ok(self.host_of(&status)),
            other => Err(LabError::Refused(format!("unexpected response {other:?}"))),
        }
    }

    /// Changes the MTU of the underlay and of every host's interface on it.
    ///
    /// # Errors
    /// The MTU cannot be set, or the lab has ended.
    pub fn set_underlay_mtu(&self, mtu: u32) -> Result<(), LabError> {
        self.shared.control()?.order(&LabRequest::SetMtu { mtu })
    }

    /// Ends the lab and waits until everything is removed.
    ///
    /// # Errors
    /// Processes or files of the lab remain after the time limit.
    pub fn down(mut self) -> Result<(), LabError> {
        self.end()
    }

    fn prepare(&self, options: &LabOptions) -> Result<(), LabError> {
        if !options.agents {
            return Ok(());
        }
        let hosts = self.hosts()?;
        for host in &hosts {
            host.start_agent()?;
        }
        for host in &hosts {
            host.wait_ready(AGENT_LIMIT)?;
        }
        match options.cluster {
            true => cluster::form(&hosts, options.managers),
            false => Ok(()),
        }
    }

    fn host_of(&self, status: &HostStatus) -> Host {
        Host::new(self.shared.clone(), status)
    }

    fn end(&mut self) -> Result<(), LabError> {
        let mut launcher = self.owned.take();
        if let Some(launcher) = &mut launcher {
            drop(launcher.stdin.take());
        }
        let ended = end(&self.shared.dir);
        if let Some(mut launcher) = launcher {
            wait_or_kill(&mut launcher);
        }
        ended
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if self.owned.is_some()
            && let Err(error) = self.end()
        {
            tracing::warn!(lab = self.name(), %error, "cannot stop the lab");
        }
    }
}

/// Ends a lab by name, or removes the remains of one. Returns whether there was any.
///
/// # Errors
/// Processes or files of the lab remain after the time limit.
pub fn down(name: &str) -> Result<bool, LabError> {
    let dir = LabDir::new(name)?;
    let was_there = dir.path().exists();
    end(&dir)?;
    Ok(was_there)
}

/// Asks a lab to end until all of it is removed; its supervisor may not accept requests yet.
fn end(dir: &LabDir) -> Result<(), LabError> {
    let start = Instant::now();
    // The directory disappears shortly before the process that removes it.
    let log = fs::File::open(dir.log());
    let held = || log.as_ref().is_ok_and(|log| log.try_lock().is_err());
    while !dir.remove_if_stale()? || held() {
        if start.elapsed() > END_LIMIT {
            let what = format!("lab {:?} is still running", dir.name());
            return Err(LabError::TimedOut {
                what,
                seconds: END_LIMIT.as_secs(),
            });
        }
        if let Ok(mut control) = Control::connect(dir) {
            // The supervisor answers by closing the connection.
            let _ = control.ask(&LabRequest::Down);
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}

/// Starts the launcher and waits until the hosts are up.
fn launch(options: &LabOptions) -> Result<(LabDir, Child), LabError> {
    options.check()?;
    let dir = LabDir::new(&options.name)?;
    let spec = options.spec(&dir)?;
    let log = dir.create()?;
    let refuse = |reason: String| LabError::Start {
        name: options.name.clone(),
        reason,
    };
    let mut launcher = helper(&options.weft_exe, &HelperTask::Launch(spec))
        .map_err(|error| refuse(error.to_string()))?
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log)
        .spawn()
        .map_err(|error| refuse(error.to_string()))?;
    let mut report = String::new();
    if let Some(mut out) = launcher.stdout.take() {
        // The pipe closes when the launcher exits, at the latest; the launcher exits with the supervisor.
        out.read_to_string(&mut report)
            .map_err(LabError::io("cannot read the launcher's output"))?;
    }
    if report == READY {
        return Ok((dir, launcher));
    }
    drop(launcher.stdin.take());
    let status = launcher
        .wait()
        .map_err(LabError::io("cannot wait for the launcher"))?;
    let log = fs::read_to_string(dir.log()).unwrap_or_default();
    let reason = match (report.trim(), log.lines().last()) {
        ("", Some(line)) => line.to_owned(),
        ("", None) => format!("its launcher ended with {}", describe_exit(status)),
        (report, _) => report.replace('\n', "; "),
    };
    end(&dir)?;
    Err(refuse(reason))
}

/// Waits for the launcher to exit and kills it after the time limit; the supervisor dies with it.
fn wait_or_kill(launcher: &mut Child) {
    let start = Instant::now();
    while let Ok(None) = launcher.try_wait() {
        if start.elapsed() > END_LIMIT {
            let _ = nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(launcher.id().cast_signed()),
                Signal::SIGKILL,
            );
            let _ = launcher.wait();
            return;
        }
        std::thread::sleep(POLL);
    }
}
