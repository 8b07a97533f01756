//! Unpacks an archive.

use std::io::{BufRead, BufReader, Read};
use std::ops::Range;

use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::census::Census;
use super::fit::{Unpacked, assess};
use super::pax::{PaxRecords, parse_number};
use super::{EXTENSION, EXTENTS, RECORD_BYTES, acl, padding};
use crate::attributes::XATTR_BYTES;
use crate::entry::{Attributes, Entry, Kind, PERMISSIONS, Time, TreePath};
use crate::error::{CopyError, DEVICE, Result, invalid, unsupported};
use crate::extents::BLOCK_BYTES;
use crate::outline::Outline;
use crate::writer::{Destination, TreeWriter};

/// Limit for all extensions of one entry.
const EXTENSION_BYTES: u64 = 4 * XATTR_BYTES as u64;
/// The longest number in the map of a sparse file, with its newline.
const LINE_BYTES: u64 = 21;

/// Unpacks one directory of a whole archive, and flushes the tree. Owners are taken by their numbers.
///
/// `former` describes the data that the archive replaces.
pub fn import(
    destination: &Destination,
    directory: &str,
    former: &Outline,
    input: impl Read,
) -> Result<Unpacked> {
    let mut import = Import {
        input: BufReader::new(input),
        writer: TreeWriter::new(destination)?,
        buffer: vec![0; BLOCK_BYTES],
        top: Vec::from(directory).try_into()?,
        census: Census::default(),
    };
    while let Some(member) = import.next_member()? {
        import.unpack(&member)?;
    }
    import.check_end()?;
    // `tar` writes such an archive if it cannot find its files.
    let Some(inferred) = import.census.access else {
        return Err(invalid(format!(
            "the archive has no directory {}",
            import.top
        )));
    };
    if !import.census.has_root {
        let access = former.access.unwrap_or(inferred);
        import
            .writer
            .set_root(access.user, access.group, access.mode);
    }
    import.writer.finish()?;
    assess(&destination.root, &import.census, former)
}

struct Import<R> {
    input: BufReader<R>,
    writer: TreeWriter,
    buffer: Vec<u8>,
    /// The directory of the archive that becomes the root.
    top: TreePath,
    census: Census,
}

/// A header with its extensions.
struct Member {
    header: Header,
    records: PaxRecords,
}

/// Where the stored data of a file belongs.
#[derive(Default)]
struct Layout {
    size: u64,
    extents: Vec<Range<u64>>,
    /// Bytes in the archive that this layout accounts for.
    stored: u64,
}

impl<R: Read> Import<R> {
    fn next_member(&mut self) -> Result<Option<Member>> {
        let mut records = PaxRecords::default();
        let mut room = EXTENSION_BYTES;
        while let Some(header) = self.next_header()? {
            let kind = header.entry_type();
            if !matches!(
                kind,
                EntryType::XHeader
                    | EntryType::XGlobalHeader
                    | EntryType::GNULongName
                    | EntryType::GNULongLink
            ) {
                return Ok(Some(Member { header, records }));
            }
            self.census.is_export |= *header.path_bytes() == *EXTENSION.as_bytes();
            let length = header.entry_size().map_err(invalid)?;
            room = room.checked_sub(length).ok_or_else(|| {
                invalid(format!(
                    "an extended header exceeds {EXTENSION_BYTES} bytes"
                ))
            })?;
            let mut data = vec![0; length as usize];
            self.read(&mut data)?;
            self.skip_padding(length)?;
            let name = data.strip_suffix(&[0]).unwrap_or(&data);
            match kind {
                EntryType::XHeader => records.decode(&data)?,
                EntryType::GNULongName => records.set("path", name),
                EntryType::GNULongLink => records.set("linkpath", name),
                // Global records hold comments, such as the commit of `git archive`.
                _ => {}
            }
        }
        Ok(None)
    }

    /// Returns `None` for a record of zeros.
    fn next_header(&mut self) -> Result<Option<Header>> {
        let mut header = Header::new_old();
        self.read(header.as_mut_bytes())?;
        if *header.as_bytes() == [0; RECORD_BYTES] {
            return Ok(None);
        }
        let stored = header.cksum().ok();
        header.set_cksum();
        if stored != header.cksum().ok() {
            return Err(invalid(
                "it is no tar archive, or a damaged one; decompress or decrypt it first",
            ));
        }
        Ok(Some(header))
    }

    /// Requires the second record of zeros, and only padding after it.
    fn check_end(&mut self) -> Result {
        let mut length = RECORD_BYTES;
        self.input
            .read_exact(&mut self.buffer[..length])
            .map_err(CopyError::Stream)?;
        while length > 0 {
            if self.buffer[..length].iter().any(|byte| *byte != 0) {
                return Err(invalid(
                    "data follows the end of the archive; give exactly one archive",
                ));
            }
            length = self
                .input
                .read(&mut self.buffer)
                .map_err(CopyError::Stream)?;
        }
        Ok(())
    }

    fn unpack(&mut self, member: &Member) -> Result {
        let Member { header, records } = member;
        let name = records.get("GNU.sparse.name").or(records.get("path"));
        let path =
            TreePath::try_from(name.map_or_else(|| header.path_bytes().into_owned(), Vec::from))?;
        let link = records.get("linkpath").map_or_else(
            || header.link_name_bytes().unwrap_or_default().into_owned(),
            Vec::from,
        );
        let mut layout = Layout::default();
        let kind = match header.entry_type() {
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink(link),
            EntryType::Link => Kind::HardLink(link.try_into()?),
            EntryType::Fifo => Kind::Fifo,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                layout = self.read_layout(member, &path)?;
                Kind::File { size: layout.size }
            }
            EntryType::Char | EntryType::Block => return Err(unsupported(&path, DEVICE)),
            _ => {
                return Err(unsupported(
                    &path,
                    "has an unknown type; labelled, incremental and multi-volume archives are not accepted",
                ));
            }
        };
        let attributes = member.attributes(&path)?;
        let is_selected = self.create(Entry {
            path,
            kind,
            attributes,
        })?;
        for extent in layout.extents {
            for offset in extent.clone().step_by(BLOCK_BYTES) {
                let data =
                    &mut self.buffer[..(extent.end - offset).min(BLOCK_BYTES as u64) as usize];
                self.input.read_exact(data).map_err(CopyError::Stream)?;
                if is_selected {
                    self.writer.write(offset, data)?;
                }
            }
        }
        self.skip_padding(layout.stored)
    }

    /// Returns whether the entry is in the selected directory.
    fn create(&mut self, mut entry: Entry) -> Result<bool> {
        let Some(path) = entry.path.relative_to(&self.top) else {
            return Ok(false);
        };
        if let Kind::HardLink(first) = &mut entry.kind {
            *first = first.relative_to(&self.top).ok_or_else(|| {
                unsupported(
                    &entry.path,
                    "is a hard link to a file outside the selected directory",
                )
            })?;
        }
        entry.path = path;
        self.census.add(&entry);
        self.writer.create(entry)?;
        Ok(true)
    }

    fn read_layout(
        &mut self,
        Member { header, records }: &Member,
        path: &TreePath,
    ) -> Result<Layout> {
        let stored = records
            .number("size")?
            .map_or_else(|| header.entry_size(), Ok)
            .map_err(invalid)?;
        let mut layout = Layout::default();
        if header.entry_type().is_gnu_sparse() {
            self.read_gnu_map(header, &mut layout)?;
        } else if let Some(size) = records.number("GNU.sparse.realsize")? {
            layout.size = size;
            self.read_pax_map(&mut layout)?;
        } else if records.get("GNU.sparse.size").is_some() {
            return Err(unsupported(
                path,
                "has an obsolete sparse format; use --sparse-version=1.0",
            ));
        } else {
            layout.size = stored;
            layout.add(0, stored)?;
        }
        if layout.stored != stored {
            return Err(invalid(format!("the sparse file {path} has a damaged map")));
        }
        Ok(layout)
    }

    /// Reads the extents in and after a header.
    fn read_gnu_map(&mut self, header: &Header, layout: &mut Layout) -> Result {
        let header = header
            .as_gnu()
            .ok_or_else(|| invalid("a sparse file lacks its map"))?;
        layout.size = header.real_size().map_err(invalid)?;
        layout.add_fields(&header.sparse)?;
        let mut continues = header.is_extended();
        while continues {
            let mut further = GnuExtSparseHeader::new();
            self.read(further.as_mut_bytes())?;
            layout.add_fields(further.sparse())?;
            continues = further.is_extended();
        }
        Ok(())
    }

    /// Reads the lines before a file's data: the number of extents, and then each offset and length.
    fn read_pax_map(&mut self, layout: &mut Layout) -> Result {
        let mut length = 0;
        let mut number = || {
            let mut line = Vec::new();
            length += self
                .input
                .by_ref()
                .take(LINE_BYTES)
                .read_until(b'\n', &mut line)
                .map_err(CopyError::Stream)? as u64;
            parse_number(line.trim_ascii_end())
        };
        for _ in 0..number()? {
            layout.add(number()?, number()?)?;
        }
        layout.stored = layout
            .stored
            .saturating_add(length.next_multiple_of(RECORD_BYTES as u64));
        self.skip_padding(length)
    }

    fn skip_padding(&mut self, length: u64) -> Result {
        self.read(&mut [0; RECORD_BYTES][..padding(length).len()])
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result {
        self.input.read_exact(buffer).map_err(CopyError::Stream)
    }
}

impl Member {
    fn attributes(&self, path: &TreePath) -> Result<Attributes> {
        let Self { header, records } = self;
        let id = |key, in_header: std::io::Result<u64>| {
            let number = records
                .number(key)?
                .map_or(in_header, Ok)
                .map_err(invalid)?;
            u32::try_from(number).map_err(|_| unsupported(path, "has an owner beyond 32 bits"))
        };
        let modified = match records.time("mtime")? {
            Some(time) => time,
            None => Time {
                seconds: header.mtime().map_err(invalid)?.cast_signed(),
                nanoseconds: 0,
            },
        };
        let mode = header.mode().map_err(invalid)? & PERMISSIONS;
        let xattrs = records.xattrs(path)?;
        Ok(Attributes {
            mode: xattrs
                .get(acl::ACCESS)
                .map_or(mode, |value| acl::with_mask(mode, value)),
            user: id("uid", header.uid())?,
            group: id("gid", header.gid())?,
            modified,
            accessed: records.time("atime")?.unwrap_or(modified),
            xattrs,
        })
    }
}

impl Layout {
    fn add(&mut self, offset: u64, length: u64) -> Result {
        if self.extents.len() >= EXTENTS {
            return Err(invalid(format!("a sparse file exceeds {EXTENTS} extents")));
        }
        self.extents.push(
            offset
                ..offset
                    .checked_add(length)
                    .ok_or_else(|| invalid("an extent exceeds 64 bits"))?,
        );
        self.stored = self.stored.saturating_add(length);
        Ok(())
    }

    fn add_fields(&mut self, fields: &[GnuSparseHeader]) -> Result {
        for field in fields.iter().filter(|it| !it.is_empty()) {
            self.add(
                field.offset().map_err(invalid)?,
                field.length().map_err(invalid)?,
            )?;
        }
        Ok(())
    }
}
