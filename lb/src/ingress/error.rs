use weft_netns::nft::{TableError, TableWording};

use super::spec::IngressSpecError;

const WORDING: TableWording = TableWording {
    subject: "the ingress table",
    unsupported: "the ingress mesh needs nf_tables for inet with ct, nat, masq and fib: use a kernel with \
         CONFIG_NF_TABLES_INET, CONFIG_NFT_CT, CONFIG_NFT_NAT, CONFIG_NFT_MASQ and \
         CONFIG_NFT_FIB_INET, or load these modules",
    not_permitted: "the ingress mesh needs CAP_NET_ADMIN in the host's network namespace",
};

/// Reason why the ingress table cannot be read or changed. Without the table, published ports only work on
/// nodes that have a backend, and `allowed` is not enforced.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IngressError {
    /// The table cannot be opened, read or changed.
    #[error("{}", .0.message(&WORDING))]
    Table(TableError),
    /// The spec is invalid.
    #[error(transparent)]
    Spec(#[from] IngressSpecError),
}

impl From<TableError> for IngressError {
    fn from(error: TableError) -> Self {
        Self::Table(error)
    }
}
