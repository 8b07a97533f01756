use std::io;
use std::path::Path;

use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use weft_model::command::UnlockSecret;
use weft_model::{Revision, codec};
use zeroize::Zeroizing;

use super::files;
use super::seal::{KEY_LEN, Sealer};
use crate::wire::Blob;

/// Prefix of an encrypted key file; no PKCS #8 key has it, nor in practice do 32 random bytes.
const MARK: &[u8] = b"weft locked\n";
/// Largest file of a [`Padlock`].
const LIMIT: u64 = 4096;

/// Encrypts the key files of a data directory, see [`Self::protect`]. The padlock's own file is encrypted
/// with the operator's unlock key, so replacing that key changes only this file.
#[derive(Debug)]
pub(crate) struct Padlock(Sealer);

/// Reason why the key files stay locked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PadlockError {
    /// The operator's key was replaced, before or after this manager last ran.
    #[error("wrong key")]
    WrongKey,
    /// The padlock's file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Contents of the file.
#[derive(Serialize, Deserialize)]
struct PadlockContents {
    /// Revision that set the operator's key.
    since: Revision,
    sealed: Blob,
}

impl Padlock {
    /// File name in a data directory.
    pub(crate) const FILE: &str = "autolock";

    /// Creates a padlock that is not in use yet.
    pub(crate) fn create() -> io::Result<Self> {
        let mut master = Zeroizing::new([0; KEY_LEN]);
        let filled = SystemRandom::new().fill(master.as_mut());
        filled.map_err(|_| io::Error::other("the system's random source failed"))?;
        Sealer::of(master).map(Self)
    }

    /// Revision that set the unlock key of `dir`; `None` if it is not locked.
    pub(crate) fn since(dir: &Path) -> io::Result<Option<Revision>> {
        Ok(read(dir)?.map(|hung| hung.since))
    }

    /// Writes the padlock to `dir`, encrypted with the operator's key.
    pub(crate) fn hang(
        &self,
        dir: &Path,
        secret: &UnlockSecret,
        since: Revision,
    ) -> io::Result<()> {
        let operators = Sealer::of(Zeroizing::new(secret.0))?;
        let sealed = operators.seal(Self::FILE, since, self.0.master())?;
        let hung = PadlockContents {
            since,
            sealed: Blob(sealed),
        };
        let bytes = codec::encode(&hung).map_err(io::Error::other)?;
        files::replace(&dir.join(Self::FILE), &bytes)
    }

    /// Decrypts the padlock of `dir`.
    pub(crate) fn open(dir: &Path, secret: &UnlockSecret) -> Result<Self, PadlockError> {
        let hung = read(dir)?.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        let operators = Sealer::of(Zeroizing::new(secret.0))?;
        let master = operators.open(Self::FILE, hung.since, &hung.sealed.0);
        let master = Zeroizing::new(master.map_err(|_| PadlockError::WrongKey)?);
        let master = <[u8; KEY_LEN]>::try_from(master.as_slice())
            .map_err(|_| invalid("the decrypted key has an unexpected length"))?;
        Ok(Self(Sealer::of(Zeroizing::new(master))?))
    }

    /// Encrypts a key for the file `name`.
    pub(crate) fn protect(&self, name: &str, key: &[u8]) -> io::Result<Vec<u8>> {
        Ok([MARK, &self.0.seal(name, 0, key)?].concat())
    }
}

/// Returns the key from the file `name`, which may be encrypted.
pub(crate) fn reveal(
    padlock: Option<&Padlock>,
    name: &str,
    content: Zeroizing<Vec<u8>>,
) -> io::Result<Zeroizing<Vec<u8>>> {
    let Some(record) = content.strip_prefix(MARK) else {
        return Ok(content);
    };
    let padlock = padlock.ok_or_else(|| {
        invalid("it is locked, and the file `autolock` in its directory is missing")
    })?;
    let key = padlock.0.open(name, 0, record);
    let key =
        key.map_err(|_| invalid("it is locked with a different key than the one in `autolock`"))?;
    Ok(Zeroizing::new(key))
}

/// Encrypts or decrypts the key file `name`; `held` is its current padlock, if any.
pub(crate) fn settle(
    dir: &Path,
    name: &str,
    held: Option<&Padlock>,
    locked: bool,
) -> io::Result<()> {
    let path = dir.join(name);
    let Some(content) = files::read(&path, LIMIT)?.map(Zeroizing::new) else {
        return Ok(());
    };
    if content.starts_with(MARK) == locked {
        return Ok(());
    }
    let key = reveal(held, name, content)?;
    match held.filter(|_| locked) {
        Some(padlock) => files::replace(&path, &padlock.protect(name, &key)?),
        None => files::replace(&path, &key),
    }
}

fn read(dir: &Path) -> io::Result<Option<PadlockContents>> {
    let Some(bytes) = files::read(&dir.join(Padlock::FILE), LIMIT)? else {
        return Ok(None);
    };
    let hung = codec::decode(&bytes);
    hung.map(Some).map_err(|error| invalid(&error.to_string()))
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_file_needs_the_operators_key() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let file = dir.join("node.key");
        std::fs::write(&file, b"secret").unwrap();
        let (first, second) = (UnlockSecret([1; 32]), UnlockSecret([2; 32]));
        let padlock = Padlock::create().unwrap();
        assert_eq!(Padlock::since(dir).unwrap(), None);
        padlock.hang(dir, &first, 7).unwrap();
        settle(dir, "node.key", Some(&padlock), true).unwrap();
        let content = std::fs::read(&file).unwrap();
        assert!(!content.windows(6).any(|window| window == b"secret"));
        assert_eq!(Padlock::since(dir).unwrap(), Some(7));

        assert!(matches!(
            Padlock::open(dir, &second),
            Err(PadlockError::WrongKey)
        ));
        // The padlock gets another key, and the former one no longer works.
        Padlock::open(dir, &first)
            .unwrap()
            .hang(dir, &second, 9)
            .unwrap();
        assert!(Padlock::open(dir, &first).is_err());
        let again = Padlock::open(dir, &second).unwrap();
        let read = |held| reveal(held, "node.key", Zeroizing::new(content.clone()));
        assert_eq!(read(Some(&again)).unwrap().as_slice(), b"secret");
        assert!(read(None).is_err());
        assert!(read(Some(&Padlock::create().unwrap())).is_err());
        let moved = reveal(Some(&again), "seal.key", Zeroizing::new(content.clone()));
        assert!(moved.is_err(), "one key file is taken for another");

        settle(dir, "node.key", Some(&again), false).unwrap();
        assert_eq!(std::fs::read(&file).unwrap(), b"secret");
    }
}
