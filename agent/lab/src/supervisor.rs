//! The supervisor: process 1 of a lab, which owns everything in it.
//!
//! One thread handles one event after another: a request from the control socket, the exit of a child, the
//! end of the owner's pipe, a signal. However the supervisor exits, the kernel then kills every process of
//! its pid namespace (pid_namespaces(7)), and removes the mounts and network namespaces with them.

mod host;
mod serve;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use anyhow::Context;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, dup2_stdout};
use tokio::io::AsyncReadExt;
use tokio::net::UnixListener;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use self::host::SupervisedHost;
use self::serve::{Call, QUEUE};
use crate::HOSTS_MAX;
use crate::control::{LabRequest, LabResponse, LabStatus};
use crate::helper::{LabSpec, describe_exit};
use crate::launch::READY;
use crate::underlay::{self, OUTSIDE_NUMBER, Underlay};

/// Runs the lab until it is asked to end.
///
/// Standard output carries [`READY`] or a one-line error.
pub(crate) fn run(spec: LabSpec) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let ended = runtime.block_on(async {
        let (supervisor, calls) = match start(spec).await {
            Ok(started) => started,
            Err(error) => {
                let _ = write!(std::io::stdout(), "{error:#}");
                return Err(error);
            }
        };
        supervisor.work(calls).await
    });
    end_everything();
    ended.map(|()| ExitCode::SUCCESS)
}

async fn start(spec: LabSpec) -> anyhow::Result<(LabSupervisor, mpsc::Receiver<Call>)> {
    prctl::set_pdeathsig(Signal::SIGKILL).context("cannot set the parent-death signal")?;
    // Each host takes two pipes, and its clients take further descriptors.
    weft_base::limits::raise_descriptor_limit();
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
        .context("cannot make the mounts private")?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), flags, none)
        .context("cannot mount /proc (container runtimes that mask /proc prevent this)")?;
    let underlay = Underlay::create(spec.mtu).await?;
    let mut supervisor = LabSupervisor {
        leash: Some(leash()?),
        spec,
        underlay,
        hosts: BTreeMap::new(),
    };
    let numbers: Vec<u8> = (1..=supervisor.spec.hosts)
        .filter_map(|n| u8::try_from(n).ok())
        .collect();
    supervisor.add_hosts(&numbers, true).await?;
    let listener =
        UnixListener::bind(supervisor.spec.dir.control()).context("cannot serve requests")?;
    let (queue, calls) = mpsc::channel(QUEUE);
    weft_base::task::spawn(serve::accept(listener, queue));
    let mut out = std::io::stdout();
    out.write_all(READY.as_bytes())?;
    out.flush()?;
    dup2_stdout(fs::File::options().write(true).open("/dev/null")?)?;
    Ok((supervisor, calls))
}

struct LabSupervisor {
    spec: LabSpec,
    /// Pipe that closes when the lab's owner exits; `None` if the lab continues without an owner.
    leash: Option<pipe::Receiver>,
    underlay: Underlay,
    /// By number, the last byte of the address.
    hosts: BTreeMap<u8, SupervisedHost>,
}

impl LabSupervisor {
    async fn work(mut self, mut calls: mpsc::Receiver<Call>) -> anyhow::Result<()> {
        let mut children = signal(SignalKind::child())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        // Children may have exited before the handler was installed.
        self.reap();
        loop {
            tokio::select! {
                _ = children.recv() => self.reap(),
                _ = terminate.recv() => return Ok(()),
                _ = interrupt.recv() => return Ok(()),
                () = owner_gone(&mut self.leash) => return Ok(()),
                call = calls.recv() => match call {
                    // The answer is the end of the connection, after everything is removed.
                    None | Some(Call { request: LabRequest::Down, .. }) => return Ok(()),
                    Some(call) => self.take(call).await,
                },
            }
        }
    }

    async fn take(&mut self, call: Call) {
        let Call { request, answer } = call;
        let response = match self.perform(request).await {
            Ok(Performed::Answer(response)) => response,
            Ok(Performed::WhenAgentEnds(number)) => {
                if let Some(host) = self.hosts.get_mut(&number) {
                    host.answer_when_agent_ends(answer);
                }
                return;
            }
            Err(error) => LabResponse::Refused(format!("{error:#}")),
        };
        // The caller may have exited.
        let _ = answer.send(response);
    }

    async fn perform(&mut self, request: LabRequest) -> anyhow::Result<Performed> {
        let name = match &request {
            LabRequest::Find { host }
            | LabRequest::StartAgent { host, .. }
            | LabRequest::SignalAgent { host, .. }
            | LabRequest::SetCable { host, .. } => host.clone(),
            _ => String::new(),
        };
        let number = self
            .hosts
            .iter()
            .find(|(_, host)| host.name() == name)
            .map(|(n, _)| *n);
        let named = number.and_then(|number| Some((number, self.hosts.get_mut(&number)?)));
        let response = match (request, named) {
            (LabRequest::Status, _) => LabResponse::Status(self.status()),
            (LabRequest::AddHost, _) => {
                let number = (1..=HOSTS_MAX)
                    .find(|number| !self.hosts.contains_key(number))
                    .with_context(|| format!("a lab has at most {HOSTS_MAX} hosts"))?;
                self.add_hosts(&[number], false).await?;
                let added = self.hosts.get(&number).context("the host was just added")?;
                LabResponse::Host(added.status())
            }
            (LabRequest::SetMtu { mtu }, _) => {
                self.set_mtu(mtu).await?;
                LabResponse::Done
            }
            (LabRequest::Keep, _) => {
                self.leash = None;
                LabResponse::Done
            }
            (LabRequest::Down, _) => LabResponse::Done,
            (_, None) => {
                let names: Vec<&str> = self.hosts.values().map(SupervisedHost::name).collect();
                LabResponse::NoSuchHost {
                    known: names.join(", "),
                }
            }
            (LabRequest::Find { .. }, Some((_, host))) => LabResponse::Host(host.status()),
            (LabRequest::StartAgent { args, .. }, Some((_, host))) => {
                host.start_agent(&self.spec.exe, &args, &self.spec.dir)?;
                LabResponse::Host(host.status())
            }
            (LabRequest::SignalAgent { signal, wait, .. }, Some((number, host))) => {
                host.signal_agent(Signal::try_from(signal).context("no such signal")?)?;
                if wait {
                    return Ok(Performed::WhenAgentEnds(number));
                }
                LabResponse::Done
            }
            (LabRequest::SetCable { cable, .. }, Some((_, host))) => {
                self.underlay.set_cable(host.name(), cable).await?;
                host.cable = cable;
                LabResponse::Done
            }
        };
        Ok(Performed::Answer(response))
    }

    fn status(&self) -> LabStatus {
        LabStatus {
            name: self.spec.dir.name().to_owned(),
            pid: 1,
            mtu: self.underlay.mtu(),
            dir: self.spec.dir.path().to_owned(),
            hosts: self.hosts.values().map(SupervisedHost::status).collect(),
        }
    }

    /// Adds hosts in parallel: their holders do most of the work.
    async fn add_hosts(&mut self, numbers: &[u8], outside: bool) -> anyhow::Result<()> {
        let last = outside.then_some(OUTSIDE_NUMBER);
        let mut hosts = Vec::with_capacity(numbers.len() + 1);
        for number in numbers.iter().copied().chain(last) {
            let (name, address) = (underlay::host_name(number), underlay::address(number));
            hosts.push((number, SupervisedHost::spawn(&self.spec, &name, address)?));
        }
        for (_, host) in &mut hosts {
            host.wait_namespaces().await?;
            self.underlay
                .connect_host(host.name(), host.address(), host.holder())
                .await?;
            host.order_cable().await?;
        }
        for (number, mut host) in hosts {
            host.wait_done().await?;
            self.hosts.insert(number, host);
        }
        Ok(())
    }

    async fn set_mtu(&mut self, mtu: u32) -> anyhow::Result<()> {
        // The order does not matter: a frame that is too long for the other end is dropped, as on a
        // real segment.
        self.underlay.set_mtu(mtu).await?;
        for host in self.hosts.values_mut() {
            host.set_mtu(mtu).await?;
        }
        Ok(())
    }

    /// Reaps all children that have exited; process 1 also inherits the lab's orphans.
    fn reap(&mut self) {
        loop {
            let status = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) => (pid, ExitStatus::from_raw(code << 8)),
                Ok(WaitStatus::Signaled(pid, signal, _)) => {
                    (pid, ExitStatus::from_raw(signal as i32))
                }
                Ok(WaitStatus::StillAlive) | Err(_) => return,
                Ok(_) => continue,
            };
            let (pid, status) = status;
            for host in self.hosts.values_mut() {
                host.child_ended(pid.as_raw(), &describe_exit(status));
            }
        }
    }
}

/// Returns standard input: a pipe from the lab's owner.
fn leash() -> anyhow::Result<pipe::Receiver> {
    let stdin = std::io::stdin().as_fd().try_clone_to_owned()?;
    pipe::Receiver::from_owned_fd(stdin).context("standard input is not a pipe")
}

/// Waits until the owner closes the pipe; without an owner, forever.
async fn owner_gone(leash: &mut Option<pipe::Receiver>) {
    match leash {
        // The owner never writes, so a completed read means that the pipe is closed.
        Some(leash) => drop(leash.read(&mut [0]).await),
        None => std::future::pending().await,
    }
}

enum Performed {
    Answer(LabResponse),
    /// Answer after this host's agent has exited.
    WhenAgentEnds(u8),
}

/// Kills every other process of the lab and waits until none remains, so that nothing of the lab
/// outlives its end.
fn end_everything() {
    loop {
        // -1 selects every process of the namespace except the caller (kill(2)).
        let _ = kill(Pid::from_raw(-1), Signal::SIGKILL);
        if waitpid(None, None) == Err(Errno::ECHILD) {
            return;
        }
    }
}
