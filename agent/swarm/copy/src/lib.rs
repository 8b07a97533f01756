//! Copies a directory tree, such as a volume, over a pair of byte streams or through a tar archive. All functions
//! block. ADR 0031 explains the design.
//!
//! ```text
//!  source                                                target
//!  send      ◀── entries, and digests of their data ──   receive: reads its earlier copy
//!            ─── whatever differs ───────────────────▶            writes, reads back, flushes
//! ```
//!
//! Both sides read all data in each pass, because a write through `mmap` may change neither size nor time.
//!
//! Containers control the source's tree, and another host controls the stream. Every path is therefore opened one
//! component at a time, without following symbolic links. No other process may write to the target's tree.
//!
//! # Modules
//!
//! - `archive` exports a tree to a tar archive, and imports a tree from an archive.
//! - `attributes` reads and sets owners, modes, times and extended attributes.
//! - `entry` describes the files, directories and links of a tree.
//! - `error` defines the errors of a copy.
//! - `extents` reads the data of a sparse file without its holes.
//! - `flush` keeps a copy from filling the disk or its write queue.
//! - `outline` describes the upper levels of a tree, for a comparison with another tree.
//! - `receive` lists an earlier copy on the target, and applies the source's changes to it.
//! - `send` compares the source's tree with the target's listing, and sends the differences.
//! - `walk` visits a tree in sorted order, while other programs may change it.
//! - `wire` defines the messages of a pass.
//! - `writer` applies an untrusted stream to a tree, and changes nothing outside that tree.

mod archive;
mod attributes;
mod entry;
mod error;
mod extents;
mod flush;
mod outline;
mod receive;
mod send;
#[cfg(test)]
mod tests;
mod walk;
mod wire;
mod writer;

pub use self::archive::{Misfit, Unpacked, export, import};
pub use self::error::CopyError;
pub use self::outline::Outline;
pub use self::receive::receive;
pub use self::send::{Pass, send};
pub use self::walk::{Survey, survey};
pub use self::writer::Destination;
