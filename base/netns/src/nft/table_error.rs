//! Failures of an owned table.

use crate::nfnetlink::{FailureCause, NftError};

/// Reason why a table cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// The kernel lacks nf_tables.
    #[error("this kernel does not support nf_tables for inet ({0})")]
    Unsupported(#[source] NftError),
    /// The process lacks CAP_NET_ADMIN.
    #[error("CAP_NET_ADMIN is missing in the network namespace ({0})")]
    NotPermitted(#[source] NftError),
    /// Another process owns the table.
    #[error(
        "nftables table `{table}` belongs to another running process ({owner}); stop that process \
         first"
    )]
    Owned {
        /// Name of the table.
        table: String,
        /// Description of the owner.
        owner: String,
    },
    /// The name is invalid for a table of weft.
    #[error(
        "nftables table `{table}` refused: its name must start with `weft` and have at most \
         {max} letters, digits, `-` or `_`"
    )]
    BadName {
        /// The name.
        table: String,
        /// Maximum length.
        max: usize,
    },
    /// A request failed for any other reason.
    #[error("cannot {action} the nftables table: {source}")]
    Nft {
        /// `read` or `change`.
        action: &'static str,
        /// Cause of the failure.
        source: NftError,
    },
}

/// The parts of a [`TableError`]'s message that depend on the table's purpose.
#[derive(Debug)]
pub struct TableWording {
    /// Follows "cannot read" and "cannot change".
    pub subject: &'static str,
    /// Names the kernel features that the table needs.
    pub unsupported: &'static str,
    /// Names the namespace in which the table needs CAP_NET_ADMIN.
    pub not_permitted: &'static str,
}

impl TableError {
    /// Returns the message for a particular table. An error with this message must not have `self` as its
    /// source, or a printed chain would report the failure twice.
    pub fn message(&self, wording: &TableWording) -> String {
        match self {
            Self::Unsupported(source) => format!("{} ({source})", wording.unsupported),
            Self::NotPermitted(source) => format!("{} ({source})", wording.not_permitted),
            Self::Nft { action, source } => {
                format!("cannot {action} {}: {source}", wording.subject)
            }
            Self::Owned { .. } | Self::BadName { .. } => self.to_string(),
        }
    }

    /// Classifies a failure of the first request.
    pub(super) fn unavailable(source: NftError) -> Self {
        match source.first_cause() {
            FailureCause::NotPermitted => Self::NotPermitted(source),
            FailureCause::Unsupported => Self::Unsupported(source),
            FailureCause::Owned | FailureCause::Other => Self::unread(source),
        }
    }

    /// Wraps a failure to read.
    pub fn unread(source: NftError) -> Self {
        Self::Nft {
            action: "read",
            source,
        }
    }

    /// Classifies a failed transaction.
    pub(super) fn refused(table: &str) -> impl Fn(NftError) -> Self {
        move |source| match source.commit_cause() {
            FailureCause::Owned => Self::Owned {
                table: table.to_owned(),
                owner: "it claimed the table just now".to_owned(),
            },
            FailureCause::Unsupported => Self::Unsupported(source),
            FailureCause::NotPermitted | FailureCause::Other => Self::Nft {
                action: "change",
                source,
            },
        }
    }

    /// Whether the transaction exceeded the socket's send buffer.
    pub fn is_of_size(&self) -> bool {
        let Self::Nft { source, .. } = self else {
            return false;
        };
        matches!(source, NftError::TooLarge { .. })
    }

    /// Whether the error can result from an unsupported table flag.
    pub fn is_of_flags(&self) -> bool {
        match self {
            Self::Unsupported(source) | Self::Nft { source, .. } => source.is_of_flags(),
            _ => false,
        }
    }

    /// Describes the owner of a table, given its netlink port.
    pub(super) fn owned(table: &str, port: u32) -> Self {
        // The port of a process's first netlink socket is the process id.
        let program = std::fs::read_to_string(format!("/proc/{port}/comm"));
        let program = program.map(|name| format!(", program `{}`", name.trim()));
        Self::Owned {
            table: table.to_owned(),
            owner: format!("netlink port {port}{}", program.unwrap_or_default()),
        }
    }
}
