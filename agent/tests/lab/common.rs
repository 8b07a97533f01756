//! Shared functions of the lab tests.

use std::{
    env, fs,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use nix::unistd::geteuid;

/// An unused user ID for the tests as an unprivileged user.
const SOME_USER: u32 = 54_321;
/// Path of `weft` for these tests: an unprivileged user may not be able to read the build directory.
const WEFT_VARIABLE: &str = "WEFT_LAB_TEST_WEFT";
/// Timeout of every wait.
const LIMIT: Duration = Duration::from_secs(60);

/// Returns the path of the program under test.
pub(crate) fn weft() -> PathBuf {
    env::var_os(WEFT_VARIABLE).map_or_else(|| env!("CARGO_BIN_EXE_weft").into(), PathBuf::from)
}

/// Waits for a condition that must become true.
pub(crate) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < LIMIT, "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Runs the tests in `claims` again as an unprivileged user, so that root tests both ways to create namespaces.
pub(crate) fn again_as_an_ordinary_user() {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let copy = |from: &Path, name: &str| {
        let to = dir.path().join(name);
        // Copy with a separate process. A process that another test starts could inherit a descriptor opened
        // for writing here, and the file could then not be executed (ETXTBSY, execve(2)).
        let copied = Command::new("cp").arg(from).arg(&to).status().unwrap();
        assert!(copied.success(), "{copied}");
        to
    };
    let tests = copy(&env::current_exe().unwrap(), "tests");
    let mut command = Command::new(&tests);
    if geteuid().is_root() {
        command.uid(SOME_USER).gid(SOME_USER);
    }
    let output = command
        .args(["claims::", "--test-threads=2"])
        .env(WEFT_VARIABLE, copy(&weft(), "weft"))
        .env_remove("XDG_RUNTIME_DIR")
        .env("PATH", "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin")
        .current_dir("/")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{text}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(text.contains(" passed; 0 failed; 0 ignored"), "{text}");
}
