use std::io;

use crate::netlink::{NetlinkError, NetlinkRefusal};

/// Reason why a request to nf_tables or connection tracking failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NftError {
    /// The netfilter netlink socket cannot be opened.
    #[error("cannot open a netlink netfilter socket: {0}")]
    Open(#[source] io::Error),
    /// The kernel rejected one request, and thereby the whole transaction.
    #[error("the kernel refused to {operation}: {source}{}", words(.refusal))]
    Refused {
        /// The rejected request.
        operation: String,
        /// The error number as an [`io::Error`].
        source: io::Error,
        /// Details from the kernel.
        refusal: NetlinkRefusal,
    },
    /// The transaction exceeds the socket's send buffer.
    #[error(
        "a transaction of {bytes} bytes exceeds the socket's send buffer; raise the sysctl \
         net.core.wmem_max or give the process CAP_NET_ADMIN in the initial user namespace"
    )]
    TooLarge {
        /// Size of the transaction.
        bytes: usize,
    },
    /// An attribute exceeds netlink's 16-bit length.
    #[error("a request exceeds the maximum length of netlink attributes")]
    Overlong,
    /// The socket failed.
    #[error("cannot {operation} over netlink: {source}")]
    Io {
        /// The failed operation.
        operation: String,
        /// Cause of the failure.
        source: io::Error,
    },
    /// The kernel sent no response.
    #[error("no response from the kernel to the request to {operation}")]
    NoAnswer {
        /// The request.
        operation: String,
    },
    /// The kernel's response is malformed.
    #[error("malformed response from the kernel to the request to {operation}")]
    Malformed {
        /// The request.
        operation: String,
    },
}

/// Classification of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// The kernel lacks support.
    Unsupported,
    /// The process lacks privileges.
    NotPermitted,
    /// Another socket owns the table.
    Owned,
    /// Any other cause.
    Other,
}

impl NftError {
    /// Classifies a failure of a socket's first request, for any subsystem.
    pub fn first_cause(&self) -> FailureCause {
        match self.errno() {
            Some(libc::EPERM | libc::EACCES) => FailureCause::NotPermitted,
            // nfnetlink returns these errors for a missing subsystem.
            Some(libc::EINVAL | libc::EOPNOTSUPP) => FailureCause::Unsupported,
            None if matches!(self, Self::Open(_)) => FailureCause::Unsupported,
            _ => FailureCause::Other,
        }
    }

    /// Classifies a failed transaction after earlier requests have succeeded.
    pub fn commit_cause(&self) -> FailureCause {
        match self.errno() {
            // The process has privileges, because reading succeeded.
            Some(libc::EPERM) => FailureCause::Owned,
            Some(libc::EOPNOTSUPP | libc::EAFNOSUPPORT) => FailureCause::Unsupported,
            _ => FailureCause::Other,
        }
    }

    /// Whether the error can result from an unsupported table flag.
    pub fn is_of_flags(&self) -> bool {
        // EINVAL before Linux 5.11.
        self.commit_cause() == FailureCause::Unsupported || self.errno() == Some(libc::EINVAL)
    }

    /// Returns the kernel's error number, if the kernel rejected the request.
    pub fn errno(&self) -> Option<i32> {
        match self {
            Self::Refused { refusal, .. } => Some(refusal.errno),
            _ => None,
        }
    }

    pub(crate) fn refused(operation: &str, refusal: NetlinkRefusal) -> Self {
        let source = io::Error::from_raw_os_error(refusal.errno);
        Self::Refused {
            operation: operation.to_owned(),
            source,
            refusal,
        }
    }

    pub(crate) fn of(operation: &str) -> impl Fn(NetlinkError) -> Self {
        move |error| {
            let operation = operation.to_owned();
            match error {
                NetlinkError::Refused(refusal) => Self::refused(&operation, refusal),
                NetlinkError::TooLarge(bytes) => Self::TooLarge { bytes },
                NetlinkError::NoAnswer => Self::NoAnswer { operation },
                NetlinkError::Malformed => Self::Malformed { operation },
                NetlinkError::Unsteady | NetlinkError::Socket(_) => Self::Io {
                    operation,
                    source: error.into(),
                },
            }
        }
    }
}

fn words(refusal: &NetlinkRefusal) -> String {
    refusal
        .text
        .as_ref()
        .map(|text| format!(" ({text})"))
        .unwrap_or_default()
}
