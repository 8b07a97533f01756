use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Mutex;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use weft_base::mutex;
use zeroize::Zeroizing;

use super::files;
use super::padlock::{Padlock, reveal};

/// Length of the master key and of the keys derived from it.
pub(super) const KEY_LEN: usize = 32;
/// Length of the salt at the start of every record.
const SALT_LEN: usize = 16;
/// Bytes that encryption adds to a record: salt, nonce, tag.
const OVERHEAD: usize = SALT_LEN + NONCE_LEN + 16;
/// Largest key file, including an encrypted one.
const LONGEST: u64 = 256;
/// Records per derived key: far below the limit of 2^32 random nonces per key (NIST SP 800-38D section 8.3).
const RECORDS_PER_KEY: u64 = 1 << 30;
/// Number of cached derived keys; every start of the agent adds one.
const KNOWN_KEYS: usize = 64;

/// Encrypts the records of a node's store with AES-256-GCM.
///
/// A record is `salt | nonce | ciphertext | tag`. The key is HKDF(master key, salt). The salt is new for
/// every start of the agent, and the nonce is random, so neither a long run nor a copied machine image
/// repeats a pair of key and nonce. The associated data is the record's position, so a record moved elsewhere
/// fails to decrypt.
pub(crate) struct Sealer {
    master: Zeroizing<[u8; KEY_LEN]>,
    random: SystemRandom,
    keys: Mutex<Keys>,
}

struct Keys {
    current: ([u8; SALT_LEN], LessSafeKey),
    left: u64,
    known: BTreeMap<[u8; SALT_LEN], LessSafeKey>,
}

/// Decryption failed: wrong key, wrong position or modified bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DecryptionError;

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealer(..)")
    }
}

impl Sealer {
    /// File name of the key in a data directory.
    pub(crate) const FILE: &str = "seal.key";

    /// Creates a key file with a random key, mode 0600.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let mut master = Zeroizing::new([0; KEY_LEN]);
        SystemRandom::new()
            .fill(master.as_mut())
            .map_err(|_| no_randomness())?;
        files::replace(path, master.as_ref())?;
        Self::of(master)
    }

    /// Reads the key file, which `padlock` may encrypt; `None` if there is none.
    pub(crate) fn load(path: &Path, padlock: Option<&Padlock>) -> io::Result<Option<Self>> {
        let Some(bytes) = files::read(path, LONGEST)? else {
            return Ok(None);
        };
        let bytes = reveal(padlock, Self::FILE, Zeroizing::new(bytes))?;
        let master = <[u8; KEY_LEN]>::try_from(bytes.as_slice()).map_err(|_| {
            let reason = format!("it has {} bytes; expected {KEY_LEN}", bytes.len());
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })?;
        Self::of(Zeroizing::new(master)).map(Some)
    }

    /// Master key from which the keys of all records are derived.
    pub(super) fn master(&self) -> &[u8; KEY_LEN] {
        &self.master
    }

    pub(super) fn of(master: Zeroizing<[u8; KEY_LEN]>) -> io::Result<Self> {
        let random = SystemRandom::new();
        let current = fresh_key(&master, &random)?;
        let keys = Keys {
            current,
            left: RECORDS_PER_KEY,
            known: BTreeMap::new(),
        };
        Ok(Self {
            master,
            random,
            keys: Mutex::new(keys),
        })
    }

    /// Encrypts a record for position `index` of `table`.
    pub(crate) fn seal(&self, table: &str, index: u64, plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        self.random.fill(&mut nonce).map_err(|_| no_randomness())?;
        let mut keys = mutex::lock(&self.keys);
        if keys.left == 0 {
            keys.current = fresh_key(&self.master, &self.random)?;
            keys.left = RECORDS_PER_KEY;
        }
        keys.left -= 1;
        let (salt, key) = &keys.current;
        let mut record = Vec::with_capacity(plain.len() + OVERHEAD);
        record.extend_from_slice(salt);
        record.extend_from_slice(&nonce);
        record.extend_from_slice(plain);
        let (_, body) = record.split_at_mut(SALT_LEN + NONCE_LEN);
        let tag = key
            .seal_in_place_separate_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(place(table, index)),
                body,
            )
            .map_err(|_| io::Error::other("a record is too large to encrypt"))?;
        record.extend_from_slice(tag.as_ref());
        Ok(record)
    }

    /// Decrypts the record from position `index` of `table`.
    pub(crate) fn open(
        &self,
        table: &str,
        index: u64,
        record: &[u8],
    ) -> Result<Vec<u8>, DecryptionError> {
        let (salt, rest) = record
            .split_first_chunk::<SALT_LEN>()
            .ok_or(DecryptionError)?;
        let (nonce, sealed) = rest
            .split_first_chunk::<NONCE_LEN>()
            .ok_or(DecryptionError)?;
        let mut keys = mutex::lock(&self.keys);
        if keys.current.0 != *salt && !keys.known.contains_key(salt) {
            if keys.known.len() >= KNOWN_KEYS {
                keys.known.pop_first();
            }
            let key = derived(&self.master, salt).map_err(|_| DecryptionError)?;
            keys.known.insert(*salt, key);
        }
        let key = match keys.known.get(salt) {
            Some(key) => key,
            None => &keys.current.1,
        };
        let mut body = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = key
            .open_in_place(nonce, Aad::from(place(table, index)), &mut body)
            .map_err(|_| DecryptionError)?
            .len();
        body.truncate(length);
        Ok(body)
    }
}

fn fresh_key(
    master: &[u8; KEY_LEN],
    random: &SystemRandom,
) -> io::Result<([u8; SALT_LEN], LessSafeKey)> {
    let mut salt = [0; SALT_LEN];
    random.fill(&mut salt).map_err(|_| no_randomness())?;
    let key = derived(master, &salt)?;
    Ok((salt, key))
}

fn derived(master: &[u8; KEY_LEN], salt: &[u8; SALT_LEN]) -> io::Result<LessSafeKey> {
    let unusable = |_| io::Error::other("key derivation failed");
    let prk = Salt::new(HKDF_SHA256, salt).extract(master);
    let okm = prk
        .expand(&[b"weft store 1"], &AES_256_GCM)
        .map_err(unusable)?;
    Ok(LessSafeKey::new(UnboundKey::from(okm)))
}

fn place(table: &str, index: u64) -> Vec<u8> {
    let mut place = Vec::with_capacity(table.len() + 9);
    place.extend_from_slice(table.as_bytes());
    place.push(0);
    place.extend_from_slice(&index.to_be_bytes());
    place
}

fn no_randomness() -> io::Error {
    io::Error::other("the system's random source failed")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn sealer() -> (tempfile::TempDir, Sealer) {
        let dir = tempfile::tempdir().unwrap();
        let sealer = Sealer::create(&dir.path().join(Sealer::FILE)).unwrap();
        (dir, sealer)
    }

    #[test]
    fn moved_record_is_rejected() {
        let (_dir, sealer) = sealer();
        let record = sealer.seal("log", 7, b"entry").unwrap();
        assert_eq!(sealer.open("log", 7, &record).unwrap(), b"entry");
        assert_eq!(sealer.open("log", 8, &record), Err(DecryptionError));
        assert_eq!(sealer.open("meta", 7, &record), Err(DecryptionError));
    }

    #[test]
    fn changed_record_is_rejected() {
        let (_dir, sealer) = sealer();
        let record = sealer.seal("log", 7, b"entry").unwrap();
        for at in 0..record.len() {
            let mut changed = record.clone();
            changed[at] ^= 1;
            assert_eq!(
                sealer.open("log", 7, &changed),
                Err(DecryptionError),
                "byte {at}"
            );
            assert_eq!(
                sealer.open("log", 7, &record[..at]),
                Err(DecryptionError),
                "cut at {at}"
            );
        }
    }

    #[test]
    fn restart_decrypts_earlier_records() {
        let (dir, first) = sealer();
        let record = first.seal("log", 1, b"entry").unwrap();
        let path = dir.path().join(Sealer::FILE);
        let again = Sealer::load(&path, None).unwrap().unwrap();
        assert_eq!(again.open("log", 1, &record).unwrap(), b"entry");
        assert_ne!(again.seal("log", 1, b"entry").unwrap(), record);
        let (_other_dir, other) = sealer();
        assert_eq!(other.open("log", 1, &record), Err(DecryptionError));
    }

    #[test]
    fn key_file_is_private() {
        let (dir, _sealer) = sealer();
        let path = dir.path().join(Sealer::FILE);
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(&path, b"short").unwrap();
        assert!(
            Sealer::load(&path, None)
                .unwrap_err()
                .to_string()
                .contains("5 bytes")
        );
        std::fs::remove_file(&path).unwrap();
        assert!(Sealer::load(&path, None).unwrap().is_none());
    }
}
