//! Writes a tree as an archive.

use std::io::{BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::pax::PaxRecords;
use super::{EXTENSION, EXTENTS, RECORD_BYTES, padding};
use crate::entry::{Entry, Kind, ROOT, TreePath};
use crate::error::{CopyError, FileContext, Result};
use crate::extents::Content;
use crate::walk::{Visited, Walk};

const BUFFER_BYTES: usize = 256 << 10;

/// Writes a tree as an archive. If the tree changes meanwhile, it fails and omits the archive's end.
pub fn export(root: &Path, output: &mut dyn Write) -> Result {
    let mut export = Export {
        output: BufWriter::with_capacity(BUFFER_BYTES, output),
        buffer: vec![0; BUFFER_BYTES],
    };
    let mut walk = Walk::new(root)?;
    while let Some(Visited { entry, content }) = walk.next()? {
        let header = export.describe(&entry)?;
        match (entry.kind, content) {
            (Kind::File { size }, Some(content)) => {
                export.write_file(header, &content, size, &entry.path)?
            }
            _ => export.write_header(header)?,
        }
    }
    walk.check_unchanged(root)?;
    export.write(&[0; 2 * RECORD_BYTES])?;
    export.output.flush().map_err(CopyError::Stream)
}

struct Export<'a> {
    output: BufWriter<&'a mut dyn Write>,
    buffer: Vec<u8>,
}

impl Export<'_> {
    /// Writes the extensions of an entry, and returns its header.
    fn describe(
        &mut self,
        Entry {
            path,
            kind,
            attributes,
        }: &Entry,
    ) -> Result<Header> {
        let mut records = PaxRecords::of(attributes);
        // The root always needs its extended header.
        if path == ROOT {
            records.set("comment", b"weft volume export");
        }
        let records = records.encode();
        if !records.is_empty() {
            self.write_extension(Header::new_ustar(), EntryType::XHeader, &records)?;
        }
        let (entry_type, link) = match kind {
            Kind::Directory => (EntryType::Directory, Vec::new()),
            Kind::File { .. } => (EntryType::Regular, Vec::new()),
            Kind::Fifo => (EntryType::Fifo, Vec::new()),
            Kind::Symlink(target) => (EntryType::Symlink, target.clone()),
            Kind::HardLink(first) => (EntryType::Link, [b"./", first.bytes()].concat()),
        };
        let mut name = [b"./", path.bytes()].concat();
        if *kind == Kind::Directory && path != ROOT {
            name.push(b'/');
        }
        let mut header = Header::new_gnu();
        self.set_name(
            &mut header.as_old_mut().linkname,
            link,
            EntryType::GNULongLink,
        )?;
        self.set_name(&mut header.as_old_mut().name, name, EntryType::GNULongName)?;
        header.set_entry_type(entry_type);
        header.set_size(0);
        header.set_mode(attributes.mode);
        header.set_uid(attributes.user.into());
        header.set_gid(attributes.group.into());
        header.set_mtime(attributes.modified.seconds.try_into().unwrap_or(0));
        Ok(header)
    }

    /// A long name gets GNU's extension, which needs no UTF-8 and which BusyBox reads too.
    fn set_name(&mut self, field: &mut [u8], mut name: Vec<u8>, extension: EntryType) -> Result {
        let length = name.len().min(field.len());
        field[..length].copy_from_slice(&name[..length]);
        if name.len() >= field.len() {
            name.push(0);
            self.write_extension(Header::new_gnu(), extension, &name)?;
        }
        Ok(())
    }

    fn write_extension(
        &mut self,
        mut header: Header,
        entry_type: EntryType,
        data: &[u8],
    ) -> Result {
        header.set_path(EXTENSION).map_err(CopyError::Stream)?;
        header.set_entry_type(entry_type);
        header.set_size(data.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        self.write_header(header)?;
        self.write(data)?;
        self.write(padding(data.len() as u64))
    }

    fn write_file(
        &mut self,
        mut header: Header,
        content: &Content,
        size: u64,
        path: &TreePath,
    ) -> Result {
        let mut extents: Vec<Range<u64>> = Vec::new();
        while let Some(extent) = content
            .extent_from(extents.last().map_or(0, |it| it.end))
            .during("read", path)?
        {
            // Further holes are stored as zeros.
            let is_full = extents.len() + 2 >= EXTENTS;
            extents.push(if is_full { extent.start..size } else { extent });
        }
        let stored = extents.iter().map(|it| it.end - it.start).sum();
        header.set_size(stored);
        if stored == size {
            self.write_header(header)?;
        } else {
            // GNU tar takes a final hole from an empty extent.
            extents.push(size..size);
            self.write_sparse_header(header, &extents, size)?;
        }
        for extent in extents {
            for offset in extent.clone().step_by(BUFFER_BYTES) {
                let data =
                    &mut self.buffer[..(extent.end - offset).min(BUFFER_BYTES as u64) as usize];
                content
                    .file
                    .read_exact_at(data, offset)
                    .during("read", path)?;
                self.output.write_all(data).map_err(CopyError::Stream)?;
            }
        }
        self.write(padding(stored))
    }

    fn write_sparse_header(
        &mut self,
        mut header: Header,
        extents: &[Range<u64>],
        size: u64,
    ) -> Result {
        let mut rest = extents.iter();
        // Returns whether extents remain.
        let mut fill = |fields: &mut [GnuSparseHeader]| {
            for (field, extent) in fields.iter_mut().zip(&mut rest) {
                field.set_offset(extent.start);
                field.set_length(extent.end - extent.start);
            }
            rest.len() > 0
        };
        let mut continues = false;
        header.set_entry_type(EntryType::GNUSparse);
        if let Some(fields) = header.as_gnu_mut() {
            continues = fill(&mut fields.sparse);
            fields.set_is_extended(continues);
            fields.set_real_size(size);
        }
        self.write_header(header)?;
        while continues {
            let mut further = GnuExtSparseHeader::new();
            continues = fill(further.sparse_mut());
            further.set_is_extended(continues);
            self.write(further.as_bytes())?;
        }
        Ok(())
    }

    fn write_header(&mut self, mut header: Header) -> Result {
        header.set_cksum();
        self.write(header.as_bytes())
    }

    fn write(&mut self, bytes: &[u8]) -> Result {
        self.output.write_all(bytes).map_err(CopyError::Stream)
    }
}
