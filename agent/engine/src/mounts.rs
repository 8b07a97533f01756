//! Finds the files that Docker names by their paths.
//!
//! Ubuntu's snap, and a unit with `MountFlags=slave`, give Docker a mount namespace of its own. Other processes then see
//! its mounts only below `/proc/PID/root`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// Symbolic links in one path, as in path_resolution(7).
const LINKS_MAX: usize = 40;

/// The mounts of a running Docker.
#[derive(Clone, Debug, Default)]
pub struct Mounts {
    /// The directory of dockerd in `/proc`, if it has other mounts than this process.
    process: Option<PathBuf>,
}

impl Mounts {
    /// `process` is the directory of dockerd in `/proc`.
    pub(crate) fn of(process: PathBuf) -> Self {
        let theirs = process.join("ns/mnt");
        let differs = theirs.exists() && !is_same_file(&theirs, Path::new("/proc/self/ns/mnt"));
        Self {
            process: differs.then_some(process),
        }
    }

    /// Returns the file that lists them.
    pub fn table(&self) -> PathBuf {
        let process = self.process.as_deref();
        process.unwrap_or(Path::new("/proc/self")).join("mounts")
    }

    /// Returns this process's path to the file that Docker has at `path`. If it differs, it ends with dockerd. Blocks.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        let process = self.process.as_ref();
        let theirs = process.map(|process| below(&process.join("root"), path));
        theirs
            .filter(|theirs| !is_same_file(theirs, path))
            .unwrap_or_else(|| path.to_owned())
    }
}

/// Whether two paths lead to one file. Blocks.
pub fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    identity(one).is_some_and(|found| Some(found) == identity(other))
}

/// Follows a path within `root`. The kernel would leave it at an absolute link, such as `/var/run`.
fn below(root: &Path, path: &Path) -> PathBuf {
    let mut done = PathBuf::new();
    let mut rest = path.to_owned();
    let mut links = 0;
    loop {
        let mut components = rest.components();
        let Some(next) = components.next() else {
            return root.join(done);
        };
        let mut after = components.as_path().to_owned();
        match next {
            Component::RootDir => done.clear(),
            Component::ParentDir => drop(done.pop()),
            Component::Normal(name) => match fs::read_link(root.join(&done).join(name)) {
                Ok(target) if links < LINKS_MAX => {
                    links += 1;
                    after = target.join(after);
                }
                _ => done.push(name),
            },
            Component::CurDir | Component::Prefix(_) => {}
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_stay_within_the_mounts_of_docker() {
        let process = tempfile::tempdir().unwrap();
        let root = process.path().join("root");
        for dir in ["root/var", "ns/mnt"] {
            fs::create_dir_all(process.path().join(dir)).unwrap();
        }
        symlink("/run", root.join("var/run")).unwrap();
        symlink("../../run", root.join("var/up")).unwrap();
        symlink("loop", root.join("loop")).unwrap();
        let mounts = Mounts::of(process.path().to_owned());
        for (path, wanted) in [
            ("/var/run/docker/netns/a", "run/docker/netns/a"),
            ("/var/up/a", "run/a"),
            ("/loop", "loop"),
        ] {
            assert_eq!(mounts.resolve(Path::new(path)), root.join(wanted));
        }
    }

    #[test]
    fn paths_stay_if_the_mounts_are_shared() {
        let path = Path::new("/var/run/docker/netns/a");
        assert_eq!(Mounts::of("/proc/self".into()).resolve(path), path);
    }
}
