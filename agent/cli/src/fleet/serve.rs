//! `weft internal serve`: performs [`Step`]s on a host, as root.

use std::io::{self, BufRead, Read, Write};
use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use weft_api::client::{Client, block_on};
use weft_api::exit::CliError;
use weft_api::types::{
    Advice, JoinRequest, KeyChange, LeaveRequest, NodeUpdateRequest, Role, Status, UnlockRequest,
};
use weft_host::config::Config;
use weft_raft::control::DataDir;
use weft_raft::control::state_of_backup;

use super::beacon::{Beacon, BeaconSpec};
use super::rule_changes::RuleChanges;
use super::step::{Answer, LINE_MAX, READY, SILENCE, Step};
use super::{RETRY, VERIFY, floating};
use crate::args::MigrateArgs;
use crate::doctor::{HostReport, Survey};
use crate::install::{self, Change, InstallLock, Installed, Program, settings};
use crate::migrate;
use crate::signals::Signals;

/// Time limit for the agent's status.
const STATUS: Duration = Duration::from_secs(4);

/// Serves the operator until the connection ends. `dir` has the package; `ssh` is the value of `SSH_CONNECTION`.
pub(crate) fn serve(mark: &str, dir: &Path, ssh: &str) -> Result<ExitCode, CliError> {
    let deb = Some(dir.join("package")).filter(|deb| deb.exists());
    let config = settings::config()?;
    let mut server = Server {
        program: Program::at(dir.join("weft"), deb)?,
        client: Client::new(&config.socket),
        config,
        ssh_address: ssh
            .split(' ')
            .nth(2)
            .and_then(|address| address.parse().ok()),
        change: None,
        beacon: None,
        stage: Stage::Unverified,
        unlock_key: None,
    };
    // The predecessor of a lost connection may still be undoing its changes.
    drop(InstallLock::acquire()?);
    let say = |text: &str| writeln!(io::stdout(), "\n{mark} {text}");
    block_on(async {
        let (mut signals, mut lines) = (Signals::new()?, read_lines());
        let mut said = say(READY);
        while said.is_ok() {
            let line = tokio::select! {
                line = timeout(SILENCE, lines.recv()) => line.ok().flatten(),
                () = signals.next() => None,
            };
            match line.as_deref().map(str::trim) {
                None => break,
                Some("") => {}
                Some(line) => said = say(&json(&server.answer(line).await)?.to_string()),
            }
        }
        server.end().await
    })??;
    Ok(ExitCode::SUCCESS)
}

/// Returns the complete lines of standard input.
fn read_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        loop {
            let mut line = String::new();
            let read = io::stdin()
                .lock()
                .take(LINE_MAX as u64)
                .read_line(&mut line);
            if read.is_err() || !line.ends_with('\n') || sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}

fn json(value: &impl Serialize) -> Result<Value, CliError> {
    serde_json::to_value(value).map_err(|error| CliError::failed(error.to_string()))
}

/// Returns a command's output and its error.
fn outcome(out: &[u8], error: Option<CliError>) -> Result<Value, CliError> {
    json(&(
        String::from_utf8_lossy(out),
        error.map(|error| error.to_string()),
    ))
}

/// Progress of an installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The end of the connection reverts it.
    Unverified,
    /// This connection has created the host's cluster.
    Created,
    Complete,
}

struct Server {
    program: Program,
    config: Config,
    client: Client,
    ssh_address: Option<IpAddr>,
    change: Option<(Change, InstallLock)>,
    stage: Stage,
    beacon: Option<Beacon>,
    /// The key that this manager needs after a restart. It never leaves the host.
    unlock_key: Option<String>,
}

impl Server {
    async fn answer(&mut self, line: &str) -> Answer {
        let step = serde_json::from_str(line);
        let step = step.map_err(
            |_| "the package's program does not know this step; use that program as the command",
        )?;
        if !matches!(step, Step::Probe { .. })
            && let Some(beacon) = self.beacon.take()
        {
            beacon.close().await;
        }
        self.perform(step).await.map_err(|error| error.to_string())
    }

    async fn perform(&mut self, step: Step) -> Result<Value, CliError> {
        match step {
            Step::Examine => {
                self.unlock().await;
                let mut report = HostReport::read(&self.config, &self.program, None).await;
                report.ssh_address = self.ssh_address;
                return json(&report);
            }
            Step::Survey {
                address,
                ports,
                is_encrypted,
                esp_port,
            } => {
                return json(
                    &Survey::read(&self.config, address, &ports, is_encrypted, esp_port).await,
                );
            }
            Step::Probe {
                beacon,
                addresses,
                agents,
            } => return json(&self.beacon(beacon).await.probe(&addresses, &agents).await),
            Step::Install {
                replaces, protocol, ..
            } => {
                return json(&self.install(replaces, protocol).await?);
            }
            Step::Token(role) => return json(&self.client.token(role, false).await?),
            Step::PreviewUpgrade => return json(&self.rule_changes().await?),
            Step::Migrate => return self.migrate().await,
            Step::SurveyTasks => return json(&migrate::survey(&self.config).await),
            Step::PreviewMigration(hosts) => {
                let mut out = Vec::new();
                let planned = migrate::preview(&self.config, &hosts, &mut out).await;
                return outcome(&out, planned.err());
            }
            Step::SurveyAddress(address) => {
                return json(&floating::survey(&self.client, address).await);
            }
            Step::CreateFloatingIp(address) => {
                return json(&floating::create(&self.client, address).await?);
            }
            Step::Activate => {
                self.fetch_key().await?;
                return json(&install::lift_limit()?);
            }
            Step::Init(_) | Step::Join(_) | Step::Keep if self.change.is_none() => {
                return Err(CliError::failed(
                    "the connection was lost after the installation",
                ));
            }
            Step::Init(request) => {
                self.client.init(&request).await?;
                self.stage = Stage::Created;
            }
            Step::Join(request) => return self.join(&request).await,
            Step::Promote(node) => self.promote(&node).await?,
            Step::RemoveNode(node) => drop(self.client.node_remove(&node, true).await?),
            Step::Keep => self.stage = Stage::Complete,
            Step::Revert { program } => self.revert(program.as_deref()).await?,
        }
        Ok(Value::Null)
    }

    async fn beacon(&mut self, spec: BeaconSpec) -> &mut Beacon {
        let beacon = match self.beacon.take() {
            Some(beacon) => beacon,
            None => Beacon::open(spec).await,
        };
        self.beacon.insert(beacon)
    }

    async fn migrate(&self) -> Result<Value, CliError> {
        let _lock = self
            .change
            .is_none()
            .then(InstallLock::acquire)
            .transpose()?;
        let mut out = Vec::new();
        // The move outlasts the connection.
        let (args, is_interrupted) = (MigrateArgs::default(), AtomicBool::new(false));
        let moved = migrate::perform(&self.config, args, &is_interrupted, &mut out).await;
        outcome(&out, moved.err())
    }

    /// The running agent's API does not show the age of objects, but its backup does. That never leaves the host.
    async fn rule_changes(&self) -> Result<RuleChanges, CliError> {
        let backup = self.client.backup().await?;
        let state =
            state_of_backup(&backup.bytes).map_err(|error| CliError::failed(error.to_string()))?;
        Ok(RuleChanges::of(state.view(), state.workloads()))
    }

    async fn promote(&self, node: &str) -> Result<(), CliError> {
        let request = NodeUpdateRequest {
            role: Some(Role::Manager),
            ..NodeUpdateRequest::default()
        };
        self.client.node_update(node, &request).await.map(drop)
    }

    async fn join(&mut self, request: &JoinRequest) -> Result<Value, CliError> {
        match self.client.join(request).await {
            Err(CliError::Api(error)) => {
                return json(&Advice::new(error.cause, error.message, ""));
            }
            joined => joined?,
        };
        self.stage = Stage::Complete;
        Ok(Value::Null)
    }

    async fn status(&self) -> Option<Status> {
        timeout(STATUS, self.client.status()).await.ok()?.ok()
    }

    /// Returns the digest of the host's program.
    fn program(&self, agent: Option<&Status>) -> Option<String> {
        Installed::read(&self.config, agent.map(|status| status.pid)).program
    }

    async fn install(
        &mut self,
        replaces: Option<String>,
        protocol: Option<u16>,
    ) -> Result<Vec<Advice>, CliError> {
        let lock = InstallLock::acquire()?;
        let status = self.status().await;
        if self.program(status.as_ref()) != replaces {
            return Err(CliError::failed(
                "the host's program has changed since the examination",
            ));
        }
        self.fetch_key().await?;
        let mut change = Change::begin(&self.config)?;
        change.was_member |= status.is_some_and(|status| status.cluster.is_some());
        let (change, _) = self.change.insert((change, lock));
        if let Some(protocol) = protocol {
            change.limit(protocol)?;
        }
        change.install(&self.program, &self.config)?;
        change.start(&self.program)?;
        Ok(change.warnings.clone())
    }

    /// Reads the unlock key from a manager's agent before a restart.
    async fn fetch_key(&mut self) -> Result<(), CliError> {
        if DataDir(&self.config.data_dir).is_locked() && self.unlock_key.is_none() {
            self.unlock_key = self.client.unlock_key(KeyChange::Keep).await?.key;
        }
        Ok(())
    }

    /// Unlocks the agent if it is locked: after a failed start, systemd starts it again at any time. Returns whether
    /// it needs the key no longer.
    async fn unlock(&self) -> bool {
        let Some(key) = self.unlock_key.clone() else {
            return true;
        };
        match self.status().await {
            Some(status) if status.locked => {
                self.client.unlock(&UnlockRequest { key }).await.is_ok()
            }
            status => status.is_some(),
        }
    }

    async fn revert(&mut self, program: Option<&str>) -> Result<(), CliError> {
        let status = self.status().await;
        let Some((change, _)) = &self.change else {
            if program.is_some() && self.program(status.as_ref()).as_deref() != program {
                let _lock = InstallLock::acquire()?;
                self.fetch_key().await?;
                install::restore_previous(program)?;
            }
            return Ok(());
        };
        let status = status.filter(|status| status.cluster.is_some());
        let has_entered =
            !change.was_member && (status.is_some() || DataDir(&self.config.data_dir).is_member());
        if has_entered {
            let is_alone = status.is_some_and(|status| status.peers.is_empty());
            if self.stage != Stage::Created || !is_alone {
                return Err(CliError::failed(
                    "the host has become a member of a cluster",
                ));
            }
            // This run has created the cluster.
            let request = LeaveRequest {
                force: true,
                skip_backup: true,
            };
            self.client.leave(&request).await?;
        }
        let Some((mut change, _lock)) = self.change.take() else {
            return Ok(());
        };
        change.owns_kernel_state |= has_entered;
        change.revert()
    }

    /// Leaves the host in its earlier state or in the complete new one.
    async fn end(mut self) -> Result<(), CliError> {
        let reverted = match self.stage {
            Stage::Unverified => self.revert(None).await,
            Stage::Created | Stage::Complete => Ok(()),
        };
        let deadline = Instant::now() + VERIFY;
        while !self.unlock().await && Instant::now() < deadline {
            sleep(RETRY).await;
        }
        if let Some((change, _lock)) = self.change {
            change.commit();
        }
        reverted
    }
}
