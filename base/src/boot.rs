//! The current boot of this host.

use std::{fs, io};

/// The file with the ID that the kernel has chosen at its start.
pub const ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// Returns the ID of the current boot. Process IDs, inodes and device numbers are unique only within one boot.
///
/// # Errors
/// When `/proc` is not mounted.
pub fn id() -> io::Result<String> {
    Ok(fs::read_to_string(ID_FILE)?.trim().to_owned())
}
