//! Records the key ID of each SA in the kernel, which cannot store it.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::datapath::SaName;

/// Name of the file in the run directory. It contains no keys.
pub const FILE: &str = "esp-kernel.json";
/// Limit for the length of a valid file: an entry takes about 150 bytes.
const LONGEST: u64 = 64 << 20;

/// An SA that was passed to the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecordedSa {
    pub(super) name: SaName,
    /// Whether the SA is inbound.
    pub(super) inbound: bool,
}

impl RecordedSa {
    /// Returns its identity in the kernel: destination address and SPI.
    pub(super) fn key(&self, local: IpAddr) -> (IpAddr, u32) {
        let to = if self.inbound { local } else { self.name.peer };
        (to, self.name.spi.get())
    }
}

/// All entries. The file has each entry before the kernel has the SA, and until after its removal.
#[derive(Debug)]
pub(super) struct Ledger {
    path: PathBuf,
    entries: Vec<RecordedSa>,
}

impl Ledger {
    /// Reads the file of an earlier process. An unreadable file counts as empty: its SAs are then unknown and
    /// get removed.
    pub(super) fn open(run_dir: &Path) -> Self {
        let path = run_dir.join(FILE);
        let entries = match read(&path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => {
                tracing::warn!(
                    path = %path.display(), %error,
                    "cannot read the list of kernel associations"
                );
                Vec::new()
            }
        };
        Self { path, entries }
    }

    pub(super) fn entries(&self) -> &[RecordedSa] {
        &self.entries
    }

    pub(super) fn add(&mut self, entry: RecordedSa) -> io::Result<()> {
        self.entries.push(entry);
        self.write().inspect_err(|_| {
            self.entries.pop();
        })
    }

    /// Keeps only the selected entries. A failed write does no harm: entries without an SA in the kernel are
    /// not adopted.
    pub(super) fn retain(&mut self, keep: impl Fn(&RecordedSa) -> bool) {
        let before = self.entries.len();
        self.entries.retain(keep);
        if self.entries.len() != before
            && let Err(error) = self.write()
        {
            tracing::warn!(
                path = %self.path.display(), %error,
                "cannot write the list of kernel associations"
            );
        }
    }

    fn write(&self) -> io::Result<()> {
        let text = serde_json::to_vec(&self.entries)?;
        // No sync: the file must survive this process, but not the kernel, which holds the SAs.
        weft_base::files::replace(&self.path, text)
    }
}

fn read(path: &Path) -> io::Result<Vec<RecordedSa>> {
    if fs::metadata(path)?.len() > LONGEST {
        return Err(io::Error::other("file too large"));
    }
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}
