//! Tools of the tests, as `tests/support/tools` lists them. A case that calls a missing one is reported as ignored.
//!
//! Cases declare nothing: the functions that start programs check each command first.

use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::Command;
use std::sync::{LazyLock, OnceLock};

use libtest_mimic::{Completion, Trial};

/// With this variable, commands run unchecked, so a missing tool fails its cases.
const REQUIRE: &str = "WEFT_TEST_REQUIRE_TOOLS";
/// With this variable, a case fails if it names a tool outside the group `basic`, even an installed one.
const ONLY_BASIC: &str = "WEFT_TEST_ONLY_BASIC_TOOLS";
/// Precedes the reason to ignore a case. Errors and panics pass it on as text, also between threads.
const IGNORED: &str = "cannot run here [";

static TOOLS: LazyLock<Vec<Tool>> = LazyLock::new(|| {
    let lines = include_str!("../../tools").lines();
    let lines = lines.filter(|line| line.starts_with("basic ") || line.starts_with("cargo "));
    lines.flat_map(Tool::parse).collect()
});

struct Tool {
    /// The word by which commands use it: a program, a path or a Python module.
    word: &'static str,
    is_module: bool,
    package: &'static str,
    is_basic: bool,
    installed: OnceLock<bool>,
}

impl Tool {
    fn parse(line: &'static str) -> impl Iterator<Item = Self> {
        let mut words = line.split_whitespace();
        let is_basic = words.next() == Some("basic");
        let packages = words.next().unwrap_or_default();
        let package = packages.rsplit('|').next().unwrap_or_default();
        words.map(move |word| Self {
            word: word.trim_start_matches("python:"),
            is_module: word.starts_with("python:"),
            package,
            is_basic,
            installed: OnceLock::new(),
        })
    }

    fn is_installed(&self) -> bool {
        *self.installed.get_or_init(|| {
            if self.is_module {
                let import = format!("import {}", self.word);
                let tried = Command::new("/usr/bin/python3")
                    .args(["-c", &import])
                    .output();
                tried.is_ok_and(|output| output.status.success())
            } else if self.word.starts_with('/') {
                Path::new(self.word).exists()
            } else {
                env::split_paths(&path()).any(|dir| dir.join(self.word).exists())
            }
        })
    }
}

/// Returns `PATH` with the directories of network tools, which an ordinary user's lacks.
pub fn path() -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    path
}

/// Returns the directory with the programs of a current Docker. The first call may download them.
///
/// # Errors
/// If `tests/support/docker` fails. [`trial`] then ignores the case, unless tools are required.
pub fn current_docker() -> io::Result<String> {
    static FOUND: LazyLock<Result<String, String>> = LazyLock::new(|| {
        // A virtual machine lacks the script.
        if let Some(directory) = env::var("WEFT_DOCKER")
            .ok()
            .filter(|it| it.starts_with('/'))
        {
            return Ok(directory);
        }
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../docker");
        let output = Command::new(script)
            .output()
            .map_err(|error| error.to_string())?;
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        if !output.status.success() {
            return Err(text(&output.stderr));
        }
        Ok(text(&output.stdout))
    });
    FOUND.clone().map_err(|why| match env::var_os(REQUIRE) {
        Some(_) => io::Error::other(why),
        None => ignore("needs a current Docker; run tests/support/docker"),
    })
}

/// Checks the tools that a command line or a script names.
///
/// # Errors
/// Names the package of the first missing tool. [`trial`] ignores a case that ends with this error.
pub fn check(command: &str) -> io::Result<()> {
    let words = command.split(|c: char| c.is_whitespace() || ";|&()'\"`,".contains(c));
    let mut named = words.filter_map(|word| TOOLS.iter().find(|tool| tool.word == word));
    if env::var_os(ONLY_BASIC).is_some()
        && let Some(tool) = named.clone().find(|tool| !tool.is_basic)
    {
        return Err(io::Error::other(format!(
            "the tier basic does not install {}; list the case as extended in tests/support/tiers",
            tool.package
        )));
    }
    if env::var_os(REQUIRE).is_some() {
        return Ok(());
    }
    match named.find(|tool| !tool.is_installed()) {
        Some(tool) => Err(ignore(&format!("needs the package {}", tool.package))),
        None => Ok(()),
    }
}

/// As [`check`], for cases that fail by panicking.
pub fn require(command: &str) {
    or_end(check(command));
}

/// Ends a case that fails by panicking with the error of a check.
pub fn or_end(checked: io::Result<()>) {
    if let Err(missing) = checked {
        // Unlike `panic!`, this prints nothing.
        panic::resume_unwind(Box::new(missing.to_string()));
    }
}

/// Builds a command for a program, after [`require`].
pub fn command(program: &str) -> Command {
    require(program);
    let mut command = Command::new(program);
    command.env("PATH", path());
    command
}

/// Returns the reason to ignore cases that need TAP devices: some systems reserve them for root.
pub fn tun_obstacle() -> Option<&'static str> {
    let error = File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")
        .err()?;
    (error.raw_os_error() == Some(nix::libc::EACCES)).then_some("needs access to /dev/net/tun")
}

/// Whether this process is the machine's root. In a user namespace, the map of user IDs is partial.
///
/// # Errors
/// If that map cannot be read.
pub fn is_real_root() -> io::Result<bool> {
    let has_all_users = std::fs::read_to_string("/proc/self/uid_map")?.contains("4294967295");
    Ok(has_all_users && nix::unistd::geteuid().is_root())
}

/// Checks that the case's rules may change bytes of packets. Recent kernels refuse that in a user namespace.
///
/// # Errors
/// If the kernel refuses, which ends the case as ignored.
pub fn may_rewrite_packets() -> io::Result<()> {
    check("unshare nft")?;
    if is_real_root()? {
        return Ok(());
    }
    let rule = "add table ip t; add chain ip t c; add rule ip t c ip saddr set 192.0.2.1";
    let arguments = ["--map-root-user", "--net", "nft", rule];
    if command("unshare")
        .args(arguments)
        .output()?
        .status
        .success()
    {
        return Ok(());
    }
    Err(ignore("rewriting packets needs root on this kernel"))
}

/// Returns an error that ends a case as ignored.
pub fn ignore(reason: &str) -> io::Error {
    io::Error::other(format!("{IGNORED}{reason}]"))
}

/// Returns the reason given to [`ignore`], wherever it is in this message.
pub fn ignored_for(message: &str) -> Option<&str> {
    let (_, rest) = message.split_once(IGNORED)?;
    rest.split(']').next()
}

/// Makes a test of a case that fails by panicking.
pub fn trial(name: &str, case: impl FnOnce() + Send + 'static) -> Trial {
    fallible_trial(name, || {
        case();
        Ok(())
    })
}

/// Makes a test of a case, which is ignored if it ends with an error of [`ignore`].
pub fn fallible_trial(
    name: &str,
    case: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> Trial {
    Trial::ignorable_test(name, || {
        let outcome = panic::catch_unwind(AssertUnwindSafe(case)).unwrap_or_else(|payload| {
            match payload.downcast::<String>() {
                Ok(message) => Err(*message),
                Err(other) => panic::resume_unwind(other),
            }
        });
        let Err(message) = outcome else {
            return Ok(Completion::Completed);
        };
        match ignored_for(&message) {
            Some(reason) => Ok(Completion::ignored_with(reason)),
            None => Err(message.into()),
        }
    })
}
