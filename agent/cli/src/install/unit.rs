//! Decides what an installation does with an existing unit, which the operator may have edited.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::files;
use super::layout::{OPT_PROGRAM, PROGRAM};

const TEXT: &str = include_str!("../../../../deploy/systemd/weft.service");
/// SHA-256 digests of the units of 0.1.0 to 0.5.0.
const RELEASED: [&str; 5] = [
    "b00ae529128abae517d417a84ac30b2c9731c73a338635df6e695edc897c1241",
    "5caecae4a76d7be9171bcf68aacd6aee632c242429a3aa021cd61b81c9262d1c",
    "5e451d78848b62355f0b3a89e4eefd31960bfdf22071e79f02f26ab51e70d491",
    "d4dba691d92f66e8c093dea32997f9956e47d980947daa76c77df7ec2588026b",
    "87f8f42bc22159858669290b656208b2f1c4487e0787531acb9322898ffac7cc",
];
/// Settings that must allow at least what weft's unit allows.
const ALLOWING: [&str; 3] = [
    "CapabilityBoundingSet=",
    "RestrictAddressFamilies=",
    "RestrictNamespaces=",
];

/// How an existing unit relates to this version's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnitKind {
    Missing,
    Current,
    /// The unit of an earlier release.
    Released,
    /// An edited unit with which this version works. It stays.
    Edited,
    /// An edited unit that runs another program, or forbids something that the agent needs.
    Unfit,
}

/// Returns the unit for a program.
pub(super) fn text(program: &Path) -> String {
    TEXT.replace(PROGRAM, &program.to_string_lossy())
}

/// Reads a unit that should run `program`.
pub(super) fn read(unit: &Path, program: &Path) -> UnitKind {
    let found = fs::read(unit).map(|bytes| classify(&String::from_utf8_lossy(&bytes), program));
    found.unwrap_or(UnitKind::Missing)
}

fn classify(unit: &str, program: &Path) -> UnitKind {
    let digest = files::digest_of(unit.replace(OPT_PROGRAM, PROGRAM).as_bytes());
    let values = |unit: &'_ str, key: &str| -> Vec<String> {
        let lines = unit.lines().filter_map(|line| line.strip_prefix(key));
        let words = lines.flat_map(str::split_whitespace);
        words.map(str::to_owned).collect()
    };
    let allows = |key: &&str| {
        let allowed = values(unit, key);
        allowed.is_empty() || values(TEXT, key).iter().all(|one| allowed.contains(one))
    };
    let command = values(unit, "ExecStart=");
    let runs = command.iter().any(|word| Path::new(word) == program);
    if unit == text(program) {
        UnitKind::Current
    } else if digest.is_ok_and(|digest| RELEASED.contains(&&*digest)) {
        UnitKind::Released
    } else if runs && ALLOWING.iter().all(allows) {
        UnitKind::Edited
    } else {
        UnitKind::Unfit
    }
}

/// Returns the path at which an edited unit is kept when it goes out of use.
pub(super) fn aside(unit: &Path) -> PathBuf {
    unit.with_added_extension("old")
}

/// Removes a unit. An edited one is renamed; returns its new path. A link masks the service and stays.
pub(super) fn remove(unit: &Path, program: &Path) -> io::Result<Option<PathBuf>> {
    if !fs::symlink_metadata(unit).is_ok_and(|found| found.is_file()) {
        return Ok(None);
    }
    if matches!(read(unit, program), UnitKind::Current | UnitKind::Released) {
        return weft_base::files::remove(unit).map(|_| None);
    }
    fs::rename(unit, aside(unit))?;
    Ok(Some(aside(unit)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn edited_unit_stays_if_the_agent_can_run() {
        let found = |unit: &str| classify(unit, Path::new(PROGRAM));
        assert_eq!(found(TEXT), UnitKind::Current);
        assert_eq!(found(&TEXT.replace("Sec=1", "Sec=5")), UnitKind::Edited);
        let bare = format!("[Service]\nExecStart={PROGRAM} agent\n");
        assert_eq!(found(&bare), UnitKind::Edited);
        assert_eq!(found(&TEXT.replace(" AF_PACKET", "")), UnitKind::Unfit);
        assert_eq!(found(&TEXT.replace(PROGRAM, "/srv/weft")), UnitKind::Unfit);
    }

    #[test]
    fn removal_keeps_an_edited_unit() {
        let dir = tempfile::tempdir().unwrap();
        let unit = dir.path().join("weft.service");
        let remove = || remove(&unit, Path::new(PROGRAM)).unwrap();
        assert_eq!(remove(), None);
        fs::write(&unit, TEXT).unwrap();
        assert_eq!(remove(), None);
        assert!(!unit.exists());
        fs::write(&unit, "[Service]").unwrap();
        assert_eq!(fs::read(remove().unwrap()).unwrap(), b"[Service]");
        symlink("/dev/null", &unit).unwrap();
        assert_eq!(remove(), None);
        assert!(weft_base::files::exists(&unit));
    }
}
