//! Judges whether programs would find their data in an unpacked archive.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use rustix::fs::FileType;
use thiserror::Error;

use super::census::{Census, is_sidecar};
use crate::attributes::{Inode, file_type};
use crate::entry::{ROOT, TreePath};
use crate::error::{FileContext, Result};
use crate::outline::{MEMBERS, Member, Outline, names};
use crate::writer::open_below;

/// Names that are listed.
const NAMES: usize = 10;
const EXAMPLES: usize = 3;

/// Summary of an unpacked archive.
#[derive(Debug)]
pub struct Unpacked {
    /// Entries other than directories.
    pub files: u64,
    /// The first top-level names.
    pub names: Vec<String>,
    /// Number of the others.
    pub further_names: u64,
    /// `None` if the archive fits.
    pub misfit: Option<Misfit>,
}

/// Why programs would probably not find their data in an archive.
#[derive(Debug, Error, PartialEq, Eq)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum Misfit {
    #[error("the archive has no files; give another one, or accept it with '--directory .'")]
    Empty,
    #[error(
        "all files of the archive are below {0}; find the volume's top directory with 'tar -t' and name it with --directory, or keep the paths with '--directory .'"
    )]
    Nested(String),
    #[error(
        "the archive has the volume's files below {0}; select them with '--directory {0}', or keep the paths with '--directory .'"
    )]
    Shifted(String),
    #[error(
        "the archive lacks most of the volume's top-level names, such as {}, and has {}; name its directory with --directory, or replace the data anyway with '--directory .'",
        missing.join(", "),
        found.join(", ")
    )]
    Unrelated {
        missing: Vec<String>,
        found: Vec<String>,
    },
}

/// Describes the unpacked tree at `root`, and compares it with the data that it replaces.
pub(super) fn assess(root: &Path, census: &Census, former: &Outline) -> Result<Unpacked> {
    let top = File::open(root).during("open", ROOT)?;
    let mut first = BTreeSet::new();
    let mut further_names = 0;
    for name in names(&top).during("list", ROOT)? {
        first.insert(name.during("list", ROOT)?);
        if first.len() > NAMES {
            first.pop_last();
            further_names += 1;
        }
    }
    let names: Vec<String> = first.iter().map(|name| text(name)).collect();

    // Another host may have sent the outline.
    let expected = former.members.iter().take(MEMBERS);
    let expected: Vec<&Member> = expected
        .filter(|member| !is_sidecar(member.path.name()))
        .collect();
    let has_data =
        former.members.len() >= MEMBERS || expected.iter().any(|member| !member.is_directory);
    let misfit = if !has_data {
        guess(census)
    } else if census.files == 0 {
        Some(Misfit::Empty)
    } else {
        let comparison = Comparison { top, expected };
        comparison.misfit(&Outline::of(root)?, census, &names)
    };
    Ok(Unpacked {
        files: census.files,
        names,
        further_names,
        misfit,
    })
}

/// Judges an archive by its layout alone, for a volume without files to compare it with.
fn guess(census: &Census) -> Option<Misfit> {
    if census.is_export {
        return None;
    }
    if census.files == 0 {
        return Some(Misfit::Empty);
    }
    let directory = census.sole_directory()?;
    Some(Misfit::Nested(text(directory.bytes())))
}

struct Comparison<'a> {
    /// The root of the unpacked tree.
    top: File,
    /// The members of the former data.
    expected: Vec<&'a Member>,
}

/// How well one directory of the archive matches the former data.
#[derive(Default)]
struct Match {
    /// Members that it has, at any level.
    found: usize,
    /// Top-level names that it has and lacks.
    kept: usize,
    missing: Vec<String>,
}

impl Match {
    fn fits(&self) -> bool {
        self.kept >= self.missing.len()
    }
}

impl Comparison<'_> {
    fn misfit(&self, unpacked: &Outline, census: &Census, names: &[String]) -> Option<Misfit> {
        let mut at_top = self.compare(ROOT);
        let mut best = None;
        let mut most = if at_top.fits() { at_top.found } else { 0 };
        for Member { path, .. } in unpacked.members.iter().filter(|member| member.is_directory) {
            let below = self.compare(path);
            // `docker cp` wraps the files in a folder, whose name the volume may have too.
            let wins_tie = best.is_none()
                && census
                    .sole_directory()
                    .is_some_and(|sole| path.contains(sole));
            if below.fits() && (below.found > most || (below.found == most && wins_tie)) {
                most = below.found;
                best = Some(path);
            }
        }
        if let Some(directory) = best {
            return Some(Misfit::Shifted(text(directory.bytes())));
        }
        if at_top.fits() {
            return None;
        }
        at_top.missing.sort();
        at_top.missing.truncate(EXAMPLES);
        Some(Misfit::Unrelated {
            missing: at_top.missing,
            found: names.iter().take(EXAMPLES).cloned().collect(),
        })
    }

    fn compare(&self, directory: &TreePath) -> Match {
        let directory = open_below(&self.top, directory).ok();
        let mut result = Match::default();
        for member in &self.expected {
            let is_found = directory.as_ref().is_some_and(|top| has(top, member));
            result.found += usize::from(is_found);
            if member.path.parent() != *ROOT {
                continue;
            }
            if is_found {
                result.kept += 1;
            } else {
                result.missing.push(text(member.path.bytes()));
            }
        }
        result
    }
}

/// Whether the tree has a member. `app.db` also counts for `app.db-wal`, which a running program has and its backup lacks.
fn has(top: &File, member: &Member) -> bool {
    let Ok(parent) = open_below(top, &member.path.parent()) else {
        return false;
    };
    let kind = |name| Some(file_type(&Inode::Named(&parent, name).status().ok()?));
    let name = member.path.name();
    if let Some(kind) = kind(name) {
        return kind.is_dir() == member.is_directory;
    }
    let suffix = name.iter().rposition(|byte| matches!(byte, b'-' | b'.'));
    suffix.and_then(|start| kind(&name[..start])) == Some(FileType::RegularFile)
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}
