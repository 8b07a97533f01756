//! Reads the data of a file, without its holes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

/// Unit of comparison. Databases change scattered pages, so larger blocks would nearly all differ.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

/// An open regular file.
pub(crate) struct Content {
    pub(crate) file: File,
    size: u64,
    /// The unread part of the current extent.
    unread: Range<u64>,
}

/// Data within one aligned block.
pub(crate) struct Block<'a> {
    pub(crate) offset: u64,
    pub(crate) data: &'a [u8],
}

impl Block<'_> {
    pub(crate) fn range(&self) -> Range<u64> {
        self.offset..self.offset + self.data.len() as u64
    }
}

impl Content {
    pub(crate) fn new(file: File, size: u64, allocated: u64) -> Self {
        // Most files are small and need no search for holes.
        let is_dense = size <= allocated.min(BLOCK_BYTES as u64);
        Self {
            file,
            size,
            unread: 0..if is_dense { size } else { 0 },
        }
    }

    /// Returns the first range with data at or after an offset.
    pub(crate) fn extent_from(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        if offset >= self.size {
            return Ok(None);
        }
        let found = seek(&self.file, SeekFrom::Data(offset))
            .and_then(|start| Ok(start..seek(&self.file, SeekFrom::Hole(start))?.min(self.size)));
        match found {
            Ok(extent) if !extent.is_empty() => Ok(Some(extent)),
            Ok(_) | Err(Errno::NXIO) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// `buffer` has [`BLOCK_BYTES`]. A file that shrinks meanwhile ends early.
    pub(crate) fn next_block<'b>(&mut self, buffer: &'b mut [u8]) -> io::Result<Option<Block<'b>>> {
        if self.unread.is_empty() {
            let Some(extent) = self.extent_from(self.unread.end)? else {
                return Ok(None);
            };
            self.unread = extent;
        }
        let offset = self.unread.start;
        let end = self
            .unread
            .end
            .min((offset + 1).next_multiple_of(BLOCK_BYTES as u64));
        let length = self
            .file
            .read_at(&mut buffer[..(end - offset) as usize], offset)?;
        self.unread.start += length as u64;
        Ok((length > 0).then_some(Block {
            offset,
            data: &buffer[..length],
        }))
    }
}
