//! Connects to hosts with the operator's `ssh`, once each. The login shell sees only the command `sh`.

use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::process::Command;
use tokio::sync::Semaphore;
use weft_api::exit::CliError;
use weft_api::types::Finding;
use weft_model::protocol::OLDEST_PEER_RELEASE;

use super::package::Package;
use super::problems::problem;
use super::release::{Platform, Release};
use super::shell::{Shell, quoted};
use super::step::{Answer, READY, Step};
use super::transport::{Connection, Transport};
use crate::install::THIS_PROGRAM;
use crate::install::layout::PACKAGED_UNIT;

/// Destination that runs commands on this machine, without `ssh`.
pub(super) const LOCALHOST: &str = "localhost";
/// Options of `ssh`. Questions would block; a master connection would keep the output open.
const OPTIONS: [&str; 11] = [
    "-T",
    "-oBatchMode=yes",
    "-oConnectTimeout=10",
    "-oServerAliveInterval=5",
    "-oServerAliveCountMax=3",
    "-oControlMaster=no",
    "-oClearAllForwardings=yes",
    "-oForwardAgent=no",
    "-oForwardX11=no",
    "-oRemoteCommand=none",
    "-oLogLevel=INFO",
];
const PREPARE: &str = include_str!("prepare.sh");
/// Time limits: of a login, and of a transfer over a slow line.
const LOGIN: Duration = Duration::from_secs(60);
const TRANSFER: Duration = Duration::from_secs(600);
/// Time limit for finding the addresses of a destination.
const LOOKUP: Duration = Duration::from_secs(3);
/// Hosts that log in and receive the package at the same time. By default, a jump host admits ten.
const CONNECTING_MAX: usize = 8;

/// Connects to real hosts.
#[derive(Debug)]
pub(super) struct Ssh {
    release: Release,
    connecting: Semaphore,
}

impl Ssh {
    pub(super) fn new(release: Release) -> Self {
        // Each host takes three pipes.
        weft_base::limits::raise_descriptor_limit();
        Self {
            release,
            connecting: Semaphore::new(CONNECTING_MAX),
        }
    }

    async fn open(&self, destination: &str) -> Result<Box<dyn Connection>, Finding> {
        let _turn = self.connecting.acquire().await;
        let unreachable = |reason: String| {
            let remedy = format!(
                "make 'echo hostname | ssh {} sh' print the host's name, without questions",
                quoted(destination)
            );
            problem("ssh", reason, remedy)
        };
        let mark =
            new_mark().ok_or_else(|| unreachable("the kernel has no random numbers".to_owned()))?;
        let shell = Shell::start(&mut command(destination), &mark);
        let mut shell = shell.map_err(|error| unreachable(format!("cannot run ssh: {error}")))?;
        // A start-up file may have replaced the login shell by another one. All shells understand this line.
        let greeting = format!("exec sh -c 'echo; echo {mark} sh; exec sh'\n");
        shell.send(greeting.into_bytes()).await;
        shell.answer(LOGIN).await.map_err(unreachable)?;
        shell.forget_remarks();
        match self.prepare(&mut shell, &mark).await {
            Ok(()) => Ok(Box::new(Session { shell, unread: 0 })),
            Err(problem) => {
                shell.close().await;
                Err(problem)
            }
        }
    }

    /// Asks a host for its platform, and returns its file.
    async fn select(&self, shell: &mut Shell, mark: &str) -> Result<&Package, Finding> {
        let question =
            format!("echo; echo {mark} $(uname -m) $([ ! -e {PACKAGED_UNIT} ] || echo packaged)\n");
        shell.send(question.into_bytes()).await;
        let answer = shell.answer(LOGIN).await;
        let answer = answer.map_err(|reason| unprepared("", &reason))?;
        let mut words = answer.split_whitespace();
        let platform = Platform {
            machine: words.next().unwrap_or_default(),
            is_packaged: words.next().is_some(),
        };
        self.release.package(platform).map_err(|problem| *problem)
    }

    /// Runs [`PREPARE`] until the package's program responds.
    async fn prepare(&self, shell: &mut Shell, mark: &str) -> Result<(), Finding> {
        let package = self.select(shell, mark).await?;
        let package_bytes = package.bytes.len();
        let is_deb = package.is_deb;
        // In braces, so that the shell reads all of it first, and nothing runs if a part is missing.
        let script = format!(
            "{{\nmark={mark} package_bytes={package_bytes} is_deb={is_deb}\n{PREPARE}exit\n}}\n"
        );
        shell.send(script.into_bytes()).await;
        // The package is sent at most once.
        for _ in 0..2 {
            let answer = shell.answer(TRANSFER).await;
            match &*answer.map_err(|reason| unprepared("", &reason))? {
                "send package" => shell.send(package.bytes.clone()).await,
                READY => {
                    shell.keep_alive().await;
                    shell.forget_remarks();
                    return Ok(());
                }
                other => {
                    return Err(unprepared(
                        other.trim_start_matches("failed "),
                        &shell.last_words().await,
                    ));
                }
            }
        }
        Err(unprepared("", "it keeps asking for files"))
    }
}

impl Transport for Ssh {
    fn connect<'a>(
        &'a self,
        destination: &'a str,
    ) -> LocalBoxFuture<'a, Result<Box<dyn Connection>, Finding>> {
        self.open(destination).boxed_local()
    }

    fn targets<'a>(&'a self, destination: &'a str) -> LocalBoxFuture<'a, Vec<IpAddr>> {
        tokio::time::timeout(LOOKUP, resolve(destination))
            .map(|found| found.ok().flatten().unwrap_or_default())
            .boxed_local()
    }
}

/// Resolves the host name that the operator's configuration gives a destination. It makes no connection.
async fn resolve(destination: &str) -> Option<Vec<IpAddr>> {
    let mut ssh = Command::new("ssh");
    ssh.args(["-G", "--", destination])
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let settings = String::from_utf8(ssh.output().await.ok()?.stdout).ok()?;
    let name = settings
        .lines()
        .find_map(|line| line.strip_prefix("hostname "))?;
    Some(
        tokio::net::lookup_host((name, 0))
            .await
            .ok()?
            .map(|addr| addr.ip())
            .collect(),
    )
}

/// Returns the command that leads to a shell. Ctrl-C must not reach it: this program cleans the hosts first.
fn command(destination: &str) -> Command {
    let is_local = destination == LOCALHOST;
    let mut command = Command::new(if is_local { "sh" } else { THIS_PROGRAM });
    if is_local {
        command.process_group(0);
    } else {
        command
            .args(["internal", "ssh", "--", destination])
            .kill_on_drop(true);
    }
    command
}

/// Becomes `ssh`, in a session without a terminal: `BatchMode` does not keep the `ssh` of a jump host from asking.
pub(crate) fn exec_ssh(destination: &str) -> Result<ExitCode, CliError> {
    nix::unistd::setsid().map_err(std::io::Error::from)?;
    let mut ssh = std::process::Command::new("ssh");
    let error = ssh.args(OPTIONS).args(["--", destination, "sh"]).exec();
    Err(CliError::failed(format!("cannot run ssh: {error}")))
}

pub(super) fn new_mark() -> Option<String> {
    let mut bytes = [0; 8];
    SystemRandom::new().fill(&mut bytes).ok()?;
    Some(format!("{:016x}", u64::from_ne_bytes(bytes)))
}

/// Explains why [`PREPARE`] has failed at a stage. `said` are the host's last words.
fn unprepared(stage: &str, said: &str) -> Finding {
    let (check, message, remedy) = match stage {
        "no-sudo" => (
            "permission",
            "the user is not root, and the host has no sudo".to_owned(),
            "connect as root, or install sudo",
        ),
        "sudo" if said.contains("tty") => (
            "permission",
            format!("sudo requires a terminal: {said}"),
            "connect as root, or add 'Defaults !requiretty' with 'visudo'",
        ),
        "sudo" => (
            "permission",
            format!("the user cannot run root's commands: {said}"),
            "connect as root, or allow sudo without a password (NOPASSWD)",
        ),
        "directory" => (
            "disk",
            "/var/tmp, /tmp and the home directory are full, read-only or accept no programs"
                .to_owned(),
            "free 200 MiB in one of them, and mount it writable and without noexec",
        ),
        "copy" => (
            "disk",
            format!("the package cannot be copied: {said}"),
            "free disk space in /var/tmp",
        ),
        "no-dpkg" => (
            "program",
            "the host has no dpkg".to_owned(),
            "use the release's .tar.gz instead of the .deb",
        ),
        "unpack" => (
            "program",
            format!("the .deb cannot be unpacked: {said}"),
            "use an intact package of weft",
        ),
        "program" if said.contains("GLIBC_") => (
            "program",
            format!("the program needs a newer C library than this host has: {said}"),
            "build a static program with 'cargo static', or use the files of a release",
        ),
        "program" => (
            "program",
            format!("the program does not run on this host: {said}"),
            "use the directory of a release, which has a static program for each architecture",
        ),
        "foreign" => (
            "program",
            "the package's program is not weft".to_owned(),
            "use a package of weft",
        ),
        "outdated" => (
            "program",
            format!("the package is older than weft {OLDEST_PEER_RELEASE}"),
            "use a package of this release",
        ),
        _ => (
            "ssh",
            format!("the host cannot be examined: {said}"),
            "remove this cause",
        ),
    };
    problem(check, message, remedy)
}

/// A conversation over a shell.
struct Session {
    shell: Shell,
    /// Steps whose answers are outstanding.
    unread: usize,
}

impl Connection for Session {
    fn perform<'a>(&'a mut self, step: &'a Step) -> LocalBoxFuture<'a, Result<Answer, String>> {
        let work = async move {
            let line = serde_json::to_string(step).map_err(|error| error.to_string())?;
            self.shell.send(format!("{line}\n").into_bytes()).await;
            self.unread += 1;
            loop {
                let answer = self.shell.answer(step.timeout()).await?;
                self.unread -= 1;
                if self.unread == 0 {
                    return serde_json::from_str(&answer)
                        .map_err(|error| format!("invalid answer: {error}"));
                }
            }
        };
        work.boxed_local()
    }

    fn close(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        self.shell.close().boxed_local()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_have_their_own_remedies() {
        for (stage, said, remedy) in [
            (
                "sudo",
                "sudo: sorry, you must have a tty to run sudo",
                "!requiretty",
            ),
            ("sudo", "sudo: a password is required", "NOPASSWD"),
            ("program", "version `GLIBC_2.38' not found", "cargo static"),
            ("program", "Exec format error", "architecture"),
        ] {
            let found = unprepared(stage, said);
            assert!(
                found.message.contains(said) && found.remedy.contains(remedy),
                "{found:?}"
            );
        }
    }
}
