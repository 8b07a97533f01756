//! Compares a tree with the target's listing, and sends the differences. The listing never selects what is read.

use std::io::{BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::entry::{Entry, Kind, TreePath};
use crate::error::{CopyError, FileContext, Result, invalid};
use crate::extents::{BLOCK_BYTES, Block, Content};
use crate::walk::{Visited, Walk};
use crate::wire::{self, Change, Listing, digest};

const BUFFER_BYTES: usize = 256 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// What a pass promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// Programs may write meanwhile. The copy only shortens the next pass.
    Advance,
    /// The copy equals the tree, or the pass fails.
    Final,
}

/// Sends a tree to [`receive`](crate::receive()), which also learns of a failure.
pub fn send(root: &Path, pass: Pass, input: impl Read, output: impl Write) -> Result {
    let mut sender = Sender {
        input: BufReader::new(input),
        output: BufWriter::with_capacity(BUFFER_BYTES, output),
        pass,
        listed: Listing::End,
        unchanged: None,
        progress: 0,
        reported: Instant::now(),
    };
    let sent = sender.send_tree(root);
    let last = match &sent {
        Ok(()) => Change::End,
        // The target sees a broken stream too, and may try again.
        Err(CopyError::Stream(_)) => return sent,
        Err(error) => Change::Failed(error.to_string()),
    };
    sent.and(wire::write_now(&mut sender.output, &last))
}

struct Sender<R, W: Write> {
    input: BufReader<R>,
    output: BufWriter<W>,
    pass: Pass,
    /// The first item of the listing that has not been compared.
    listed: Listing,
    /// The current file, for as long as the target's equals it.
    unchanged: Option<Entry>,
    progress: u64,
    reported: Instant,
}

impl<R: Read, W: Write> Sender<R, W> {
    fn send_tree(&mut self, root: &Path) -> Result {
        let mut walk = Walk::new(root)?;
        let mut buffer = vec![0; BLOCK_BYTES];
        self.advance()?;
        while let Some(Visited { entry, content }) = walk.next()? {
            let path = entry.path.clone();
            self.send_entry(entry)?;
            if let Some(content) = content {
                self.send_content(content, &path, &mut buffer)?;
            }
            self.note_progress(walk.seen.bytes)?;
        }
        while !matches!(self.listed, Listing::End) {
            self.remove_listed()?;
        }
        if self.pass == Pass::Final {
            wire::write_now(&mut self.output, &Change::Progress(self.progress))?;
            walk.check_unchanged(root)?;
        }
        Ok(())
    }

    fn send_entry(&mut self, entry: Entry) -> Result {
        while matches!(&self.listed, Listing::Entry(theirs) if theirs.path < entry.path) {
            self.remove_listed()?;
        }
        let theirs = match &self.listed {
            Listing::Entry(theirs) if theirs.path == entry.path => theirs,
            _ => return self.send(&Change::Create(entry)),
        };
        let is_equal = *theirs == entry;
        match (&theirs.kind, &entry.kind) {
            (Kind::File { .. }, Kind::File { .. }) if is_equal => self.unchanged = Some(entry),
            (Kind::File { .. }, Kind::File { .. }) => self.send(&Change::Patch(entry))?,
            (Kind::Directory | Kind::Symlink(_) | Kind::Fifo, _) if is_equal => {}
            (Kind::Directory, Kind::Directory) => self.send(&Change::Create(entry))?,
            // Even an equal hard link is made anew, because its first name may have got another inode.
            _ => {
                self.remove_listed()?;
                return self.send(&Change::Create(entry));
            }
        }
        self.advance().map(drop)
    }

    fn send_content(&mut self, mut content: Content, path: &TreePath, buffer: &mut [u8]) -> Result {
        while let Some(block) = content.next_block(buffer).during("read", path)? {
            if !self.compare(Some(&block))? {
                let digest = (self.pass == Pass::Final).then(|| digest(block.data));
                self.send(&Change::Data {
                    range: block.range(),
                    digest,
                })?;
                self.output
                    .write_all(block.data)
                    .map_err(CopyError::Stream)?;
            }
            self.note_progress(self.progress + block.data.len() as u64)?;
        }
        self.compare(None)?;
        self.unchanged = None;
        Ok(())
    }

    /// Returns whether the target has a block. Clears its other data up to that block's end, or else the file's.
    fn compare(&mut self, own: Option<&Block<'_>>) -> Result<bool> {
        let mut is_equal = false;
        while let Listing::Block {
            range,
            digest: theirs,
        } = &self.listed
        {
            match own {
                Some(own) if range.start >= own.range().end => break,
                Some(own) if *range == own.range() => is_equal = *theirs == digest(own.data),
                _ => self.send(&Change::Hole(range.clone()))?,
            }
            self.advance()?;
        }
        Ok(is_equal)
    }

    /// Removes the target's next entry, with its data or members.
    fn remove_listed(&mut self) -> Result {
        let Listing::Entry(Entry { path, .. }) = self.advance()? else {
            return Err(invalid("a digest without a file"));
        };
        loop {
            match &self.listed {
                Listing::Block { .. } => {}
                Listing::Entry(member) if path.contains(&member.path) => {}
                _ => return self.send(&Change::Remove(path)),
            }
            self.advance()?;
            self.note_progress(self.progress)?;
        }
    }

    fn advance(&mut self) -> Result<Listing> {
        Ok(std::mem::replace(
            &mut self.listed,
            wire::read(&mut self.input)?,
        ))
    }

    fn send(&mut self, change: &Change) -> Result {
        if let Some(entry) = self.unchanged.take() {
            wire::write(&mut self.output, &Change::Patch(entry))?;
        }
        wire::write(&mut self.output, change)
    }

    fn note_progress(&mut self, bytes: u64) -> Result {
        self.progress = bytes;
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            wire::write_now(&mut self.output, &Change::Progress(bytes))?;
            self.reported = Instant::now();
        }
        Ok(())
    }
}
