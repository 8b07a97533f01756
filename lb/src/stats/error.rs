use weft_netns::NetnsError;
use weft_netns::nft::{TableError, TableWording};

use super::spec::StatsSpecError;

const WORDING: TableWording = TableWording {
    subject: "service statistics",
    unsupported: "service statistics need nf_tables for inet with ct and counters in sets (Linux 5.7): use \
         a kernel with CONFIG_NF_TABLES_INET and CONFIG_NFT_CT, or load these modules",
    not_permitted: "service statistics need CAP_NET_ADMIN in the container's network namespace",
};

/// Reason why the statistics table cannot be read or changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StatsError {
    /// The table cannot be opened, read or changed.
    #[error("{}", .0.message(&WORDING))]
    Table(TableError),
    /// The namespace cannot be entered, or its timeouts cannot be set.
    #[error("cannot prepare the container's network namespace for its services: {0}")]
    Netns(#[from] NetnsError),
    /// The spec is invalid.
    #[error(transparent)]
    Spec(#[from] StatsSpecError),
}

impl From<TableError> for StatsError {
    fn from(error: TableError) -> Self {
        Self::Table(error)
    }
}
