//! Checks the preconditions of an installation.

use std::fs;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use weft_api::types::{Finding, Severity};
use weft_host::config::{Config, DEFAULT_FILE, Overrides};
use weft_netns::KernelVersion;

use super::layout::{self, OPT_PROGRAM, PACKAGED_PROGRAM, PROGRAM, UNIT, nearest};
use super::unit::{self, UnitKind};
use super::{Program, files, settings};

/// Space for the unit and the configuration, and a margin.
const SPARE: u64 = 1 << 20;

/// Returns the reasons why `program` cannot be installed on this host.
pub(crate) fn obstacles(program: &Program, config: &Config) -> Vec<Finding> {
    let target = match program.deb {
        Some(_) => Path::new(PACKAGED_PROGRAM),
        None => layout::program(),
    };
    let directory = |file: &str| Path::new(file).parent().map(Path::to_owned);
    let mut needed: Vec<(Option<PathBuf>, u64)> = vec![(Some(config.data_dir.clone()), 0)];
    if files::digest(target).as_ref() != Some(&program.digest) {
        let size = fs::metadata(&program.path).map_or(0, |file| file.len());
        needed.push((target.parent().map(Path::to_owned), size + SPARE));
    }
    if layout::unit().is_none() {
        needed.push((directory(UNIT), SPARE));
    }
    if !Path::new(DEFAULT_FILE).exists() {
        needed.push((directory(DEFAULT_FILE), SPARE));
    }
    let disks = needed.into_iter();
    let disks = disks.filter_map(|(dir, bytes)| disk(&dir?, bytes));
    old_kernel()
        .into_iter()
        .chain(disks)
        .chain(unit_obstacle(program))
        .collect()
}

fn old_kernel() -> Option<Finding> {
    let error = KernelVersion::running().check().err()?;
    let remedy = "install a newer kernel or system, such as Debian 11 or Ubuntu 22.04";
    Some(Finding::new(
        Severity::Error,
        "kernel",
        error.to_string(),
        remedy,
    ))
}

fn disk(dir: &Path, bytes: u64) -> Option<Finding> {
    let existing = nearest(dir);
    let free = weft_host::facts::disk(existing).map_or(u64::MAX, |disk| disk.free);
    let shown = dir.display();
    let (message, remedy) = if let Err(errno) = access(existing, AccessFlags::W_OK) {
        let other = Path::new(OPT_PROGRAM)
            .parent()
            .filter(|_| Path::new(PROGRAM).starts_with(dir));
        let other =
            other.map(|dir| format!(", or let weft use {0}: 'mkdir -p {0}'", dir.display()));
        (
            format!("{shown} cannot be written: {}", errno.desc()),
            format!("make it writable{}", other.unwrap_or_default()),
        )
    } else if !existing.is_dir() {
        let message = format!("{} is not a directory", existing.display());
        (message, "move it away".to_owned())
    } else if free < bytes {
        (
            format!(
                "{shown} has {} MiB free, and weft needs {}",
                free >> 20,
                bytes.div_ceil(1 << 20)
            ),
            "free or add space there".to_owned(),
        )
    } else {
        return None;
    };
    Some(Finding::new(Severity::Error, "disk", message, remedy))
}

fn unit_obstacle(program: &Program) -> Option<Finding> {
    let finding = |message: String, remedy| Finding::new(Severity::Error, "unit", message, remedy);
    if fs::read_link(UNIT).is_ok_and(|target| target == Path::new("/dev/null")) {
        let message = "weft.service is masked".to_owned();
        return Some(finding(message, "run 'systemctl unmask weft'"));
    }
    let is_replaced = unit::read(Path::new(UNIT), layout::program()) == UnitKind::Unfit;
    let paths = |text: &str| Overrides {
        file: settings::of_unit(text)
            .file
            .filter(|file| file != Path::new(DEFAULT_FILE)),
        ..settings::of_unit(text)
    };
    // Without its data, the next agent would remove the containers.
    let has_paths = paths(&fs::read_to_string(UNIT).ok()?) != Overrides::default();
    (program.deb.is_none() && is_replaced && has_paths).then(|| {
        finding(
            format!("this version must replace {UNIT}, which selects the agent's files"),
            "move these options to /etc/weft/weft.toml",
        )
    })
}
