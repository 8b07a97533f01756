//! Selects the file that each host gets: the only one that the operator has named, or one of a release's directory.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use weft_api::exit::CliError;
use weft_api::types::Finding;
use weft_model::cause::some_of;

use super::package::{Architecture, Package};
use super::problems::problem;
use crate::install::files::digest_of;

/// The output of `sha256sum` for the files of a release.
const CHECKSUMS: &str = "SHA256SUMS";

/// How hosts install the operator's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Format {
    #[default]
    Program,
    Deb,
    /// Hosts on which a package maintains weft get a package, and all others a program.
    AsInstalled,
}

impl Format {
    /// Returns whether a host gets a Debian package.
    pub(super) fn is_deb(self, is_packaged: bool) -> bool {
        match self {
            Self::Program => false,
            Self::Deb => true,
            Self::AsInstalled => is_packaged,
        }
    }
}

/// What decides about a host's file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Platform<'a> {
    /// The output of `uname -m`.
    pub(super) machine: &'a str,
    /// Whether a package maintains weft there.
    pub(super) is_packaged: bool,
}

/// The files that `weft bootstrap` or `weft upgrade` installs.
#[derive(Debug)]
pub(super) enum Release {
    File(Package),
    Directory {
        path: PathBuf,
        files: BTreeMap<FileKind, ReleaseFile>,
    },
}

/// What a file of a release contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileKind {
    architecture: Architecture,
    is_deb: bool,
}

/// A file that is read when the first host needs it.
#[derive(Debug)]
pub(super) struct ReleaseFile {
    path: PathBuf,
    content: OnceCell<Result<Package, String>>,
}

impl FileKind {
    fn all() -> impl Iterator<Item = Self> {
        let formats = |architecture| {
            [false, true].map(|is_deb| Self {
                architecture,
                is_deb,
            })
        };
        Architecture::ALL.into_iter().flat_map(formats)
    }

    /// Returns the name that `deploy/release` gives the file.
    fn name(self, version: &str) -> String {
        if self.is_deb {
            format!("weft_{version}_{}.deb", self.architecture.debian_name())
        } else {
            format!(
                "weft-{version}-{}-linux.tar.gz",
                self.architecture.machine()
            )
        }
    }

    /// Returns the version in a file's name, if the file is of this kind.
    fn version(self, name: &str) -> Option<&str> {
        let pattern = self.name("*");
        let (prefix, suffix) = pattern.split_once('*')?;
        name.strip_prefix(prefix)?.strip_suffix(suffix)
    }
}

impl Release {
    /// Opens a file or a directory, or by default this program.
    pub(super) fn open(path: Option<&Path>) -> Result<Self, CliError> {
        match path {
            Some(path) if path.is_dir() => Self::list(path),
            file => Package::read(file).map(Self::File),
        }
    }

    fn list(directory: &Path) -> Result<Self, CliError> {
        let shown = directory.display();
        let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries
            .map_err(|error| CliError::failed(format!("cannot read directory {shown}: {error}")))?;
        let mut files = BTreeMap::new();
        let mut versions = BTreeSet::new();
        for entry in entries {
            let name = entry.file_name().to_string_lossy().into_owned();
            for kind in FileKind::all() {
                if let Some(version) = kind.version(&name) {
                    versions.insert(version.to_owned());
                    let file = ReleaseFile {
                        path: entry.path(),
                        content: OnceCell::new(),
                    };
                    files.insert(kind, file);
                }
            }
        }
        match versions.len() {
            0 => Err(CliError::usage(format!(
                "directory {shown} contains no release; its files need their original names, such as \
                 weft-VERSION-x86_64-linux.tar.gz or weft_VERSION_arm64.deb. You can also name one file"
            ))),
            1 => Ok(Self::Directory {
                path: directory.to_owned(),
                files,
            }),
            _ => Err(CliError::usage(format!(
                "directory {shown} contains the versions {}; use a directory with one release",
                some_of(&versions)
            ))),
        }
    }

    pub(super) fn format(&self) -> Format {
        let has = |is_deb| match self {
            Self::File(package) => package.is_deb == is_deb,
            Self::Directory { files, .. } => files.keys().any(|kind| kind.is_deb == is_deb),
        };
        if !has(true) {
            Format::Program
        } else if !has(false) {
            Format::Deb
        } else {
            Format::AsInstalled
        }
    }

    /// Returns the file for a host.
    pub(super) fn package(&self, platform: Platform<'_>) -> Result<&Package, Box<Finding>> {
        let package = match self {
            Self::File(package) => package,
            Self::Directory { path, files } => {
                let kind = FileKind {
                    architecture: supported(platform.machine)?,
                    is_deb: self.format().is_deb(platform.is_packaged),
                };
                let file = files.get(&kind).ok_or_else(|| {
                    let message = format!(
                        "directory {} lacks {}",
                        path.display(),
                        kind.name("VERSION")
                    );
                    problem("program", message, "add that file of the release")
                })?;
                file.read()?
            }
        };
        // With an emulator in `binfmt_misc`, a foreign program would start, and fail only at the kernel's interfaces.
        match package.architecture() {
            Some(architecture) if architecture != supported(platform.machine)? => {
                let message = format!(
                    "the program is for {}, but this host is {}",
                    architecture.machine(),
                    platform.machine
                );
                Err(problem(
                    "program",
                    message,
                    "use the directory of a release, which has both",
                )
                .into())
            }
            _ => Ok(package),
        }
    }
}

impl ReleaseFile {
    /// Compares the file with its checksum, if the directory lists one.
    fn verify(&self) -> io::Result<()> {
        let checksums = match fs::read_to_string(self.path.with_file_name(CHECKSUMS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            checksums => checksums?,
        };
        let mut lines = checksums.lines().filter_map(|line| line.split_once(' '));
        let listed = lines.find(|(_, name)| self.path.ends_with(name.trim_matches([' ', '*'])));
        let Some((expected, _)) = listed else {
            return Ok(());
        };
        let found = digest_of(BufReader::new(File::open(&self.path)?))?;
        if !found.eq_ignore_ascii_case(expected) {
            return Err(io::Error::other(format!(
                "it differs from its line in {CHECKSUMS}"
            )));
        }
        Ok(())
    }

    fn read(&self) -> Result<&Package, Box<Finding>> {
        let read = || {
            let checked = self.verify();
            checked.map_err(|error| format!("cannot verify {}: {error}", self.path.display()))?;
            Package::read(Some(&self.path)).map_err(|error| error.to_string())
        };
        let content = self.content.get_or_init(read).as_ref();
        content.map_err(|reason| {
            problem(
                "program",
                reason.clone(),
                "replace the file by an intact copy",
            )
            .into()
        })
    }
}

fn supported(machine: &str) -> Result<Architecture, Box<Finding>> {
    let mut all = Architecture::ALL.into_iter();
    all.find(|architecture| architecture.machine() == machine)
        .ok_or_else(|| {
            let message = format!("this host is {machine}, but weft needs x86_64 or aarch64");
            problem(
                "program",
                message,
                "install a 64-bit system, such as the 64-bit Raspberry Pi OS",
            )
            .into()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARCHIVES: [&str; 2] = [
        "weft-1.0-x86_64-linux.tar.gz",
        "weft-1.0-aarch64-linux.tar.gz",
    ];
    const DEBS: [&str; 2] = ["weft_1.0_amd64.deb", "weft_1.0_arm64.deb"];

    /// Returns a directory whose files end with their names.
    fn directory(names: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for name in names
            .iter()
            .chain(&["SHA256SUMS", "weft-1.0-x86_64-image.tar"])
        {
            let start = if DEBS.contains(name) {
                "!<arch>\n"
            } else {
                "\x7fELF"
            };
            fs::write(directory.path().join(name), format!("{start:32}{name}")).unwrap();
        }
        directory
    }

    fn chosen(path: &Path, machine: &str, is_packaged: bool) -> String {
        let release = Release::open(Some(path)).unwrap();
        match release.package(Platform {
            machine,
            is_packaged,
        }) {
            Ok(package) => String::from_utf8_lossy(&package.bytes[32..]).into_owned(),
            Err(finding) => finding.message,
        }
    }

    #[test]
    fn each_host_gets_its_architecture_and_keeps_its_format() {
        let whole = directory(&[ARCHIVES, DEBS].concat());
        let only_debs = directory(&DEBS);
        for (index, machine) in ["x86_64", "aarch64"].into_iter().enumerate() {
            assert_eq!(chosen(whole.path(), machine, false), ARCHIVES[index]);
            assert_eq!(chosen(whole.path(), machine, true), DEBS[index]);
            assert_eq!(chosen(only_debs.path(), machine, false), DEBS[index]);
        }
    }

    #[test]
    fn missing_and_damaged_files_are_named() {
        let half = directory(&ARCHIVES[..1]);
        assert!(
            chosen(half.path(), "aarch64", false)
                .ends_with("lacks weft-VERSION-aarch64-linux.tar.gz")
        );
        assert!(chosen(half.path(), "armv7l", false).starts_with("this host is armv7l"));
        fs::write(half.path().join(ARCHIVES[0]), "<html>").unwrap();
        assert!(chosen(half.path(), "x86_64", false).contains(ARCHIVES[0]));
    }

    #[test]
    fn listed_checksums_are_compared() {
        let release = directory(&ARCHIVES);
        let digest = digest_of(&*fs::read(release.path().join(ARCHIVES[0])).unwrap()).unwrap();
        let lines = ARCHIVES.map(|name| format!("{digest}  {name}\r\n"));
        fs::write(release.path().join(CHECKSUMS), lines.concat()).unwrap();
        assert_eq!(chosen(release.path(), "x86_64", false), ARCHIVES[0]);
        assert!(chosen(release.path(), "aarch64", false).ends_with("its line in SHA256SUMS"));
    }

    #[test]
    fn directory_must_contain_one_release() {
        let refusal = |names| {
            Release::open(Some(directory(names).path()))
                .unwrap_err()
                .to_string()
        };
        assert!(refusal(&[]).contains("contains no release"));
        assert!(refusal(&[ARCHIVES[0], "weft_1.1_arm64.deb"]).contains("1.1"));
    }

    #[test]
    fn program_of_another_architecture_is_refused() {
        let program = tempfile::NamedTempFile::new().unwrap();
        fs::write(
            &program,
            [&b"\x7fELF"[..], &[0; 14], &[183, 0], &[0; 12]].concat(),
        )
        .unwrap();
        assert_eq!(chosen(program.path(), "aarch64", false), "");
        assert_eq!(
            chosen(program.path(), "x86_64", false),
            "the program is for aarch64, but this host is x86_64"
        );
    }
}
