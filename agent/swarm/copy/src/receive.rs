//! Lists an earlier copy, and applies the source's changes to it.

use std::io::{BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::path::Path;
use std::thread;

use crate::entry::ROOT;
use crate::error::{CopyError, FileContext, Result, invalid};
use crate::extents::BLOCK_BYTES;
use crate::walk::{Visited, Walk};
use crate::wire::{self, Change, Listing, digest};
use crate::writer::{Destination, TreeWriter};

const BUFFER_BYTES: usize = 32 << 10;

/// Makes a tree equal to that of [`send`](crate::send()), and flushes it. Returns the bytes of data that have arrived.
///
/// `progress` gets the part of [`Survey::bytes`](crate::Survey::bytes) that is done. After a failure, one stream is
/// dropped early, and the other one must then fail too.
pub fn receive(
    destination: &Destination,
    input: impl Read,
    output: impl Write + Send,
    progress: impl FnMut(u64),
) -> Result<u64> {
    let writer = TreeWriter::new(destination)?;
    thread::scope(|scope| {
        let listing = thread::Builder::new()
            .spawn_scoped(scope, || list(&destination.root, output))
            .during("list", ROOT)?;
        let applied = apply(writer, BufReader::new(input), progress);
        let listed = listing
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        match applied {
            Ok(_) | Err(CopyError::Stream(_)) => listed.and(applied),
            Err(cause) => Err(cause),
        }
    })
}

fn list(root: &Path, output: impl Write) -> Result {
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, output);
    let mut walk = Walk::new(root)?;
    let mut buffer = vec![0; BLOCK_BYTES];
    while let Some(Visited { entry, content }) = walk.next()? {
        let path = entry.path.clone();
        wire::write(&mut output, &Listing::Entry(entry))?;
        let Some(mut content) = content else { continue };
        while let Some(block) = content.next_block(&mut buffer).during("read", &path)? {
            wire::write(
                &mut output,
                &Listing::Block {
                    range: block.range(),
                    digest: digest(block.data),
                },
            )?;
        }
    }
    wire::write_now(&mut output, &Listing::End)
}

fn apply(
    mut writer: TreeWriter,
    mut input: impl Read,
    mut progress: impl FnMut(u64),
) -> Result<u64> {
    let mut buffer = vec![0; BLOCK_BYTES];
    let mut received = 0;
    loop {
        match wire::read(&mut input)? {
            Change::Create(entry) => writer.create(entry)?,
            Change::Patch(entry) => writer.patch(entry)?,
            Change::Remove(path) => writer.remove(&path)?,
            Change::Data {
                range,
                digest: expected,
            } => {
                let data = &mut buffer[..block_length(&range)?];
                input.read_exact(data).map_err(CopyError::Stream)?;
                writer.write(range.start, data)?;
                received += data.len() as u64;
                if let Some(expected) = expected {
                    let path = writer.read_back(range.start, data)?;
                    if digest(data) != expected {
                        return Err(CopyError::Mismatch(path.to_string()));
                    }
                }
            }
            Change::Hole(range) => {
                block_length(&range)?;
                writer.punch(range)?;
            }
            Change::Progress(bytes) => progress(bytes),
            Change::Failed(reason) => return Err(CopyError::Source(reason)),
            Change::End => return writer.finish().map(|()| received),
        }
    }
}

fn block_length(range: &Range<u64>) -> Result<usize> {
    match range.end.checked_sub(range.start) {
        Some(length) if length <= BLOCK_BYTES as u64 => Ok(length as usize),
        _ => Err(invalid(format!(
            "block {range:?}; at most {BLOCK_BYTES} bytes are accepted"
        ))),
    }
}
