use std::fmt;
use std::str::FromStr;

use thiserror::Error;
use weft_model::CaDigest;
use weft_model::base32;
use zeroize::Zeroize;

use super::pasted;

/// Join token: identifies the CA to trust, and contains the secret that the cluster's managers accept.
///
/// Text form: `WFTKN-1-<digest>-<secret>`, both in lower-case base32 (RFC 4648).
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// Digest of the cluster's CA certificate.
    pub digest: CaDigest,
    /// Secret that determines the role to grant.
    pub secret: [u8; JoinToken::SECRET_LEN],
}

/// Reason why a text is not a [`JoinToken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TokenError {
    /// The prefix is missing.
    #[error("not a join token: expected {FORM}")]
    Prefix,
    /// The format belongs to another version of weft.
    #[error("join token of an unsupported version: expected {FORM}")]
    Version,
    /// The length is wrong.
    #[error("join token has {found} characters, expected {expected}: {FORM}")]
    Length {
        /// Actual number of characters.
        found: usize,
        /// Required number of characters.
        expected: usize,
    },
    /// A character is invalid or misplaced.
    #[error("join token has invalid characters: expected {FORM}, both of a-z and 2-7")]
    Character,
}

const FORM: &str = "WFTKN-1-<digest, 52 characters>-<secret, 26 characters>";
const NAME: &str = "WFTKN-";
const VERSION: &str = "1-";
const DIGEST_TEXT_LEN: usize = base32::text_len(CaDigest::LEN);
const SECRET_TEXT_LEN: usize = base32::text_len(JoinToken::SECRET_LEN);
const TEXT_LEN: usize = NAME.len() + VERSION.len() + DIGEST_TEXT_LEN + 1 + SECRET_TEXT_LEN;

impl JoinToken {
    /// Length of the secret in bytes: 128 bits cannot be guessed.
    pub const SECRET_LEN: usize = 16;
}

impl Drop for JoinToken {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secret = base32::encode(&self.secret);
        write!(f, "{NAME}{VERSION}{}-{secret}", self.digest)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({}, ..)", self.digest)
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    /// Parses a token; ignores surrounding quotes, spaces and line breaks.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text = pasted(text);
        let versioned = text.strip_prefix(NAME).ok_or(TokenError::Prefix)?;
        let body = versioned.strip_prefix(VERSION).ok_or(TokenError::Version)?;
        let found = text.chars().count();
        if found != TEXT_LEN {
            let expected = TEXT_LEN;
            return Err(TokenError::Length { found, expected });
        }
        let (digest, secret) = body.split_once('-').ok_or(TokenError::Character)?;
        Ok(Self {
            digest: CaDigest(base32::decode(digest).ok_or(TokenError::Character)?),
            secret: base32::decode(secret).ok_or(TokenError::Character)?,
        })
    }
}
