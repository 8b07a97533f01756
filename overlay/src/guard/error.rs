use weft_netns::nft::{TableError, TableWording};

const WORDING: TableWording = TableWording {
    subject: "the data-path guard",
    unsupported: "the data-path guard needs nf_tables for inet: use a kernel with CONFIG_NF_TABLES and \
         CONFIG_NF_TABLES_INET, or load the module nf_tables",
    not_permitted: "the data-path guard needs CAP_NET_ADMIN in this network namespace",
};

/// Reason why the guard cannot be installed or read. Without the guard, any host that reaches the VXLAN port
/// can send frames into unencrypted networks.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GuardError {
    /// The table cannot be opened, read or changed.
    #[error("{}", .0.message(&WORDING))]
    Table(TableError),
    /// The spec exceeds a limit.
    #[error("{count} {items} refused: the data-path guard supports at most {max}")]
    TooMany {
        /// The kind of elements.
        items: &'static str,
        /// Their number.
        count: usize,
        /// The limit.
        max: usize,
    },
}

impl From<TableError> for GuardError {
    fn from(error: TableError) -> Self {
        Self::Table(error)
    }
}
