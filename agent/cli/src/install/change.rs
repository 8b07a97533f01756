//! One installation on this host, which can be undone until it is committed.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use weft_api::exit::CliError;
use weft_api::types::{Advice, Cause};
use weft_enforcement::{LOAD_BRIDGE_NETFILTER, tracks_bridges};
use weft_host::config::{Config, DEFAULT_FILE};
use weft_raft::control::DataDir;

use super::journal::Journal;
use super::layout::{self, LIMIT, MODULES, SUDO_LINK, UNIT, previous};
use super::program::{THIS_PROGRAM, executable};
use super::service::{self, Service};
use super::unit::{self, UnitKind};
use super::{Program, changing, deb, files, modules, purge, run};

const CONFIG_TEXT: &str = include_str!("../../../../deploy/config/weft.toml");
/// Lets the administrator forbid packages to start services (Debian Policy 9.3.3).
const POLICY: &str = "/usr/sbin/policy-rc.d";

/// The record of an installation.
#[derive(Debug)]
pub(crate) struct Change {
    journal: Journal,
    deb: Option<deb::Undo>,
    before: Service,
    /// Digest of the program that the agent ran.
    program: Option<String>,
    /// Whether the host had files of a member. If so, nothing is removed from the data directory.
    pub(crate) was_member: bool,
    /// Whether all kernel objects of weft, and the run directory, result from this change.
    pub(crate) owns_kernel_state: bool,
    /// Whether a new unit or drop-in needs a restart.
    is_reconfigured: bool,
    /// What was done, one line each.
    pub(super) done: Vec<String>,
    /// What the operator should know, one line each.
    pub(crate) warnings: Vec<Advice>,
}

impl Change {
    fn warn(&mut self, reason: String, remedy: &str) {
        self.warnings
            .push(Advice::new(Cause::Other, reason, remedy));
    }

    /// Reads the state to return to. Changes nothing.
    pub(crate) fn begin(config: &Config) -> Result<Self, CliError> {
        let before = Service::read()?;
        Ok(Self {
            journal: Journal::default(),
            deb: None,
            program: before.program(),
            before,
            was_member: DataDir(&config.data_dir).is_member(),
            owns_kernel_state: !config.run_dir.exists(),
            is_reconfigured: false,
            done: Vec::new(),
            warnings: Vec::new(),
        })
    }

    /// Limits the next agent to a protocol, until [`lift_limit`] or a reboot.
    pub(crate) fn limit(&mut self, protocol: u16) -> Result<(), CliError> {
        self.write(
            LIMIT,
            &format!("[Service]\nEnvironment=WEFT_PROTOCOL={protocol}\n"),
        )?;
        self.is_reconfigured = true;
        service::reload()
    }

    /// Installs the files of a program or package. A package restarts the agent.
    pub(crate) fn install(&mut self, program: &Program, config: &Config) -> Result<(), CliError> {
        // systemd creates the directory of this file, also for another `data-dir`.
        self.journal.save(Path::new(purge::LIST))?;
        if !self.was_member {
            for file in super::agent_files::data_files(&config.data_dir) {
                self.journal.save(&file)?;
            }
        }
        match &program.deb {
            Some(package) => self.install_deb(package),
            None => self.install_files(program),
        }
    }

    fn install_deb(&mut self, package: &Path) -> Result<(), CliError> {
        let config = Path::new(DEFAULT_FILE);
        self.journal.save(config)?;
        self.journal
            .save(&config.with_added_extension("dpkg-dist"))?;
        self.deb = Some(deb::Undo::prepare(package, self.before.pid)?);
        deb::install(package).inspect_err(|error| {
            if deb::is_locked(error) {
                self.deb = None;
            }
        })
    }

    fn install_files(&mut self, program: &Program) -> Result<(), CliError> {
        let path = layout::program();
        let is_replaced = self.put_program(program, path)?;
        self.put_unit(path, is_replaced)?;
        if !Path::new(DEFAULT_FILE).exists() {
            self.write(DEFAULT_FILE, CONFIG_TEXT)?;
            self.done.push(format!("Wrote {DEFAULT_FILE}"));
        }
        match modules::put(&mut self.journal, Path::new(MODULES), is_replaced) {
            Ok(true) => {
                modules::load();
                self.done.push(format!("Wrote {MODULES}"));
            }
            Ok(false) => {}
            Err(error) => self.warn(
                format!("{error}, so encrypted networks may be slower"),
                "remove the cause, and install again",
            ),
        }
        let sudoers = fs::read_to_string("/etc/sudoers").unwrap_or_default();
        let link = Path::new(SUDO_LINK);
        // The link is a convenience, which a read-only `/usr` forbids.
        if layout::sudo_misses(&sudoers, path)
            && !weft_base::files::exists(link)
            && self
                .journal
                .change(link, |link| symlink(path, link))
                .is_ok()
        {
            self.done
                .push(format!("Linked {SUDO_LINK}, where sudo finds it"));
        }
        Ok(())
    }

    /// Returns whether it has replaced another program.
    fn put_program(&mut self, program: &Program, path: &Path) -> Result<bool, CliError> {
        let installed = files::digest(path);
        // The file was replaced without a restart, for example by an interrupted installation.
        let running = self
            .before
            .pid
            .filter(|_| installed != self.program)
            .map(executable);
        if let Some(running) = running.filter(|running| was_at(running, path)) {
            self.journal.save_program(path, &running)?;
        }
        if installed.as_ref() == Some(&program.digest) {
            return Ok(false);
        }
        if installed.is_some() {
            self.journal
                .change(&previous(path), |previous| files::link(path, previous))?;
        }
        let copy = |path: &Path| files::put(path, File::open(&program.path)?, 0o755);
        self.journal.change(path, copy)?;
        let details = crate::version::details();
        self.done
            .push(format!("Installed {}: weft {details}", path.display()));
        Ok(installed.is_some())
    }

    fn put_unit(&mut self, program: &Path, is_upgrade: bool) -> Result<(), CliError> {
        let path = Path::new(UNIT);
        let found = unit::read(path, program);
        let keep = |copy: &Path| files::link(path, copy);
        match found {
            UnitKind::Current | UnitKind::Edited => {
                if is_upgrade {
                    // It belongs to the program before the previous one.
                    self.journal
                        .change(&previous(path), weft_base::files::remove)?;
                }
                if is_upgrade && found == UnitKind::Edited {
                    self.warn(
                        format!("{UNIT} has your changes and stays"),
                        "with 'systemctl edit weft' instead, you also get the units of new versions",
                    );
                }
                return Ok(());
            }
            UnitKind::Missing => {}
            UnitKind::Released => self.journal.change(&previous(path), keep)?,
            UnitKind::Unfit => {
                self.journal.change(&previous(path), keep)?;
                self.journal.change(&unit::aside(path), keep)?;
                let aside = unit::aside(path);
                self.warn(
                    format!(
                        "this version does not work with your edited {UNIT}, which is now {}",
                        aside.display()
                    ),
                    "put your changes into 'systemctl edit weft'",
                );
            }
        }
        self.write(UNIT, &unit::text(program))?;
        self.done.push(format!("Wrote {UNIT}"));
        self.is_reconfigured = true;
        service::reload()
    }

    fn write(&mut self, path: &str, text: &str) -> Result<(), CliError> {
        let put = |path: &Path| files::put(path, text.as_bytes(), 0o644);
        self.journal.change(Path::new(path), put)
    }

    /// Makes the service run the program, now and after a reboot. Returns once the agent is ready.
    pub(crate) fn start(&mut self, program: &Program) -> Result<(), CliError> {
        let now = Service::read()?;
        let is_restarted = now.pid != self.before.pid;
        if !now.is_enabled && (program.deb.is_none() || !self.was_member) {
            service::apply("enable")?;
        }
        let runs = now.pid.is_some_and(|pid| program.is_run_by(pid));
        if runs && (is_restarted || !self.is_reconfigured) {
            return Ok(());
        }
        let is_untouched = !now.is_started || (now.pid.is_some() && !is_restarted);
        if program.deb.is_some() && is_untouched && Path::new(POLICY).exists() {
            return Err(CliError::failed(format!(
                "{POLICY} forbids the package to start weft.service; allow that"
            )));
        }
        self.warnings.extend(service::restart()?);
        // A failed probe needs no warning: a policy that cannot be enforced reports that itself.
        if tracks_bridges().is_ok_and(|does| !does) {
            let reason = "this kernel tracks no connections on bridges, so a network policy would close its containers";
            self.warn(reason.to_owned(), LOAD_BRIDGE_NETFILTER);
        }
        self.done.push(if self.before.pid.is_some() {
            "Restarted weft.service; packets continued to flow".to_owned()
        } else {
            "Started weft.service".to_owned()
        });
        Ok(())
    }

    /// Keeps the installation.
    pub(crate) fn commit(self) {
        self.journal.commit();
    }

    /// Returns to the state at [`Self::begin`]. The caller must make sure that the host has not joined a cluster.
    pub(crate) fn revert(self) -> Result<(), CliError> {
        // Each step runs, also after the failure of another one.
        let mut results = Vec::new();
        let has_unit = layout::unit().is_some();
        if has_unit && !self.before.is_started {
            results.push(service::stop());
        }
        if has_unit && !self.before.is_enabled {
            results.push(service::apply("disable"));
        }
        if self.owns_kernel_state && !self.was_member && !self.before.is_started {
            let mut removal = Command::new(THIS_PROGRAM);
            results.push(run(removal.args(["internal", "remove-state"])).map(drop));
        }
        results.extend(self.deb.as_ref().map(deb::Undo::perform));
        results.push(self.journal.revert());
        results.push(service::reload());
        let is_untouched = Service::read().is_ok_and(|now| now.pid == self.before.pid);
        if let Some(digest) = self.program.filter(|_| !is_untouched) {
            results.push(service::restore(&digest));
        }
        results.into_iter().collect()
    }
}

/// Whether the program of a process was at `path` when it started.
fn was_at(executable: &Path, path: &Path) -> bool {
    let target = fs::read_link(executable).unwrap_or_default();
    target
        .to_string_lossy()
        .starts_with(&*path.to_string_lossy())
}

/// Removes the limit of [`Change::limit`] and restarts the agent. Returns whether there was a limit.
pub(crate) fn lift_limit() -> Result<bool, CliError> {
    let mut journal = Journal::default();
    if !journal.change(Path::new(LIMIT), weft_base::files::remove)? {
        return Ok(false);
    }
    if let Err(error) = service::reload().and_then(|()| service::restart()) {
        // The agent has worked with the limit, and the next attempt must find it.
        journal.revert()?;
        service::reload()?;
        return Err(error);
    }
    journal.commit();
    remove_limit().map(|()| true)
}

fn remove_limit() -> Result<(), CliError> {
    let limit = Path::new(LIMIT);
    weft_base::files::remove(limit).map_err(changing(limit))?;
    // It may have other drop-ins.
    let _ = limit.parent().map(fs::remove_dir);
    Ok(())
}

/// Returns to the program and the unit that the last installation replaced. With `digest`, only to that program.
pub(crate) fn restore_previous(digest: Option<&str>) -> Result<(), CliError> {
    let (program, unit) = (layout::program(), Path::new(UNIT));
    let found = files::digest(&previous(program));
    let Some(found) = found.filter(|found| digest.is_none_or(|digest| digest == found)) else {
        return Err(CliError::failed(format!(
            "the previous program is not at {}; run the version to install with `install`",
            previous(program).display()
        )));
    };
    if previous(unit).exists()
        && let Some(kept) = unit::remove(unit, program).map_err(changing(unit))?
    {
        weft_base::terminal::warn(&format!("your edited {UNIT} is now {}", kept.display()));
    }
    for path in [program, unit] {
        if previous(path).exists() {
            fs::rename(previous(path), path).map_err(changing(path))?;
        }
    }
    let list = Path::new(MODULES);
    modules::revert(list).map_err(changing(list))?;
    if digest.is_some() {
        remove_limit()?;
    }
    service::reload()?;
    service::restore(&found)
}
