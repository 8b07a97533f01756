//! Sets `WEFT_COMMIT` for `weft --version`: the commit of a release build, if it is known.

use std::env;
use std::path::Path;
use std::process::Command;

/// Commit of a source tree without a repository, such as an archive.
const VARIABLE: &str = "WEFT_COMMIT";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    // A test build would be repeated after each commit. `PROFILE` is `release` for the profile `quick` too.
    let is_release = env::var("OPT_LEVEL").is_ok_and(|level| level == "3");
    let given = env::var(VARIABLE).ok();
    let commit = given.or_else(|| is_release.then(head).flatten());
    println!("cargo::rustc-env={VARIABLE}={}", commit.unwrap_or_default());
}

/// Returns the commit of the repository that contains this workspace.
fn head() -> Option<String> {
    // An unpacked archive may lie in another repository.
    let top = Path::new(&git(&["rev-parse", "--show-toplevel"])?)
        .canonicalize()
        .ok()?;
    if top != Path::new("../..").canonicalize().ok()? {
        return None;
    }
    // Changes with every commit and checkout. Cargo would repeat the build for a missing file.
    for file in ["logs/HEAD", "HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
            break;
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let said = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| said.trim().to_owned())
}
