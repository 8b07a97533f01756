//! Identifies the program that this process runs.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

/// Returns an identifier of the running program file: version, device, inode and modification time. It refers
/// to the file that was started, even if its path has another file by now.
///
/// # Errors
/// If `/proc` is not mounted.
pub fn build() -> io::Result<String> {
    let file = fs::metadata("/proc/self/exe")?;
    Ok(format!(
        "{}-{:x}-{:x}-{:x}.{:x}",
        env!("CARGO_PKG_VERSION"),
        file.dev(),
        file.ino(),
        file.mtime(),
        file.mtime_nsec()
    ))
}

#[cfg(test)]
mod tests {
    #[test]
    fn build_id_is_stable() {
        let build = super::build().unwrap();
        assert_eq!(build, super::build().unwrap());
        assert!(build.starts_with(env!("CARGO_PKG_VERSION")), "{build}");
    }
}
