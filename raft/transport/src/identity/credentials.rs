use std::fmt;
use std::path::PathBuf;
use std::time::SystemTime;

use rustls_pki_types::CertificateDer;
use thiserror::Error;
use weft_model::{CaDigest, ClusterId, NodeId, Role};

use super::NodeKey;
use super::authority::BACKDATED;
use super::certificate::{CaFacts, NodeFacts, check_signed_by};
use super::renewal::Validity;

/// Node identity: key, certificate and the CA that both sides trust. Debug output shows only public fields.
pub struct Identity {
    /// Node ID, derived from the key.
    pub node: NodeId,
    /// Role, from the certificate.
    pub role: Role,
    /// Cluster ID, from the certificate.
    pub cluster: ClusterId,
    /// Start of the certificate's validity.
    pub not_before: SystemTime,
    /// End of the certificate's validity.
    pub not_after: SystemTime,
    key: NodeKey,
    cert: CertificateDer<'static>,
    ca: CertificateDer<'static>,
    trust: Trust,
}

/// Additional trust while a cluster's CA is being replaced, beside the CA that signed the node's own
/// certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// Further root certificates.
    roots: Vec<CertificateDer<'static>>,
    /// CA certificates that another CA has signed; sent to peers that trust only that one.
    successors: Vec<CertificateDer<'static>>,
}

impl Trust {
    /// Sorts CA certificates (DER): self-signed ones are roots, the rest successors.
    pub fn of<'a>(certs: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, IdentityError> {
        let mut trust = Self::default();
        for der in certs {
            CaFacts::read(der)?;
            let list = match check_signed_by(der, der) {
                Ok(()) => &mut trust.roots,
                Err(_) => &mut trust.successors,
            };
            list.push(CertificateDer::from(der.to_vec()));
        }
        Ok(trust)
    }
}

/// Reason why a key, certificate or request was rejected.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// The random source or the crypto library failed.
    #[error("cannot create a key or certificate: {0}")]
    Crypto(String),
    /// Not a supported private key.
    #[error("unsupported private key: expected ECDSA over P-256 in PKCS #8 DER")]
    Key,
    /// The cluster's CA would not issue such a certificate.
    #[error("certificate refused: {0}")]
    Certificate(String),
    /// The CA does not sign such a request.
    #[error("certificate request refused: {0}")]
    Request(String),
    /// The file is not usable.
    #[error("{path}: {problem}")]
    File {
        /// Path of the file.
        path: PathBuf,
        /// The problem and its remedy.
        problem: String,
    },
}

impl IdentityError {
    pub(super) fn crypto(error: impl fmt::Display) -> Self {
        Self::Crypto(error.to_string())
    }
}

impl Identity {
    /// Builds an identity from its parts (certificates in DER) after checking that they match. Peers check
    /// whether the certificate is valid now.
    pub fn new(key: NodeKey, cert_der: &[u8], ca_der: &[u8]) -> Result<Self, IdentityError> {
        let refused = |problem: &str| IdentityError::Certificate(problem.into());
        let facts = NodeFacts::read(cert_der)?;
        if facts.node != key.node_id() {
            return Err(refused("it is for another key"));
        }
        if CaFacts::read(ca_der)?.cluster != facts.cluster {
            return Err(refused(
                "its cluster differs from the cluster of the CA certificate",
            ));
        }
        check_signed_by(cert_der, ca_der)?;
        Ok(Self {
            node: facts.node,
            role: facts.role,
            cluster: facts.cluster,
            not_before: facts.not_before,
            not_after: facts.not_after,
            key,
            cert: CertificateDer::from(cert_der.to_vec()),
            ca: CertificateDer::from(ca_der.to_vec()),
            trust: Trust::default(),
        })
    }

    /// Returns the same node with a new certificate for its key. If another CA issued it, the former CA stays
    /// trusted.
    pub fn renewed(&self, cert_der: &[u8], ca_der: &[u8]) -> Result<Self, IdentityError> {
        let key = NodeKey::from_der(&self.key.to_der())?;
        let renewed = Self::new(key, cert_der, ca_der)?;
        let mut trust = self.trust.clone();
        trust.roots.push(self.ca.clone());
        Ok(renewed.trusting(trust))
    }

    /// Sets the CAs that are trusted in addition to the node's own.
    pub fn trusting(self, mut trust: Trust) -> Self {
        trust.roots.retain(|root| *root != self.ca);
        trust.roots.dedup();
        Self { trust, ..self }
    }

    /// The CAs that are trusted in addition to the node's own.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Returns the certificates of all trusted CAs in DER, concatenated, the node's own first.
    pub fn ca_bundle(&self) -> Vec<u8> {
        let Trust { roots, successors } = &self.trust;
        let cas = [&self.ca].into_iter().chain(roots).chain(successors);
        cas.flat_map(|ca| ca.iter().copied()).collect()
    }

    /// Returns the times of the certificate.
    pub fn validity(&self) -> Validity {
        Validity {
            not_before: self.not_before,
            issued: (self.not_before + BACKDATED).min(self.not_after),
            not_after: self.not_after,
        }
    }

    /// The node's key.
    pub fn key(&self) -> &NodeKey {
        &self.key
    }

    /// The node's certificate.
    pub fn cert_der(&self) -> &[u8] {
        &self.cert
    }

    /// The cluster CA's certificate.
    pub fn ca_der(&self) -> &[u8] {
        &self.ca
    }

    /// Digest of the CA's certificate.
    pub fn ca_digest(&self) -> CaDigest {
        CaDigest::of(&self.ca)
    }

    /// Certificate chain for TLS: leaf, then CA, which joining nodes look for. Cross-signed certificates
    /// follow for peers that trust only a former CA.
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        let own = [self.cert.clone(), self.ca.clone()];
        own.into_iter()
            .chain(self.trust.successors.iter().cloned())
            .collect()
    }

    /// Trusted root certificates.
    pub fn roots(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        [&self.ca].into_iter().chain(&self.trust.roots)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            node,
            role,
            cluster,
            ..
        } = self;
        write!(f, "Identity({node}, {role} of {cluster}, ..)")
    }
}
