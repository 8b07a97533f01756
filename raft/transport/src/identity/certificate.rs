//! Strict parser for weft certificates: anything that the cluster's CA would not issue is an error.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{PKCS_ECDSA_P256_SHA256, PublicKeyData, SubjectPublicKeyInfo};
use weft_model::{ClusterId, NodeId, Revision, Role};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;
use x509_parser::x509::AttributeTypeAndValue;

use super::IdentityError;
use super::authority::NODE_SERIAL_LEN;
use super::key::node_id;

/// Identity that a node certificate binds to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeFacts {
    /// Digest of the key.
    pub node: NodeId,
    /// Role at the time of the signature.
    pub role: Role,
    /// The cluster of the CA.
    pub cluster: ClusterId,
    /// See [`PeerIdentity::Member`](super::PeerIdentity::Member).
    pub issued: Revision,
    /// Start of the validity.
    pub not_before: SystemTime,
    /// End of the validity.
    pub not_after: SystemTime,
}

/// Contents of a CA certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CaFacts {
    /// The cluster of the CA.
    pub cluster: ClusterId,
    /// Start of the validity.
    pub not_before: SystemTime,
    /// End of the validity.
    pub not_after: SystemTime,
}

impl NodeFacts {
    /// Parses a node certificate, without checking its signature.
    pub fn read(der: &[u8]) -> Result<Self, IdentityError> {
        let cert = parse(der)?;
        if cert.is_ca() {
            return Err(refused(
                "expected a node certificate, found a CA certificate",
            ));
        }
        require_p256(cert.public_key().raw).map_err(refused)?;
        let subject = cert.subject();
        let node = only(subject.iter_common_name(), "CN")?;
        if node.parse() != Ok(node_id(cert.public_key().raw)) {
            return Err(refused("its CN is not the node id of its key"));
        }
        let role = match only(subject.iter_organizational_unit(), "OU")? {
            "manager" => Role::Manager,
            "worker" => Role::Worker,
            _ => return Err(refused("its OU is neither manager nor worker")),
        };
        Ok(Self {
            node: node_id(cert.public_key().raw),
            role,
            cluster: cluster(only(subject.iter_organization(), "O")?)?,
            issued: revision(cert.raw_serial()),
            not_before: system_time(cert.validity().not_before),
            not_after: system_time(cert.validity().not_after),
        })
    }

    /// Whether the certificate is valid at `now`.
    pub(crate) fn is_valid(&self, now: SystemTime) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }
}

impl CaFacts {
    /// Parses a CA certificate.
    pub fn read(der: &[u8]) -> Result<Self, IdentityError> {
        let cert = parse(der)?;
        if !cert.is_ca() {
            return Err(refused("not a CA certificate"));
        }
        Ok(Self {
            cluster: cluster(only(cert.subject().iter_organization(), "O")?)?,
            not_before: system_time(cert.validity().not_before),
            not_after: system_time(cert.validity().not_after),
        })
    }
}

/// Splits concatenated certificates (DER).
pub fn split(mut der: &[u8]) -> Result<Vec<&[u8]>, IdentityError> {
    if der.is_empty() {
        return Err(refused("it is empty"));
    }
    let mut certs = Vec::new();
    while !der.is_empty() {
        let (rest, _) = X509Certificate::from_der(der)
            .map_err(|_| refused("it cannot be parsed (X.509, DER)"))?;
        let (cert, _) = der.split_at(der.len() - rest.len());
        certs.push(cert);
        der = rest;
    }
    Ok(certs)
}

/// Checks that the key of the certificate `ca` made the signature on `cert`; both in DER.
pub fn check_signed_by(cert: &[u8], ca: &[u8]) -> Result<(), IdentityError> {
    let (cert, ca) = (parse(cert)?, parse(ca)?);
    cert.verify_signature(Some(ca.public_key()))
        .map_err(|_| refused("it is not signed by the CA in the same directory"))
}

/// The public key (SubjectPublicKeyInfo, DER) in a certificate.
pub(super) fn public_key(der: &[u8]) -> Result<Vec<u8>, IdentityError> {
    parse(der).map(|cert| cert.public_key().raw.to_vec())
}

/// Rejects every public key that is not P-256, with the reason.
pub(super) fn require_p256(spki_der: &[u8]) -> Result<SubjectPublicKeyInfo, &'static str> {
    SubjectPublicKeyInfo::from_der(spki_der)
        .ok()
        .filter(|key| key.algorithm() == &PKCS_ECDSA_P256_SHA256)
        .ok_or("its key is not ECDSA over P-256")
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, IdentityError> {
    match X509Certificate::from_der(der) {
        Ok(([], cert)) => Ok(cert),
        Ok(_) => Err(refused("unexpected bytes after the certificate")),
        Err(_) => Err(refused("it cannot be parsed (X.509, DER)")),
    }
}

fn only<'a>(
    mut values: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>,
    name: &str,
) -> Result<&'a str, IdentityError> {
    let value = values.next().and_then(|value| value.as_str().ok());
    match (value, values.next()) {
        (Some(value), None) => Ok(value),
        _ => Err(refused(format!("its subject must have exactly one {name}"))),
    }
}

fn revision(serial: &[u8]) -> Revision {
    let serial: Option<&[u8; NODE_SERIAL_LEN]> = serial.try_into().ok();
    let revision = serial.and_then(|serial| serial.last_chunk());
    revision.map_or(0, |bytes| Revision::from_be_bytes(*bytes))
}

fn cluster(text: &str) -> Result<ClusterId, IdentityError> {
    text.parse()
        .map_err(|_| refused("its O is not a cluster id"))
}

fn system_time(time: ASN1Time) -> SystemTime {
    // Times before 1970 become the epoch: both mean long expired, or valid for long.
    let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
    UNIX_EPOCH + Duration::from_secs(seconds)
}

fn refused(problem: impl Into<String>) -> IdentityError {
    IdentityError::Certificate(problem.into())
}
