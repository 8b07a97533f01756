//! The program or package that hosts get.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use flate2::read::GzDecoder;
use weft_api::exit::CliError;

use crate::install::THIS_PROGRAM;
use crate::stdio;

/// First bytes of an ELF program, of an ar(5) archive, which a .deb is, and of a compressed file (RFC 1952).
const PROGRAM: &[u8] = b"\x7fELF";
const DEB: &[u8] = b"!<arch>\n";
const GZIP: &[u8] = b"\x1f\x8b";
/// Limit for a package and for an unpacked archive, far above a program with debug information.
const BYTES_MAX: u64 = 2 << 30;
/// Offset of `e_machine` in a program (elf(5)).
const ELF_MACHINE: usize = 18;

/// A processor for which releases have a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub(super) const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];

    /// Returns the name that `uname -m` prints.
    pub(super) fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    pub(super) fn debian_name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }
}

/// Content of a file to install.
#[derive(Debug)]
pub(super) struct Package {
    pub(super) bytes: Arc<[u8]>,
    /// Whether dpkg installs it.
    pub(super) is_deb: bool,
}

impl Package {
    /// Reads a file, or by default this program. Of a release's archive, it takes the program.
    pub(super) fn read(file: Option<&Path>) -> Result<Self, CliError> {
        let file = file.unwrap_or(Path::new(THIS_PROGRAM));
        let bytes = stdio::open(file).and_then(content).map_err(|error| {
            CliError::failed(format!("cannot read package {}: {error}", file.display()))
        })?;
        let is_deb = bytes.starts_with(DEB);
        if !is_deb && !bytes.starts_with(PROGRAM) {
            return Err(CliError::usage(format!(
                "package {} is neither a weft program, a .deb nor a release's .tar.gz",
                file.display()
            )));
        }
        let bytes = bytes.into();
        Ok(Self { bytes, is_deb })
    }

    /// Returns the architecture of a program; `None` for a .deb, and for an architecture that no release has.
    pub(super) fn architecture(&self) -> Option<Architecture> {
        let header = self.bytes.starts_with(PROGRAM).then_some(&self.bytes)?;
        match u16::from_le_bytes(*header.get(ELF_MACHINE..)?.first_chunk()?) {
            nix::libc::EM_X86_64 => Some(Architecture::Amd64),
            nix::libc::EM_AARCH64 => Some(Architecture::Arm64),
            _ => None,
        }
    }
}

/// Returns a program or a .deb; nothing for other files.
fn content(mut file: impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    file.by_ref()
        .take(DEB.len() as u64)
        .read_to_end(&mut start)?;
    let whole = start.as_slice().chain(file);
    if start.starts_with(PROGRAM) || start.starts_with(DEB) {
        return read_all(whole);
    }
    if start.starts_with(GZIP) {
        let mut archive = tar::Archive::new(GzDecoder::new(whole).take(BYTES_MAX));
        let mut found = Vec::new();
        for entry in archive.entries()? {
            let entry = entry?;
            if entry.header().entry_type().is_file()
                && entry.path()?.ends_with("weft")
                && !found.starts_with(PROGRAM)
            {
                found = read_all(entry)?;
            }
        }
        // The checksum is at the end.
        io::copy(&mut archive.into_inner(), &mut io::sink())?;
        return Ok(found);
    }
    Ok(Vec::new())
}

fn read_all(file: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if file.take(BYTES_MAX).read_to_end(&mut bytes)? as u64 == BYTES_MAX {
        return Err(io::Error::other("it has 2 GiB or more"));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::none()));
        for (name, bytes) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            tar.append_data(&mut header, name, *bytes).unwrap();
        }
        tar.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn program_is_taken_from_an_intact_archive() {
        let program: &[u8] = b"\x7fELF program";
        let whole = archive(&[("weft-1/README", b"text"), ("weft-1/weft", program)]);
        assert_eq!(content(&whole[..]).unwrap(), program);
        assert_eq!(content(program).unwrap(), program);
        assert!(
            content(&archive(&[("README", program)])[..])
                .unwrap()
                .is_empty()
        );
        assert!(content(io::repeat(0)).unwrap().is_empty());
        content(&whole[..whole.len() / 2]).unwrap_err();
        let mut damaged = whole.clone();
        damaged[whole.windows(4).position(|part| part == PROGRAM).unwrap() + 6] ^= 1;
        content(&damaged[..]).unwrap_err();
    }
}
