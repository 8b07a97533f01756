use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

use weft_transport::identity::Authority;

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
fn saved_identity_is_private() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("identity");
    assert!(load(&dir).unwrap().is_none());
    let identity = identity(&authority(), Role::Manager);
    save(&identity, &dir).unwrap();
    save(&identity, &dir).unwrap();
    let loaded = load(&dir).unwrap().unwrap();
    assert_eq!(loaded.node, identity.node);
    assert_eq!(loaded.role, Role::Manager);
    assert_eq!(loaded.cert_der(), identity.cert_der());
    assert_eq!(loaded.ca_digest(), identity.ca_digest());
    let names: Vec<_> = fs::read_dir(&dir).unwrap().map(Result::unwrap).collect();
    assert_eq!(names.len(), 3);
    for entry in names {
        let mode = entry.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{:?}", entry.path());
    }
    wipe(&dir).unwrap();
    wipe(&dir).unwrap();
    assert!(load(&dir).unwrap().is_none());
}

#[test]
fn partial_save_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    save(&identity(&authority(), Role::Worker), dir.path()).unwrap();
    fs::remove_file(dir.path().join("node.crt")).unwrap();
    fs::write(dir.path().join("node.crt.partial"), "half").unwrap();
    assert!(load(dir.path()).unwrap().is_none());
    save(&identity(&authority(), Role::Worker), dir.path()).unwrap();
    assert!(load(dir.path()).unwrap().is_some());
}

#[test]
fn damaged_identity_file_is_named() {
    for name in ["node.key", "node.crt", "ca.crt"] {
        for contents in [&b""[..], b"garbage", &[0x30; 70_000]] {
            let dir = tempfile::tempdir().unwrap();
            save(&identity(&authority(), Role::Worker), dir.path()).unwrap();
            fs::write(dir.path().join(name), contents).unwrap();
            let error = load(dir.path()).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
            assert!(!error.contains('\n'));
        }
    }
    for name in ["node.key", "ca.crt"] {
        let dir = tempfile::tempdir().unwrap();
        save(&identity(&authority(), Role::Worker), dir.path()).unwrap();
        fs::remove_file(dir.path().join(name)).unwrap();
        let error = load(dir.path()).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains("missing"), "{error}");
    }
}

#[test]
fn readable_key_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    save(&identity(&authority(), Role::Worker), dir.path()).unwrap();
    let path = dir.path().join("node.key");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    let error = load(dir.path()).unwrap_err().to_string();
    assert!(
        error.contains("0640") && error.contains("chmod 600"),
        "{error}"
    );
}

#[test]
fn foreign_key_file_is_rejected() {
    let authority = authority();
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    save(&identity(&authority, Role::Worker), one.path()).unwrap();
    save(&identity(&authority, Role::Worker), other.path()).unwrap();
    fs::copy(other.path().join("node.key"), one.path().join("node.key")).unwrap();
    let error = load(one.path()).unwrap_err().to_string();
    assert!(error.contains("another key"), "{error}");
}
