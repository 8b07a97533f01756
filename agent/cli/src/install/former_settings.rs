//! Host-wide kernel settings that versions before 0.2.0 installed.

use std::fs;
use std::io;
use std::path::Path;

/// Sysctls below `/proc/sys/net`, the values that weft installed, and the kernel's defaults.
const SETTINGS: [(&str, &str, &str); 8] = [
    ("core/rmem_max", "4194304", "212992"),
    ("core/wmem_max", "4194304", "212992"),
    ("ipv4/neigh/default/gc_thresh1", "4096", "128"),
    ("ipv4/neigh/default/gc_thresh2", "16384", "512"),
    ("ipv4/neigh/default/gc_thresh3", "32768", "1024"),
    ("ipv6/neigh/default/gc_thresh1", "4096", "128"),
    ("ipv6/neigh/default/gc_thresh2", "16384", "512"),
    ("ipv6/neigh/default/gc_thresh3", "32768", "1024"),
];
/// Directories and files from which systems load settings.
const SOURCES: [&str; 5] = [
    "/etc/sysctl.conf",
    "/etc/sysctl.d",
    "/run/sysctl.d",
    "/usr/local/lib/sysctl.d",
    "/usr/lib/sysctl.d",
];

/// Removes the file, if it exists, and restores the defaults of settings that have its values and that no
/// other file configures. Returns whether it existed.
pub(super) fn remove(file: &Path) -> io::Result<bool> {
    if !weft_base::files::remove(file)? {
        return Ok(false);
    }
    let others: String = SOURCES
        .iter()
        .flat_map(|source| texts(Path::new(source)))
        .collect();
    for (name, ours, default) in SETTINGS {
        let path = Path::new("/proc/sys/net").join(name);
        let current = fs::read_to_string(&path).unwrap_or_default();
        if current.trim() == ours && !is_configured(name, &others) {
            // Absent or read-only in some containers.
            let _ = fs::write(path, default);
        }
    }
    Ok(true)
}

/// Returns the content of a file, or of all files in a directory.
fn texts(source: &Path) -> Vec<String> {
    let entries = fs::read_dir(source).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path()).chain([source.to_owned()]);
    paths
        .filter_map(|path| fs::read_to_string(path).ok())
        .collect()
}

/// Whether a line of sysctl.d(5) sets this sysctl. Its name may have dots or slashes.
fn is_configured(name: &str, text: &str) -> bool {
    let keys = text.lines().filter_map(|line| line.split_once('='));
    let keys = keys.map(|(key, _)| key.trim().trim_start_matches('-').replace('.', "/"));
    keys.into_iter()
        .any(|key| key.strip_prefix("net/") == Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_configuration_is_recognised() {
        let text = "# net.core.wmem_max = 1\nnet.core.rmem_max = 4194304\n-net/ipv4/neigh/default/gc_thresh1=4096\n";
        for (name, configured) in [
            ("core/rmem_max", true),
            ("core/wmem_max", false),
            ("ipv4/neigh/default/gc_thresh1", true),
        ] {
            assert_eq!(is_configured(name, text), configured, "{name}");
        }
    }

    #[test]
    fn missing_file_is_no_error() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!remove(&dir.path().join("60-weft.conf")).unwrap());
    }
}
