//! Splits a tar archive into its files while it arrives.
//!
//! The reader of the `tar` crate blocks, and keeps extended headers of any size in memory.

use bytes::Bytes;
use tar::{EntryType, Header, PaxExtensions};

/// Unit of an archive, and size of a header.
const BLOCK: usize = 512;
/// The end of an archive.
pub(super) static ZEROS: [u8; 2 * BLOCK] = [0; 2 * BLOCK];
/// Largest extended header. Docker writes one for the size of a file from 8 GiB on.
const EXTENSION_BYTES: u64 = 64 << 10;

/// The bytes are no tar archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Malformed;

/// A piece of a regular file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// Its name and size.
    Begin(String, u64),
    /// The next bytes.
    Data(Bytes),
    /// Its end.
    End,
}

/// Skips all entries except regular files.
#[derive(Debug, Default)]
pub(super) struct Reader {
    state: State,
    /// Of the current state.
    left: u64,
    /// Follows the current entry.
    padding: u64,
    /// An incomplete header or extended header.
    buffer: Vec<u8>,
    /// Size of the next entry, from an extended header.
    next_size: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Padding,
    Header,
    File,
    Extension,
    Other,
}

/// Returns the number of zeros after a file of this size.
fn padding(size: u64) -> u64 {
    size.wrapping_neg() % BLOCK as u64
}

/// Returns the zeros after a file of this size.
pub fn zeros_after(size: u64) -> Bytes {
    Bytes::from_static(&ZEROS[..padding(size) as usize])
}

/// Returns the header of a file whose name has at most 100 bytes.
pub(super) fn header(name: &str, size: u64) -> Bytes {
    let mut header = Header::new_gnu();
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.set_mode(0o600);
    header.set_size(size);
    header.set_cksum();
    Bytes::copy_from_slice(header.as_bytes())
}

impl Reader {
    /// Takes the next part from `input`. Returns `None` once that is empty.
    pub(super) fn next(&mut self, input: &mut Bytes) -> Result<Option<Part>, Malformed> {
        loop {
            if self.left == 0 {
                match self.advance()? {
                    None => continue,
                    part => return Ok(part),
                }
            }
            if input.is_empty() {
                return Ok(None);
            }
            let taken = input.split_to(self.left.min(input.len() as u64) as usize);
            self.left -= taken.len() as u64;
            match self.state {
                State::File => return Ok(Some(Part::Data(taken))),
                State::Header | State::Extension => self.buffer.extend_from_slice(&taken),
                State::Padding | State::Other => {}
            }
        }
    }

    /// Leaves a state whose bytes are complete.
    fn advance(&mut self) -> Result<Option<Part>, Malformed> {
        let (ended, buffer) = (self.state, std::mem::take(&mut self.buffer));
        (self.state, self.left) = (State::Padding, std::mem::take(&mut self.padding));
        match ended {
            State::Padding => (self.state, self.left) = (State::Header, BLOCK as u64),
            // Zeros end the archive.
            State::Header if buffer.iter().any(|byte| *byte != 0) => {
                return self.begin(Header::from_byte_slice(&buffer));
            }
            State::File => return Ok(Some(Part::End)),
            State::Extension => {
                let mut fields = PaxExtensions::new(&buffer).map_while(Result::ok);
                let size = fields.find(|field| field.key_bytes() == b"size");
                self.next_size = size.and_then(|field| field.value().ok()?.parse().ok());
            }
            State::Header | State::Other => {}
        }
        Ok(None)
    }

    fn begin(&mut self, header: &Header) -> Result<Option<Part>, Malformed> {
        let size = self.next_size.take().or_else(|| header.entry_size().ok());
        let size = size.ok_or(Malformed)?;
        (self.left, self.padding) = (size, padding(size));
        self.state = match header.entry_type() {
            EntryType::Regular => State::File,
            EntryType::XHeader if size > EXTENSION_BYTES => return Err(Malformed),
            EntryType::XHeader => State::Extension,
            _ => State::Other,
        };
        let name = || String::from_utf8_lossy(&header.path_bytes()).into_owned();
        Ok((self.state == State::File).then(|| Part::Begin(name(), size)))
    }
}
