//! Provides the images of tasks.

use tokio::sync::Mutex;
use tokio::time::Instant;
use weft_engine::objects::Image;
use weft_engine::{Engine, EngineError};

use super::runner::{Fault, Step};

/// The last pull for one definition. Its tasks wait for each other.
#[derive(Default)]
pub(super) struct Pull(Mutex<Option<Pulled>>);

struct Pulled {
    at: Instant,
    /// Why a local image serves instead.
    warning: Option<String>,
}

impl Pull {
    /// Pulls a tag until that has succeeded once, so that restarts neither wait for the registry nor use up its quota. If
    /// a pull fails, a local image serves, and the result is a warning.
    pub(super) async fn provide(
        &self,
        engine: &Engine,
        image: &str,
        credentials: &[u8],
    ) -> Step<Option<String>> {
        let began = Instant::now();
        let mut last = self.0.lock().await;
        let local = engine.image(image).await?;
        if let Some(local) = &local {
            if is_fixed(image, local) {
                return Ok(None);
            }
            // Tasks that have waited for a failed pull do not repeat it.
            if let Some(last) = last
                .as_ref()
                .filter(|it| it.warning.is_none() || it.at >= began)
            {
                return Ok(last.warning.clone());
            }
        }
        let warning = match (engine.pull(image, credentials).await, local) {
            (Ok(()), _) => None,
            (Err(error), Some(local)) => warning(image, &local, &error),
            (Err(error), None) => {
                return Err(match error.into() {
                    Fault::Final(why) => Fault::Final(format!("No such image: {image}: {why}")),
                    fault => fault,
                });
            }
        };
        *last = Some(Pulled {
            at: Instant::now(),
            warning: warning.clone(),
        });
        Ok(warning)
    }
}

/// Whether a reference names the content of an image.
fn is_fixed(image: &str, local: &Image) -> bool {
    let id = local.id.trim_start_matches("sha256:");
    image.contains('@') || id.starts_with(image.trim_start_matches("sha256:"))
}

/// Returns `None` for an image that was built or loaded on this host: no registry has a newer one.
fn warning(image: &str, local: &Image, error: &EngineError) -> Option<String> {
    let first = image.split_once('/').map(|(first, _)| first);
    let names_registry =
        first.is_some_and(|first| first.contains(['.', ':']) || first == "localhost");
    // The containerd image store gives every image a digest. Docker Hub lacks such a name only if it never had it.
    let is_unknown = first.is_none() && matches!(error, EngineError::NotFound(_));
    let is_own = !names_registry && (local.repo_digests.is_empty() || is_unknown);
    (!is_own).then(|| {
        format!("runs this node's image, which may be old, because the pull failed: {error}")
    })
}

#[cfg(test)]
mod tests;
