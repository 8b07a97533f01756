//! The blocking part of examining storage.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Instant, UNIX_EPOCH};

use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use weft_model::workload::Found;
use weft_tasks::storage::{file_system, is_shared, is_system_path};

/// File with a volume's random number. It lies beside the data, so containers do not see it, and Docker deletes it with
/// the volume.
pub(crate) const MARKER: &str = "weft-id";
/// Unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Used shares of a file system, in percent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) space: u64,
    pub(crate) inodes: u64,
}

/// Content of [`MARKER`].
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Marker {
    number: u64,
    moves: u32,
    /// Times of birth of the volume's directory and of its data directory.
    birth: u64,
    data_birth: u64,
}

/// Identifies a volume by its marker, and gives a new or copied one its marker. `root` is Docker's data directory.
/// With `is_mounted`, Docker mounts a disk on `data` while containers use it.
pub(super) fn volume(data: &Path, root: &Path, is_mounted: bool) -> io::Result<Found> {
    // An agent in a container may see neither Docker's process nor its files.
    if !root.exists() {
        return Ok(Found::Local(None));
    }
    let file = data.with_file_name(MARKER);
    let birth = birth_of(&fs::metadata(data.parent().unwrap_or(data))?);
    let data_birth = if is_mounted {
        0
    } else {
        birth_of(&fs::metadata(data)?)
    };
    let stored: Option<Marker> = match fs::read(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        text => serde_json::from_slice(&text?).ok(),
    };
    let marker = match stored {
        // Only the data directory is new, or its own disk is missing. The marker stays for the former one.
        Some(it) if it.birth == birth && it.data_birth != data_birth => {
            return Ok(Found::Local(Some(data_birth)));
        }
        Some(it) if it.birth == birth => stored,
        _ => mark(&file, stored, birth, data_birth).or(stored),
    };
    Ok(
        marker.map_or(Found::Local(None), |Marker { number, moves, .. }| {
            Found::Marked { number, moves }
        }),
    )
}

/// Fails on a full disk. The next examination tries again.
fn mark(file: &Path, former: Option<Marker>, birth: u64, data_birth: u64) -> Option<Marker> {
    let random = u64::from_ne_bytes(generate(&SystemRandom::new()).ok()?.expose());
    let marker = Marker {
        number: former.map_or(random, |it| it.number),
        moves: former.map_or(0, |it| it.moves.saturating_add(1)),
        birth,
        data_birth,
    };
    store(file, marker).ok()?;
    Some(marker)
}

/// Writes the marker that gives the volume in `directory` an identity, once `data` has become its data directory.
pub(crate) fn write_marker(
    file: &Path,
    identity: Found,
    directory: &Path,
    data: &Path,
) -> io::Result<()> {
    let Found::Marked { number, moves } = identity else {
        return Err(ErrorKind::InvalidInput.into());
    };
    store(
        file,
        Marker {
            number,
            moves,
            birth: birth_of(&fs::metadata(directory)?),
            data_birth: birth_of(&fs::metadata(data)?),
        },
    )
}

fn store(file: &Path, marker: Marker) -> io::Result<()> {
    let text = serde_json::to_vec(&marker)?;
    weft_base::files::replace_durably(file, &file.with_extension("new"), &text[..], 0o644)
}

/// Returns nanoseconds since the Unix epoch; 0 on file systems without such times.
fn birth_of(metadata: &fs::Metadata) -> u64 {
    let time = metadata.created().unwrap_or(UNIX_EPOCH);
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_nanos() as u64
}

/// Identifies a bound path by its time of birth. A marker would disturb programs that need an empty directory.
pub(super) fn path(path: &Path, root: &Path) -> Found {
    match identify(path, root) {
        Ok(found) => found,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Found::Missing
        }
        Err(_) => Found::Unreadable,
    }
}

fn identify(given: &Path, root: &Path) -> io::Result<Found> {
    // Looking into a directory makes an automounter mount it.
    let metadata = fs::metadata(given.join(".")).or_else(|_| fs::metadata(given))?;
    let path = fs::canonicalize(given)?;
    let is_dockers = path
        .strip_prefix(root)
        .is_ok_and(|rest| is_system_path(&Path::new("/var/lib/docker").join(rest)));
    let holds_data = metadata.is_dir() || metadata.is_file();
    if !holds_data || is_dockers || is_system_path(&path) {
        return Ok(Found::NoData);
    }
    let table = String::from_utf8_lossy(&fs::read("/proc/self/mounts")?).into_owned();
    let mount = file_system(&table, &path).unwrap_or_default();
    if is_shared(mount.kind) {
        return Ok(Found::Shared);
    }
    // Even with equal or no times of birth, a disk differs from the directory on which it is mounted.
    Ok(Found::Local(Some(birth_of(&metadata) ^ mount.depth as u64)))
}

/// Adds up the allocated bytes below a path, like `du --one-file-system`.
pub(super) fn size(path: &Path, deadline: Instant) -> io::Result<u64> {
    let top = fs::metadata(path)?;
    let (mut blocks, mut linked) = (top.blocks(), BTreeSet::new());
    let mut directories = Vec::from_iter(top.is_dir().then(|| path.to_owned()));
    while let Some(directory) = directories.pop() {
        let entries = match fs::read_dir(directory) {
            // Its program has deleted it meanwhile.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            if Instant::now() > deadline {
                return Err(ErrorKind::TimedOut.into());
            }
            let entry = entry?;
            let Some(file) = entry.metadata().ok().filter(|it| it.dev() == top.dev()) else {
                continue;
            };
            if file.is_dir() {
                directories.push(entry.path());
            } else if file.nlink() > 1 && !linked.insert(file.ino()) {
                continue;
            }
            blocks += file.blocks();
        }
    }
    Ok(blocks * BLOCK_BYTES)
}

/// Counts like `df`: the blocks that are reserved for root are of no use to a database.
pub(super) fn usage(directory: &Path) -> io::Result<Usage> {
    let disk = rustix::fs::statvfs(directory)?;
    // Some file systems have no limit on inodes, and report 0 of 0.
    let percent = |used: u64, free: u64| {
        used.saturating_mul(100)
            .div_ceil(used.saturating_add(free).max(1))
    };
    Ok(Usage {
        space: percent(disk.f_blocks.saturating_sub(disk.f_bfree), disk.f_bavail),
        inodes: percent(disk.f_files.saturating_sub(disk.f_ffree), disk.f_ffree),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn volume_keeps_its_identity_until_it_is_deleted() {
        let root = tempfile::tempdir().unwrap();
        let examine = |name: &str| {
            let data = root.path().join(name).join("_data");
            fs::create_dir_all(&data).unwrap();
            let found = volume(&data, root.path(), false).unwrap();
            assert_eq!(fs::read_dir(data).unwrap().count(), 0);
            found
        };
        let first = examine("old");
        fs::rename(root.path().join("old"), root.path().join("moved")).unwrap();
        assert!(examine("moved").is(first) && !examine("old").is(first));
    }

    #[test]
    fn copy_supersedes_its_original_but_a_new_data_directory_does_not() {
        let root = tempfile::tempdir().unwrap();
        let (data, file) = (root.path().join("_data"), root.path().join(MARKER));
        fs::create_dir(&data).unwrap();
        let examine = || volume(&data, root.path(), false).unwrap();
        let original = examine();
        let stored: Marker = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        let with = |marker: Marker| {
            fs::write(&file, serde_json::to_vec(&marker).unwrap()).unwrap();
            examine()
        };
        assert!(
            !with(Marker {
                data_birth: 1,
                ..stored
            })
            .is(original)
        );
        let copy = with(Marker {
            birth: 1,
            data_birth: 1,
            ..stored
        });
        assert!(copy.is(original) && !original.is(copy) && examine() == copy);
    }

    #[test]
    fn only_directories_and_files_may_be_data() {
        let top = tempfile::tempdir().unwrap();
        let at = |name: &str| top.path().join(name);
        fs::create_dir_all(at("docker/containers")).unwrap();
        std::os::unix::fs::symlink("/proc", at("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(at("socket")).unwrap();
        fs::write(at("acme.json"), "").unwrap();
        let examine = |name: &str| path(&at(name), &at("docker"));
        for name in ["socket", "link", "docker", "docker/containers"] {
            assert_eq!(examine(name), Found::NoData, "{name}");
        }
        assert!(examine("").is_local() && examine("acme.json").is_local());
        assert_eq!(examine("absent"), Found::Missing);
    }

    #[test]
    fn size_counts_linked_files_once() {
        let top = tempfile::tempdir().unwrap();
        let measure = || size(top.path(), Instant::now() + Duration::from_secs(600)).unwrap();
        fs::create_dir(top.path().join("below")).unwrap();
        let content = vec![1; 65536];
        fs::write(top.path().join("below/rows"), content).unwrap();
        fs::hard_link(top.path().join("below/rows"), top.path().join("link")).unwrap();
        std::os::unix::fs::symlink("/usr", top.path().join("outside")).unwrap();
        assert!((65536..131_072).contains(&measure()));
    }
}
