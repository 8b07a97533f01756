use weft_netns::NetnsError;
use weft_netns::nft::{NftBatch, TableError, TableWording};

use crate::spec::SpecError;

const WORDING: TableWording = TableWording {
    subject: "service addresses",
    unsupported: "service addresses need nf_tables for inet with nat, numgen, hash, fib and reject: use a \
         kernel with CONFIG_NF_TABLES_INET, CONFIG_NFT_NAT, CONFIG_NFT_NUMGEN, CONFIG_NFT_HASH, \
         CONFIG_NFT_FIB_INET, CONFIG_NFT_REJECT_INET and (before Linux 6.2) CONFIG_NFT_OBJREF, or \
         load these modules",
    not_permitted: "service addresses need CAP_NET_ADMIN in their network namespace",
};

/// Reason why the load-balancing table cannot be read or changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BalancerError {
    /// The table cannot be opened, read or changed.
    #[error("{}", .0.message(&WORDING))]
    Table(TableError),
    /// The namespace cannot be entered.
    #[error("cannot enter the network namespace of the service addresses: {0}")]
    Netns(#[from] NetnsError),
    /// The spec is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
}

impl From<TableError> for BalancerError {
    fn from(error: TableError) -> Self {
        Self::Table(error)
    }
}

impl BalancerError {
    /// Whether the error can result from an unsupported table flag.
    pub(crate) fn is_of_flags(&self) -> bool {
        matches!(self, Self::Table(error) if error.is_of_flags())
    }

    /// Whether the error can result from missing support for timeout policies.
    pub(crate) fn is_of_idle(&self) -> bool {
        match self {
            Self::Table(TableError::Unsupported(source) | TableError::Nft { source, .. }) => {
                NftBatch::lacks_timeouts(source)
            }
            _ => false,
        }
    }
}
