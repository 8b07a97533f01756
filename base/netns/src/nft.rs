//! nf_tables over netlink, as far as weft needs it to maintain its tables.
//!
//! - [`object`], [`map`], [`expr`]: tables, chains, sets, maps and rules as values.
//! - [`timeout`]: conntrack timeout policies.
//! - [`build`], [`condition`]: constructors of these values.
//! - [`batch`]: builds transactions.
//! - [`socket`]: commits transactions and reads objects.
//!
//! - [`owned_tables`]: a table that one process owns.
//! - [`content`]: desired content of a table, and reconciliation with it.
//! - [`foreign_tables`]: reads third-party chains of all IP families.
//! - [`notifications`]: change notifications.
//! - [`recent`]: a set of the hosts that have recently got a packet.
//! - [`trace`]: messages about marked packets.
//!
//! linux/netfilter/nf_tables.h describes the protocol. weft's tables have the families `inet` and `bridge`.

pub mod batch;
pub mod build;
pub mod condition;
pub mod content;
pub mod expr;
pub mod foreign_tables;
pub mod map;
pub mod notifications;
pub mod object;
pub mod owned_tables;
pub mod recent;
pub mod socket;
mod table_error;
pub mod timeout;
pub mod trace;

pub use batch::{NftBatch, OwnedFamily};
pub use build::{device_key, device_name, priority, set_elements};
pub use content::{Elements, Reconciled, TableContent};
pub use expr::{
    ChecksumUpdate, CompareOp, Counter, CtDirection, CtKey, Expr, LearnOp, MetaKey, NatFamily,
    PayloadBase, Register, Verdict,
};
pub use foreign_tables::{ForeignSet, RuleStep, TableFamily};
pub use map::{Map, MapData, MapElement, MapTarget};
pub use object::{BaseChain, Chain, Hook, KeyType, Rule, Set, Table, TableFlags};
pub use owned_tables::{OwnedTable, TableOwnership};
pub use socket::{NftSocket, Reading};
pub use table_error::{TableError, TableWording};
pub use timeout::{FlowState, Timeout};

pub use crate::netlink::NetlinkRefusal;
pub use crate::nfnetlink::{FailureCause, NftError};
