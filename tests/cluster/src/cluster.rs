//! A lab with helpers for tests.

use std::ffi::OsString;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use weft_api::types::Status;
use weft_lab::{AgentStatus, Cable, Host, HostStatus, Lab, LabOptions};
use weft_test_netns::tools;

use crate::api::Api;
use crate::weft::{
    Release, release_exe, {on_host, weft_exe},
};
use crate::{eventually, fast_path};

/// Number of labs that this process has created; makes their names unique.
static NEXT: AtomicU32 = AtomicU32::new(0);

/// The number of the host without an agent, which is on the underlay only.
pub const OUTSIDE: usize = 0;

/// A lab that is removed at the end of the test.
pub struct Cluster {
    lab: Lab,
    /// See [`fast_path::wanted`].
    is_fast: Option<bool>,
    /// `PATH` of commands on the hosts.
    path: OsString,
}

/// Result of a command.
#[derive(Clone, Debug)]
pub struct Ran {
    /// Exit status; 128 plus the signal number if a signal killed the command.
    pub status: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Options for a lab of `hosts` hosts, the first three of which are managers.
pub fn options(hosts: usize) -> Result<LabOptions> {
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let name = format!("t{}-{number}", std::process::id());
    Ok(LabOptions::new(weft_exe()?).named(name).with_hosts(hosts))
}

impl Cluster {
    /// Starts agents that form a cluster.
    pub fn up(hosts: usize) -> Result<Self> {
        Self::with(&options(hosts)?)
    }

    /// Starts agents without forming a cluster.
    pub fn unformed(hosts: usize) -> Result<Self> {
        Self::with(&options(hosts)?.without_cluster())
    }

    /// Starts a manager and a worker whose agents reconcile with the kernel at this interval.
    pub fn looking_again_every(interval: &str) -> Result<Self> {
        Self::looking_again_with(interval, &[])
    }

    /// As [`looking_again_every`](Self::looking_again_every), with additional agent arguments.
    pub fn looking_again_with(interval: &str, agent_args: &[&str]) -> Result<Self> {
        let mut options = options(2)?.without_cluster();
        let all = ["--config", "/etc/weft/weft.toml"].iter().chain(agent_args);
        options.agent_args = all.map(|&word| word.to_owned()).collect();
        options.agents = false;
        let cluster = Self::with(&options)?;
        let write = format!("echo 'resync = \"{interval}\"' > /etc/weft/weft.toml");
        for host in 1..=2 {
            cluster.sh(host, &["sh", "-c", &write])?;
            cluster.start_agent(host)?;
        }
        cluster.form(1, 2)?;
        Ok(cluster)
    }

    /// Starts a lab with these options.
    pub fn with(options: &LabOptions) -> Result<Self> {
        let cluster = Self {
            lab: Lab::up(options)?,
            is_fast: fast_path::wanted(),
            path: tools::path(),
        };
        if let Some(is_on) = cluster.is_fast.filter(|_| options.cluster) {
            cluster.weft(1, &format!("network update ingress --fast-path={is_on}"))?;
        }
        Ok(cluster)
    }

    /// Starts a host's agent and waits until it answers.
    pub fn start_agent(&self, host: usize) -> Result<()> {
        let host = self.host(host)?;
        host.start_agent()?;
        Ok(host.wait_ready(crate::PATIENCE)?)
    }

    /// Starts a host's agent from a release's program, which also becomes the host's command.
    pub fn start_release(&self, host: usize, release: Release) -> Result<()> {
        let program = release_exe(release)?;
        let program = program.to_string_lossy();
        self.sh(host, &["mount", "--bind", &program, "/run/weft-bin/weft"])?;
        self.start_agent(host)?;
        let running = self.api(host)?.status()?.version;
        let wanted = self.sh(host, &[&program, "--version"])?;
        ensure!(wanted.contains(&running), "h{host} runs {running}");
        Ok(())
    }

    /// Replaces a host's running agent by that of another release.
    pub fn change_release(&self, host: usize, release: Release) -> Result<()> {
        self.host(host)?.stop_agent()?;
        self.start_release(host, release)
    }

    /// Forms a cluster of the first `hosts` hosts, of which the first `managers` are managers.
    pub fn form(&self, managers: usize, hosts: usize) -> Result<()> {
        self.weft(1, "init")?;
        (2..=hosts).try_for_each(|host| {
            let role = if host <= managers {
                "manager"
            } else {
                "worker"
            };
            self.join(host, role, 1)
        })
    }

    /// Joins a host to the cluster of `manager`, with the token of this role.
    pub fn join(&self, host: usize, role: &str, manager: usize) -> Result<()> {
        let token = self.weft(manager, &format!("token {role} -q"))?;
        let address = self.host(manager)?.address();
        let join = format!("join --token {} {address}", token.trim());
        self.weft(host, &join).map(drop)
    }

    /// Opens the API of a host. The agent need not be ready.
    pub fn api(&self, host: usize) -> Result<Api> {
        Api::at(self.host(host)?.agent_socket())
    }

    /// Returns the path by which the test reaches a file of a host.
    pub fn file(&self, host: usize, path: &str) -> Result<PathBuf> {
        Ok(self.host(host)?.root().join(path.trim_start_matches('/')))
    }

    /// Runs `weft` on a host (h1 is 1) and returns its standard output. Fails unless it succeeds.
    pub fn weft(&self, host: usize, args: &str) -> Result<String> {
        let ran = self.try_weft(host, args)?;
        ensure!(
            ran.status == 0,
            "h{host}: weft {args}: {} ({})",
            ran.stderr.trim(),
            ran.status
        );
        Ok(ran.stdout)
    }

    /// Runs `weft` on a host and returns the result, successful or not. Arguments are split at spaces.
    pub fn try_weft(&self, host: usize, args: &str) -> Result<Ran> {
        let argv: Vec<&str> = std::iter::once("weft")
            .chain(args.split_whitespace())
            .chain(self.is_fast.and_then(|is_on| fast_path::flag(args, is_on)))
            .collect();
        self.run(host, &argv)
    }

    /// Runs `weft ... --format json` and parses its output.
    pub fn json(&self, host: usize, args: &str) -> Result<Value> {
        let text = self.weft(host, &format!("{args} --format json"))?;
        serde_json::from_str(&text).with_context(|| format!("weft {args}: {text}"))
    }

    /// Runs a command on a host.
    pub fn run(&self, host: usize, argv: &[&str]) -> Result<Ran> {
        self.spawn(host, argv)?.wait()
    }

    /// Runs a command on a host and returns its standard output. Fails unless it succeeds.
    pub fn sh(&self, host: usize, argv: &[&str]) -> Result<String> {
        let ran = self.run(host, argv)?;
        ensure!(
            ran.status == 0,
            "h{host}: {argv:?}: {} ({})",
            ran.stderr.trim(),
            ran.status
        );
        Ok(ran.stdout)
    }

    /// Lets later commands use the current Docker of `tests/support/docker` instead of the machine's.
    pub fn use_current_docker(&mut self) -> Result<()> {
        let mut path = OsString::from(tools::current_docker()?);
        path.push(":");
        path.push(&self.path);
        self.path = path;
        Ok(())
    }

    /// Starts a command on a host and returns while it runs; dropping the result kills it.
    pub fn spawn(&self, host: usize, argv: &[&str]) -> Result<Running> {
        tools::check(&argv.join(" "))?;
        let mut command = on_host(self.lab.name(), self.host(host)?.name())?;
        command
            .args(argv)
            .env("PATH", &self.path)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Ok(Running {
            child: Some(command.spawn()?),
        })
    }

    /// Fails unless `weft` on a host exits with `status` and prints one line that contains each of `says`.
    pub fn refused(&self, host: usize, args: &str, status: i32, says: &[&str]) -> Result<()> {
        let ran = self.try_weft(host, args)?;
        ran.is_refused(&format!("weft {args}"), status, says)
    }

    /// Starts a detached container on a network and returns its IPv4 address.
    pub fn container(&self, host: usize, network: &str, name: &str) -> Result<String> {
        self.weft(
            host,
            &format!("run --network {network} --name {name} --detach -- sleep infinity"),
        )?;
        self.address(host, &format!("{name}.{network}"))
    }

    /// Returns an endpoint's IPv4 address, or its IPv6 address if it has no other.
    pub fn address(&self, host: usize, endpoint: &str) -> Result<String> {
        let found = self.json(host, &format!("endpoint inspect {endpoint}"))?;
        let address = found["ipv4"].as_str().or(found["ipv6"].as_str());
        let address = address.context("no address")?;
        Ok(address.to_owned())
    }

    /// Returns the latest revision that a host has received.
    pub fn revision(&self, host: usize) -> Result<u64> {
        self.json(host, "status")?["revision"]
            .as_u64()
            .context("no revision")
    }

    /// Waits until every kernel reflects all changes that hosts in the cluster of `host` have made.
    pub fn settle(&self, host: usize) -> Result<()> {
        let api = self.api(host)?;
        let own = self.revision(host)?;
        // `host` may not have received the latest change of another host yet.
        let mut members = self.members(&api)?;
        let received = members.iter().map(|status| status.revision);
        let revision = received.fold(own, u64::max);
        self.weft(host, &format!("wait --revision {revision} --timeout 60s"))?;
        // `weft wait` omits nodes that are down, as those of a busy machine are after a pause.
        eventually(&format!("all have applied revision {revision}"), || {
            let applied = api.ask(async |api| api.applied().await)?;
            let is_behind = |status: &&Status| {
                let mut rows = applied.iter();
                !rows.any(|row| Some(&row.node) == status.node.as_ref() && row.revision >= revision)
            };
            let behind = members.iter().filter(is_behind);
            let behind: Vec<_> = behind.map(|status| status.name.clone()).collect();
            if !behind.is_empty() {
                members = self.members(&api)?;
                bail!("{behind:?} have not: {applied:?}");
            }
            if self.is_fast == Some(true) {
                self.members(&api)?.iter().try_for_each(fast_path::check)?;
            }
            Ok(())
        })
    }

    /// Returns the status of each running and connected agent in the cluster of `api`.
    fn members(&self, api: &Api) -> Result<Vec<Status>> {
        let cluster = api.status()?.cluster;
        let is_up = |host: &HostStatus| {
            host.cable == Cable::In && host.agent.as_ref().is_some_and(AgentStatus::is_alive)
        };
        let hosts = self.lab.status()?.hosts.into_iter().filter(is_up);
        let numbers = hosts.filter_map(|host| host.name.strip_prefix('h')?.parse().ok());
        let statuses = numbers.filter_map(|host| self.api(host).ok()?.status().ok());
        let in_cluster = |status: &Status| status.cluster == cluster && !status.locked;
        Ok(statuses.filter(in_cluster).collect())
    }

    /// Waits until there is a leader, as `asked` sees it, and returns the number of its host.
    pub fn leader(&self, asked: usize) -> Result<usize> {
        eventually("there is a leader", || self.current_leader(asked))
    }

    fn current_leader(&self, asked: usize) -> Result<usize> {
        let nodes = self.json(asked, "node ls")?;
        let leader = nodes
            .as_array()
            .into_iter()
            .flatten()
            .find(|node| node["leader"] == true);
        let name = leader
            .and_then(|node| node["name"].as_str())
            .context("no leader")?;
        name.trim_start_matches('h')
            .parse()
            .with_context(|| format!("leader is {name}"))
    }

    /// Returns host h`number`, or the one without an agent.
    pub fn host(&self, number: usize) -> Result<Host> {
        match number {
            OUTSIDE => Ok(self.lab.outside()?),
            number => Ok(self.lab.host(number)?),
        }
    }
}

/// With `WEFT_TEST_HOLD` set, the lab stays up for inspection until Enter is pressed.
impl Drop for Cluster {
    fn drop(&mut self) {
        if std::env::var_os("WEFT_TEST_HOLD").is_none() {
            return;
        }
        let name = self.lab.name();
        eprintln!("lab {name} is held: target/debug/weft lab exec --name {name} h1 -- bash");
        eprintln!(
            "its logs are in {}; press Enter to end it",
            self.lab.dir().display()
        );
        // Without a terminal, the read returns at once.
        let _ = std::io::stdin().read_line(&mut String::new());
    }
}

impl Deref for Cluster {
    type Target = Lab;

    fn deref(&self) -> &Lab {
        &self.lab
    }
}

impl Ran {
    /// Converts the output of a finished process.
    pub fn of(output: Output) -> Result<Self> {
        use std::os::unix::process::ExitStatusExt;
        let signal = || output.status.signal().map(|signal| 128 + signal);
        let status = output
            .status
            .code()
            .or_else(signal)
            .context("neither exit status nor signal")?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(Self {
            status,
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        })
    }

    /// Fails unless standard error is one line that contains each of `says`, and the status matches.
    pub fn is_refused(&self, what: &str, status: i32, says: &[&str]) -> Result<()> {
        let error = self.stderr.trim_end();
        ensure!(
            self.status == status,
            "{what}: status {} instead of {status}: {error}",
            self.status
        );
        ensure!(
            error.lines().count() == 1,
            "{what}: not one line: {error:?}"
        );
        for word in says {
            ensure!(
                error.contains(word),
                "{what}: {error:?} does not contain {word:?}"
            );
        }
        Ok(())
    }
}

/// A command in progress.
pub struct Running {
    child: Option<std::process::Child>,
}

impl Running {
    /// Waits until it exits.
    pub fn wait(mut self) -> Result<Ran> {
        let child = self.child.take().context("already waited for")?;
        Ran::of(child.wait_with_output()?)
    }

    /// Sends it a signal and waits until it exits.
    pub fn stop(self, signal: nix::sys::signal::Signal) -> Result<Ran> {
        let child = self.child.as_ref().context("already waited for")?;
        let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id())?);
        nix::sys::signal::kill(pid, signal)?;
        self.wait()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
