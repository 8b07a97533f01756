use std::fmt;
use std::str::FromStr;

use thiserror::Error;
use weft_model::base32;
use weft_model::command::UnlockSecret;
use weft_model::{ClusterId, Id};
use zeroize::Zeroize;

use super::pasted;

/// Key that unlocks the managers of a cluster after a start.
///
/// Text form: `WFKEY-1-<cluster>-<secret>`, both in lower-case base32 (RFC 4648).
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey {
    /// ID of the cluster.
    pub cluster: ClusterId,
    /// Secret that encrypts the managers' keys.
    pub secret: UnlockSecret,
}

/// Reason why a text is not an [`UnlockKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum UnlockKeyError {
    /// The prefix is missing.
    #[error("not an unlock key: expected {FORM}")]
    Prefix,
    /// The length is wrong.
    #[error("unlock key has {found} characters, expected {TEXT_LEN}: {FORM}")]
    Length {
        /// Actual number of characters.
        found: usize,
    },
    /// A character is invalid or misplaced.
    #[error("unlock key has invalid characters: expected {FORM}, both of a-z and 2-7")]
    Character,
}

const FORM: &str = "WFKEY-1-<cluster, 16 characters>-<secret, 52 characters>";
const PREFIX: &str = "WFKEY-1-";
const SECRET_LEN: usize = 32;
const TEXT_LEN: usize = PREFIX.len() + Id::TEXT_LEN + 1 + base32::text_len(SECRET_LEN);

impl Drop for UnlockKey {
    fn drop(&mut self) {
        self.secret.0.zeroize();
    }
}

impl fmt::Display for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secret = base32::encode(&self.secret.0);
        write!(f, "{PREFIX}{}-{secret}", self.cluster)
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UnlockKey({}, ..)", self.cluster)
    }
}

impl FromStr for UnlockKey {
    type Err = UnlockKeyError;

    /// Parses a key; ignores surrounding quotes, spaces and line breaks.
    fn from_str(text: &str) -> Result<Self, UnlockKeyError> {
        let text = pasted(text);
        let body = text.strip_prefix(PREFIX).ok_or(UnlockKeyError::Prefix)?;
        let found = text.chars().count();
        if found != TEXT_LEN {
            return Err(UnlockKeyError::Length { found });
        }
        let (cluster, secret) = body.split_once('-').ok_or(UnlockKeyError::Character)?;
        Ok(Self {
            cluster: cluster.parse().map_err(|_| UnlockKeyError::Character)?,
            secret: UnlockSecret(base32::decode(secret).ok_or(UnlockKeyError::Character)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlock_key_round_trips() {
        let key = UnlockKey {
            cluster: ClusterId::new([7; 10]),
            secret: UnlockSecret([9; 32]),
        };
        let text = key.to_string();
        assert_eq!(text.parse(), Ok(key.clone()));
        assert!(!format!("{key:?}").contains(&text[26..]));
        let refused = |text: &str| text.parse::<UnlockKey>().unwrap_err();
        assert_eq!(refused("WFTKN-1-x"), UnlockKeyError::Prefix);
        assert_eq!(refused(&text[..70]), UnlockKeyError::Length { found: 70 });
        assert_eq!(
            refused(&text.replace(&text[40..41], "1")),
            UnlockKeyError::Character
        );
    }
}
