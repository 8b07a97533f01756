use std::time::{Duration, SystemTime};

use proptest::prelude::*;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, PublicKeyData, SanType,
};
use weft_model::{CaDigest, ClusterId, Role};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::key::node_id as key_node_id;
use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);
const CLUSTER: ClusterId = ClusterId::new([7; 10]);

fn authority() -> Authority {
    Authority::create(CLUSTER, SystemTime::now()).unwrap()
}

fn identity(authority: &Authority, role: Role) -> Identity {
    let key = NodeKey::generate().unwrap();
    let csr = key.csr().unwrap();
    let cert = authority.sign(&csr, role, DAY, SystemTime::now()).unwrap();
    Identity::new(key, &cert, authority.cert_der()).unwrap()
}

#[test]
fn signed_certificate_has_its_fields() {
    let authority = authority();
    let key = NodeKey::generate().unwrap();
    let csr = key.csr().unwrap();
    let now = SystemTime::now();
    let cert = authority.sign(&csr, Role::Worker, DAY, now).unwrap();
    let facts = NodeFacts::read(&cert).unwrap();
    assert_eq!(facts.node, key.node_id());
    assert_eq!((facts.role, facts.cluster), (Role::Worker, CLUSTER));
    let hour = Duration::from_secs(3600);
    let second = Duration::from_secs(1);
    assert!(facts.not_before <= now - hour && facts.not_before > now - hour - second);
    assert!(facts.not_after <= now + DAY && facts.not_after > now + DAY - second);
    assert_eq!(Authority::requester(&csr).unwrap(), key.node_id());
}

#[test]
fn certificate_expires_before_its_ca() {
    let authority = authority();
    let csr = NodeKey::generate().unwrap().csr().unwrap();
    for lifetime in [DAY * 365 * 100, Duration::MAX] {
        let now = SystemTime::now();
        let cert = authority.sign(&csr, Role::Worker, lifetime, now).unwrap();
        let ca = CaFacts::read(authority.cert_der()).unwrap();
        assert_eq!(NodeFacts::read(&cert).unwrap().not_after, ca.not_after);
    }
}

#[test]
fn authority_round_trips() {
    let authority = authority();
    let again = Authority::from_parts(authority.cert_der(), &authority.key_der()).unwrap();
    assert_eq!(again.digest(), authority.digest());
    assert_eq!(again.cluster(), CLUSTER);
    let other = Authority::create(CLUSTER, SystemTime::now()).unwrap();
    assert!(Authority::from_parts(authority.cert_der(), &other.key_der()).is_err());
}

#[test]
fn changed_request_is_rejected() {
    let authority = authority();
    let key = NodeKey::generate().unwrap();
    let csr = key.csr().unwrap();
    let mut refused = 0;
    for place in 0..csr.len() {
        let mut bad = csr.clone();
        bad[place] ^= 1;
        match authority.sign(&bad, Role::Manager, DAY, SystemTime::now()) {
            Err(_) => refused += 1,
            // One bit in the encoding of the signature has no meaning.
            Ok(cert) => assert_eq!(NodeFacts::read(&cert).unwrap().node, key.node_id()),
        }
    }
    assert!(refused >= csr.len() - 2, "{refused} of {}", csr.len());
    for len in 0..csr.len() {
        assert!(Authority::requester(&csr[..len]).is_err());
    }
    let longer = [csr.as_slice(), &[0]].concat();
    assert!(Authority::requester(&longer).is_err());
    assert!(Authority::requester(&vec![0x30; 100_000]).is_err());
}

#[test]
fn only_the_requested_key_is_used() {
    let authority = authority();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let hostile = "manager.example".try_into().unwrap();
    params.subject_alt_names = vec![SanType::DnsName(hostile)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning];
    for (kind, value) in [
        (DnType::OrganizationalUnitName, "manager"),
        (DnType::CommonName, "somebody"),
    ] {
        params.distinguished_name.push(kind, value);
    }
    let csr = params.serialize_request(&key).unwrap();
    let cert = authority
        .sign(csr.der(), Role::Worker, DAY, SystemTime::now())
        .unwrap();
    let facts = NodeFacts::read(&cert).unwrap();
    assert_eq!(facts.role, Role::Worker);
    let (_, parsed) = X509Certificate::from_der(&cert).unwrap();
    assert!(!parsed.is_ca());
    let names = &parsed.subject_alternative_name().unwrap().unwrap().value;
    let expected = format!("DNSName({}.node.weft)", facts.node);
    assert_eq!(names.general_names.len(), 1);
    assert_eq!(names.general_names[0].to_string(), expected);
    let usage = parsed.extended_key_usage().unwrap().unwrap().value;
    assert!(usage.server_auth && usage.client_auth && !usage.code_signing);
}

#[test]
fn other_key_types_are_rejected() {
    let authority = authority();
    for kind in [&PKCS_ECDSA_P384_SHA384, &PKCS_ED25519] {
        let key = KeyPair::generate_for(kind).unwrap();
        let csr = CertificateParams::default()
            .serialize_request(&key)
            .unwrap();
        let refusal = authority
            .sign(csr.der(), Role::Worker, DAY, SystemTime::now())
            .unwrap_err();
        assert!(refusal.to_string().contains("P-256"), "{refusal}");
        assert!(NodeKey::from_der(key.serialized_der()).is_err());
    }
}

#[test]
fn mismatched_node_id_is_rejected() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::default();
    for (kind, value) in [
        (DnType::OrganizationName, CLUSTER.to_string()),
        (DnType::OrganizationalUnitName, "manager".to_string()),
        (DnType::CommonName, "aaaaaaaaaaaaaaaa".to_string()),
    ] {
        params.distinguished_name.push(kind, value);
    }
    let cert = params.self_signed(&key).unwrap();
    assert!(NodeFacts::read(cert.der()).is_err());
    let node = key_node_id(&key.subject_public_key_info());
    params.distinguished_name.remove(DnType::CommonName);
    params
        .distinguished_name
        .push(DnType::CommonName, node.to_string());
    let cert = params.self_signed(&key).unwrap();
    assert_eq!(NodeFacts::read(cert.der()).unwrap().node, node);
}

#[test]
fn mismatched_parts_are_rejected() {
    let (ours, theirs) = (authority(), authority());
    let identity = identity(&ours, Role::Manager);
    let other_key = NodeKey::generate().unwrap();
    assert!(Identity::new(other_key, identity.cert_der(), ours.cert_der()).is_err());
    let same_key = || NodeKey::from_der(&identity.key().to_der()).unwrap();
    assert!(Identity::new(same_key(), identity.cert_der(), theirs.cert_der()).is_err());
    assert!(Identity::new(same_key(), ours.cert_der(), ours.cert_der()).is_err());
    assert!(Identity::new(same_key(), identity.cert_der(), ours.cert_der()).is_ok());
}

#[test]
fn debug_hides_secrets() {
    let authority = authority();
    let identity = identity(&authority, Role::Manager);
    let token = JoinToken {
        digest: authority.digest(),
        secret: [0xab; 16],
    };
    let printed = format!("{authority:?} {identity:?} {token:?}");
    assert!(!printed.contains("171"), "{printed}");
    let secret = token.to_string().rsplit('-').next().unwrap().to_owned();
    assert!(!printed.contains(&secret));
    let key = identity.key().to_der();
    assert!(!printed.contains(&format!("{:?}", &key[36..44]).replace(['[', ']'], "")));
}

#[test]
fn invalid_token_error_shows_the_form() {
    let token = JoinToken {
        digest: CaDigest([1; 32]),
        secret: [2; 16],
    };
    let text = token.to_string();
    let cases = [
        (String::new(), TokenError::Prefix),
        ("SWMTKN-1-abc-def".into(), TokenError::Prefix),
        (text.replace("WFTKN-1-", "WFTKN-2-"), TokenError::Version),
        (
            format!("{text}a"),
            TokenError::Length {
                found: 88,
                expected: 87,
            },
        ),
        (
            text[..86].into(),
            TokenError::Length {
                found: 86,
                expected: 87,
            },
        ),
        (text.to_uppercase(), TokenError::Character),
        (format!("{}1", &text[..86]), TokenError::Character),
        (format!("{}b", &text[..86]), TokenError::Character),
        (
            text.replacen("ae", "é", 1).replacen('a', "aa", 1),
            TokenError::Character,
        ),
    ];
    for (bad, expected) in cases {
        let error = bad.parse::<JoinToken>().unwrap_err();
        assert_eq!(error, expected, "{bad}");
        assert!(error.to_string().contains("WFTKN-1-<digest"), "{error}");
    }
}

proptest! {
    #[test]
    fn token_round_trips(digest: [u8; 32], secret: [u8; 16]) {
        let token = JoinToken { digest: CaDigest(digest), secret };
        prop_assert_eq!(token.to_string().parse(), Ok(token));
    }

    #[test]
    fn token_has_one_spelling(text in "WFTKN-1-[a-z2-7]{52}-[a-z2-7]{26}") {
        if let Ok(token) = text.parse::<JoinToken>() {
            prop_assert_eq!(token.to_string(), text);
        }
    }

    #[test]
    fn random_text_never_panics(text in "(WFTKN-1-)?\\PC{0,90}") {
        let _ = text.parse::<JoinToken>();
    }

    #[test]
    fn random_certificates_never_panic(bytes: Vec<u8>) {
        prop_assert!(NodeFacts::read(&bytes).is_err());
        prop_assert!(CaFacts::read(&bytes).is_err());
        prop_assert!(Authority::requester(&bytes).is_err());
    }
}
