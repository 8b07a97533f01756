//! Tar archives with GNU's headers and POSIX's extended records.
//!
//! The `tar` crate encodes the headers. Its reader does not serve: it has no limit for long names, and takes a cut
//! between two entries for the end.

mod acl;
mod census;
mod export;
mod fit;
mod import;
mod pax;
#[cfg(test)]
mod tests;

pub use self::export::export;
pub use self::fit::{Misfit, Unpacked};
pub use self::import::import;

/// Name of the extended headers in weft's exports. An import recognises an export by it.
const EXTENSION: &str = "@Extension";
/// Size of a header, and alignment of data.
const RECORD_BYTES: usize = 512;
/// Extents of one sparse file, whose map precedes its data.
const EXTENTS: usize = 2 << 20;

/// Returns the zeros that follow data of this length.
fn padding(length: u64) -> &'static [u8] {
    &[0; RECORD_BYTES][..length.wrapping_neg() as usize % RECORD_BYTES]
}
