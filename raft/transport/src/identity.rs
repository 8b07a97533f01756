//! Identities: the cluster's certificate authority, node keys and certificates, join tokens.
//!
//! A node is identified by its key pair: its ID is a digest of the public key (P-256). An identity
//! therefore cannot be claimed without the key, and survives address changes. The cluster's CA binds
//! the ID to a cluster and a role, and ignores all other contents of a certificate request.

mod authority;
mod certificate;
mod credentials;
mod key;
mod pasted;
pub mod renewal;
mod token;
mod unlock_key;

use std::time::SystemTime;

use weft_model::{ClusterId, NodeId, Revision, Role};

pub use authority::Authority;
pub use certificate::{CaFacts, NodeFacts, check_signed_by, split};
pub use credentials::Trust;
pub use credentials::{Identity, IdentityError};
pub use key::NodeKey;
pub use pasted::pasted;
pub use token::{JoinToken, TokenError};
pub use unlock_key::{UnlockKey, UnlockKeyError};

/// Returns the end of a CA certificate's validity (DER).
pub fn ca_not_after(der: &[u8]) -> Result<SystemTime, IdentityError> {
    CaFacts::read(der).map(|facts| facts.not_after)
}

/// Peer of a connection, as identified by its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerIdentity {
    /// The peer has a certificate from this cluster's CA.
    Member {
        /// Node ID, bound to the key.
        node: NodeId,
        /// Role granted when the certificate was signed.
        role: Role,
        /// ID of this cluster.
        cluster: ClusterId,
        /// Revision of the manager that signed the certificate; 0 if signed by weft before protocol 9.
        issued: Revision,
    },
    /// The peer has a certificate from this cluster's CA that is not valid at this time.
    Lapsed {
        /// Node ID, bound to the key.
        node: NodeId,
    },
    /// The peer has no certificate, as when joining.
    Stranger,
}

#[cfg(test)]
mod tests;
