//! Asks a registry for the digest of a name.

use std::time::Duration;

use weft_engine::{EngineError, messages};
use weft_tasks::image::Reference;

use crate::shared::Shared;

/// Time for a registry's answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// A registry's answer about a name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    Digest(String),
    /// It lacks the image, or refuses the credentials.
    Absent,
    Unavailable,
}

/// Asks a registry through Docker, which knows its certificates and proxies.
pub(crate) async fn ask_registry(shared: &Shared, name: &str, credentials: &[u8]) -> Listing {
    let host = Reference::parse(name).registry();
    if shared.image_names.is_silent(host) {
        return Listing::Unavailable;
    }
    let asking = shared.engine.registry_digest(name, credentials, PATIENCE);
    match shared.unless_hung(asking).await {
        Ok(digest) => Listing::Digest(digest),
        Err(EngineError::Refused { message }) if messages::blames_registry(&message) => {
            Listing::Unavailable
        }
        Err(EngineError::Refused { .. } | EngineError::NotFound(_)) => Listing::Absent,
        Err(EngineError::Unreachable(_)) => Listing::Unavailable,
        Err(EngineError::TimedOut(_)) => {
            shared.image_names.note_silence(host);
            Listing::Unavailable
        }
    }
}
