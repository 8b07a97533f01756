//! Selects the program under test, and links a test binary as the probe or as `ping`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::{env, fs};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// Profile of the program under test. Only benchmarks are built without debug assertions.
const PROFILE: &str = if cfg!(debug_assertions) {
    "dev"
} else {
    "release"
};

/// Roles with a link made by this process. The lock is held while a link is made.
static LINKED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// Builds a command that runs its arguments on a host. It starts faster than `weft lab exec`, which matters for
/// the suite's thousands of commands.
pub(crate) fn on_host(lab: &str, host: &str) -> Result<Command> {
    let mut command = Command::new(known_as("enter")?);
    command.args([lab, host]);
    Ok(command)
}

/// Returns the program under test: the file in `WEFT_PROGRAM`, else a build that is brought up to date first.
pub fn weft_exe() -> Result<PathBuf> {
    static PROGRAM: LazyLock<Result<PathBuf>> =
        LazyLock::new(
            || match (env::var_os("WEFT_PROGRAM"), env::var_os("CARGO")) {
                (Some(file), _) => fs::canonicalize(Path::new(WORKSPACE).join(&file))
                    .with_context(|| format!("WEFT_PROGRAM={}", file.display())),
                (None, Some(cargo)) => build(&cargo),
                (None, None) => Err(anyhow!(
                    "no program to test; set WEFT_PROGRAM, or start the tests with cargo"
                )),
            },
        );
    PROGRAM
        .as_ref()
        .cloned()
        .map_err(|error| anyhow!("{error:#}"))
}

/// The release of a program.
#[derive(Clone, Copy, Debug)]
pub enum Release {
    /// This version.
    Current,
    /// The one whose agents work together with this version.
    Previous,
    /// The one before that, which creates old data.
    Older,
}

/// Returns a release's program. The first call may build it.
pub fn release_exe(release: Release) -> Result<PathBuf> {
    let version = match release {
        Release::Current => return weft_exe(),
        Release::Previous => None,
        Release::Older => Some("0.4.0"),
    };
    let output = Command::new(Path::new(WORKSPACE).join("tests/support/earlier"))
        .args(version)
        .output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "tests/support/earlier failed: {error}"
    );
    Ok(String::from_utf8(output.stdout)?.trim_end().into())
}

fn build(cargo: &OsStr) -> Result<PathBuf> {
    let mut build = Command::new(cargo);
    build.args([
        "build",
        "--locked",
        "--profile",
        PROFILE,
        "--message-format=json-render-diagnostics",
    ]);
    // Cargo has set these for the test. Build scripts that watch them would run again.
    for (name, _) in env::vars_os() {
        let own = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
        if own
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            build.env_remove(name);
        }
    }
    let output = build
        .current_dir(WORKSPACE)
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(
        output.status.success(),
        "the build of profile {PROFILE} failed"
    );
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let mut messages = messages.map_while(Result::ok);
    let program = messages.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    program.context("cargo has built no program")
}

/// Returns a path that starts this program as the probe.
pub fn probe_exe() -> Result<PathBuf> {
    known_as("probe")
}

/// Returns a path that starts this program as `ping`.
pub fn ping_exe() -> Result<PathBuf> {
    known_as("ping")
}

/// Creates a hard link to this program: a process finds its role in the path of its executable.
fn known_as(role: &'static str) -> Result<PathBuf> {
    // Test cases call this in parallel.
    let mut linked = LINKED.lock().unwrap_or_else(PoisonError::into_inner);
    let exe = env::current_exe().context("cannot find this executable")?;
    let name = exe
        .file_stem()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let dir = exe
        .parent()
        .unwrap_or(Path::new("/"))
        .join(format!("{name}.weft"));
    fs::create_dir_all(&dir)?;
    let link = dir.join(role);
    let same = |a: &Path, b: &Path| -> std::io::Result<bool> {
        use std::os::unix::fs::MetadataExt;
        let (a, b) = (fs::metadata(a)?, fs::metadata(b)?);
        Ok((a.dev(), a.ino()) == (b.dev(), b.ino()))
    };
    // The link may be a copy, which works as well; running labs still need it.
    if !linked.contains(role) && !same(&exe, &link).unwrap_or(false) {
        let new = dir.join(format!("{role}-{}", std::process::id()));
        fs::hard_link(&exe, &new).or_else(|_| copy(&exe, &new))?;
        fs::rename(&new, &link)?;
    }
    linked.insert(role);
    Ok(link)
}

/// Copies a file in a separate process. A process started in parallel by another test case could inherit
/// a descriptor that is open for writing here, and the copy could not be executed (ETXTBSY, execve(2)).
fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    let copied = Command::new("cp").arg(from).arg(to).status()?;
    match copied.success() {
        true => Ok(()),
        false => Err(std::io::Error::other(format!("cp ended with {copied}"))),
    }
}
