//! A table that one process owns: claimed if the kernel supports ownership, read back, and changed in one
//! transaction.
//!
//! The table has the flags `owner` and `persist`: other processes cannot change it, `nft flush ruleset` skips
//! it, and it survives its owner. The owner is a socket, which another process may keep open and pass
//! [to the next one](OwnedTable::inherit). Otherwise the table is unprotected until the next process claims and
//! repairs it. Kernels before 6.9 do not support `persist`; the table then has no owner, and
//! [`OwnedTable::exclusive`] returns false.
//!
//! A [temporary](OwnedTable::temporary) table has the flag `owner` only (Linux 5.12): the kernel removes it at
//! its owner's end.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use super::batch::{NftBatch, OwnedFamily};
use super::object::{Table, TableFlags};
use super::socket::NftSocket;
use super::table_error::TableError;
use crate::Netns;
use crate::nfnetlink::NftError;

/// Maximum length of a table's name. The kernel's limit is 255.
const NAME_MAX: usize = 32;

/// A table, and the netlink socket that owns it. Calls block for some milliseconds at most, because a
/// transaction waits for other transactions in the namespace.
#[derive(Debug)]
pub struct OwnedTable {
    socket: NftSocket,
    name: String,
    family: OwnedFamily,
    /// Flags for creating and claiming the table.
    flags: TableFlags,
    /// Those flags where the kernel supports them.
    protection: TableFlags,
}

/// State of an existing table, compared with ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableOwnership {
    /// There is no table.
    Absent,
    /// The flags differ and cannot be changed: the table must be recreated.
    Different,
    /// The owner is gone and the table persisted: it must be claimed.
    Orphaned,
    /// The table is ours.
    Kept,
}

impl OwnedTable {
    /// Opens the table in the calling thread's network namespace; changes nothing. `name` must start with
    /// `weft`.
    ///
    /// # Errors
    /// If the name is invalid, the kernel has no nf_tables, or privileges are missing.
    pub fn open(name: &str) -> Result<Self, TableError> {
        check_name(name)?;
        Self::new(NftSocket::open().map_err(TableError::unavailable)?, name)
    }

    /// As [`open`](Self::open), in another namespace.
    ///
    /// # Errors
    /// As for `open`, and if the namespace cannot be entered.
    pub fn open_in(netns: &Netns, name: &str) -> Result<Self, TableError> {
        check_name(name)?;
        let socket = NftSocket::open_in(netns).map_err(TableError::unavailable)?;
        Self::new(socket, name)
    }

    /// As [`open`](Self::open), with a copy of the [socket](AsFd) of a former owner. That must no longer use it.
    ///
    /// # Errors
    /// As for `open`, and if the descriptor is no such socket.
    pub fn inherit(socket: OwnedFd, name: &str) -> Result<Self, TableError> {
        check_name(name)?;
        let socket = NftSocket::inherit(socket).map_err(TableError::unavailable)?;
        Self::new(socket, name)
    }

    fn new(mut socket: NftSocket, name: &str) -> Result<Self, TableError> {
        // Fails early if privileges or nf_tables are missing.
        socket.generation().map_err(TableError::unavailable)?;
        Ok(Self {
            socket,
            name: name.to_owned(),
            family: OwnedFamily::Inet,
            flags: TableFlags::OWNED_AND_PERSISTENT,
            protection: TableFlags::OWNED_AND_PERSISTENT,
        })
    }

    /// Ties the table to this value: the kernel removes it at the end of the process, if not before.
    #[must_use]
    pub fn temporary(mut self) -> Self {
        self.protection = TableFlags::OWNED;
        self.flags = self.protection;
        self
    }

    /// Returns the table of the same name in another address family.
    #[must_use]
    pub fn of(mut self, family: OwnedFamily) -> Self {
        self.family = family;
        self.socket.set_family(family);
        self
    }

    /// Returns an empty transaction for this table.
    pub fn batch(&self) -> NftBatch {
        NftBatch::of(self.family)
    }

    /// Returns the table's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the kernel protects the table from other processes, as far as known.
    pub fn exclusive(&self) -> bool {
        self.flags != TableFlags::NONE
    }

    /// Returns the flags for creating and claiming the table.
    pub fn flags(&self) -> TableFlags {
        self.flags
    }

    /// Returns the table in the form that creates or claims it.
    pub fn table(&self) -> Table {
        Table {
            name: self.name.clone(),
            flags: self.flags,
            owner: None,
        }
    }

    /// Reads the table's attributes; `None` if there is no table.
    ///
    /// # Errors
    /// [`TableError`], for example [`TableError::Owned`] if another socket owns the table.
    pub fn head(&mut self) -> Result<Option<Table>, TableError> {
        let table = self.socket.table(&self.name);
        let table = table.map_err(TableError::unread)?;
        self.standing(table.as_ref())?;
        Ok(table)
    }

    /// Returns the socket that owns the table, for further reads.
    pub fn socket(&mut self) -> &mut NftSocket {
        &mut self.socket
    }

    /// Reads the table, and its content with `dump`; `None` if there is no table.
    ///
    /// # Errors
    /// [`TableError`].
    pub fn read<T>(
        &mut self,
        mut dump: impl FnMut(&mut NftSocket, &str) -> Result<T, NftError>,
    ) -> Result<Option<(Table, T)>, TableError> {
        let name = &self.name;
        let reading = self
            .socket
            .consistent(|socket| {
                let Some(table) = socket.table(name)? else {
                    return Ok(None);
                };
                Ok(Some((table, dump(socket, name)?)))
            })
            .map_err(TableError::unread)?;
        if !reading.stable {
            // Other programs may change their rules continuously. Our table does not change, and
            // the next reconciliation corrects any misread content.
            tracing::debug!(table = name, "the ruleset changed while it was read");
        }
        Ok(reading.value)
    }

    /// Determines whether a table that was read can be kept, must be claimed or must be recreated.
    ///
    /// # Errors
    /// [`TableError::Owned`], if another socket owns it.
    pub fn standing(&self, table: Option<&Table>) -> Result<TableOwnership, TableError> {
        let Some(table) = table else {
            return Ok(TableOwnership::Absent);
        };
        if let Some(owner) = table.owner
            && owner != self.socket.port()
        {
            return Err(TableError::owned(&self.name, owner));
        }
        Ok(if table.flags == self.flags {
            TableOwnership::Kept
        } else if self.exclusive() && table.flags == TableFlags::PERSISTENT {
            TableOwnership::Orphaned
        } else {
            TableOwnership::Different
        })
    }

    /// Commits a transaction.
    ///
    /// # Errors
    /// [`TableError`]; nothing changed then.
    pub fn commit(&mut self, batch: NftBatch) -> Result<(), TableError> {
        let refused = TableError::refused(&self.name);
        self.socket.commit(batch).map_err(refused)
    }

    /// Runs `work`, which reads and changes the table. If the kernel rejects persistent owned tables, runs it
    /// again with a table without an owner.
    ///
    /// # Errors
    /// Errors of `work`.
    pub fn attempt<R>(
        &mut self,
        mut work: impl FnMut(&mut Self) -> Result<R, TableError>,
    ) -> Result<R, TableError> {
        match work(self) {
            Err(error) if error.is_of_flags() && self.exclusive() => {
                self.set_exclusive(false);
                let done = work(self).inspect_err(|_| {
                    // The flags were not the cause.
                    self.set_exclusive(true);
                })?;
                self.warn();
                Ok(done)
            }
            other => other,
        }
    }

    /// Selects whether the table is created with an owner from now on.
    pub fn set_exclusive(&mut self, exclusive: bool) {
        self.flags = match exclusive {
            true => self.protection,
            false => TableFlags::NONE,
        };
    }

    /// Logs a warning that the table has no owner.
    pub fn warn(&self) {
        let required = match self.protection {
            TableFlags::OWNED => "owned tables (Linux 5.12)",
            _ => "persistent owned tables (Linux 6.9)",
        };
        tracing::warn!(
            table = self.name,
            "this kernel has no {required}; other processes can change this one"
        );
    }

    /// Removes the table; succeeds if there is none.
    ///
    /// # Errors
    /// [`TableError`], for example if another process owns it.
    pub fn remove(&mut self) -> Result<(), TableError> {
        if self.head()?.is_none() {
            return Ok(());
        }
        let mut batch = self.batch();
        batch.delete_table(&self.name);
        self.commit(batch)
    }

    /// Removes the table, and closes the socket without waiting until the kernel has freed the table.
    ///
    /// # Errors
    /// As [`remove`](Self::remove).
    pub fn discard(mut self) -> Result<(), TableError> {
        self.remove()?;
        crate::close_later(self);
        Ok(())
    }
}

impl AsFd for OwnedTable {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.descriptor()
    }
}

/// Rejects names without the prefix `weft`, which identifies weft's tables.
fn check_name(table: &str) -> Result<(), TableError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if table.starts_with("weft") && table.len() <= NAME_MAX && table.chars().all(plain) {
        Ok(())
    } else {
        Err(TableError::BadName {
            table: table.to_owned(),
            max: NAME_MAX,
        })
    }
}
