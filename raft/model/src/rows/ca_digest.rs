use std::fmt;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// SHA-256 digest of the cluster CA's certificate (DER). Join tokens include it, so that a joining node can
/// authenticate the cluster before it sends anything.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CaDigest(pub [u8; Self::LEN]);

impl CaDigest {
    /// Length in bytes.
    pub const LEN: usize = 32;

    /// Computes the digest of a certificate in DER.
    pub fn of(ca_cert: &[u8]) -> Self {
        let mut bytes = [0; Self::LEN];
        bytes.copy_from_slice(digest(&SHA256, ca_cert).as_ref());
        Self(bytes)
    }
}

impl fmt::Display for CaDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&crate::base32::encode(&self.0))
    }
}

impl fmt::Debug for CaDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CaDigest({self})")
    }
}
