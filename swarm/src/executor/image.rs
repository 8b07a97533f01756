//! Provides the images of tasks.

use tokio::sync::Mutex;
use tokio::time::Instant;
use weft_engine::objects::Image;
use weft_engine::{Engine, EngineError, messages};
use weft_model::protocol::PEER_IMAGES;
use weft_model::workload::ImagePin;
use weft_tasks::image::{ImageKey, Reference, fits};
use weft_tasks::version::Version;

use super::runner::{Fault, Progress, Step, transient};
use crate::images::{self, Missing};
use crate::shared::Shared;

/// The image of a task on this host.
pub(super) struct Provided {
    pub(super) name: String,
    /// How it may differ from the one that was deployed.
    pub(super) warning: Option<String>,
}

/// The last pull for one definition. Its tasks wait for each other.
#[derive(Default)]
pub(super) struct Pull(Mutex<Option<Pulled>>);

struct Pulled {
    at: Instant,
    /// Why a local image serves instead.
    warning: Option<String>,
}

impl Pull {
    /// Gets the image of a version from its registry or from another node.
    pub(super) async fn image_of(
        &self,
        shared: &Shared,
        version: &Version,
        credentials: &[u8],
        progress: &Progress,
    ) -> Step<Provided> {
        let name = &version.spec.container().image;
        let own = async {
            let warning = self.provide(&shared.engine, name, credentials).await?;
            let name = name.clone();
            Ok(Provided { name, warning })
        };
        let fixed = match (&version.image, &version.pin) {
            (Some(key), Some(pin)) => {
                let host = images::architecture(shared).await.map_err(transient)?;
                if !fits(&pin.architecture, &host) {
                    return own
                        .await
                        .map_err(|fault| blame_architecture(fault, pin, &host));
                }
                pinned(shared, key, pin, progress).await
            }
            (Some(key), None) if shared.is_at(PEER_IMAGES) => {
                self.by_digest(shared, key, credentials, progress).await
            }
            _ => return own.await,
        };
        fixed.map(|name| Provided {
            name,
            warning: None,
        })
    }

    /// Pulls an image whose name has a digest, or gets it from another node while its registry is away.
    async fn by_digest(
        &self,
        shared: &Shared,
        key: &ImageKey,
        credentials: &[u8],
        progress: &Progress,
    ) -> Step<String> {
        let (_turn, name) = (self.0.lock().await, &key.name);
        if shared.engine.image(name).await?.is_some() {
            return Ok(name.clone());
        }
        if let Some(tag) = images::find(shared, key, None).await? {
            return Ok(tag);
        }
        let error = match shared.engine.pull(name, credentials).await {
            Ok(()) => return Ok(name.clone()),
            Err(EngineError::Refused { message }) if messages::blames_registry(&message) => message,
            Err(error) => return Err(no_such_image(name, error)),
        };
        let provided = images::provide(shared, key, None, progress).await;
        provided
            .map_err(|missing| Fault::Final(format!("No such image: {name}: {error}; {missing}")))
    }

    /// Pulls a tag until that has succeeded once, so that restarts neither wait for the registry nor use up its quota. If
    /// a pull fails, a local image serves, and the result is a warning.
    async fn provide(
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
            (Err(error), None) => return Err(no_such_image(image, error)),
        };
        *last = Some(Pulled {
            at: Instant::now(),
            warning: warning.clone(),
        });
        Ok(warning)
    }
}

/// A task waits for nodes that may have its image. If none has, it fails.
async fn pinned(
    shared: &Shared,
    key: &ImageKey,
    pin: &ImagePin,
    progress: &Progress,
) -> Step<String> {
    let provided = images::provide(shared, key, Some(pin), progress).await;
    provided.map_err(|missing| {
        let why = format!("image {}: {missing}", key.name);
        match missing {
            Missing::Everywhere => {
                Fault::Final(format!("{why}; build it on a manager, and deploy again"))
            }
            Missing::Engine(EngineError::Refused { .. } | EngineError::NotFound(_)) => {
                Fault::Final(why)
            }
            Missing::Engine(_) | Missing::ForNow(_) => Fault::Transient(why),
        }
    })
}

fn no_such_image(image: &str, error: EngineError) -> Fault {
    match error.into() {
        Fault::Final(why) => Fault::Final(format!("No such image: {image}: {why}")),
        fault => fault,
    }
}

fn blame_architecture(fault: Fault, pin: &ImagePin, host: &str) -> Fault {
    let Fault::Final(why) = fault else {
        return fault;
    };
    Fault::Final(format!(
        "the image was built for the architecture {}, and this node has {host}; build it here too, or add a constraint on node.platform.arch: {why}",
        pin.architecture
    ))
}

/// Whether a reference names the content of an image.
fn is_fixed(image: &str, local: &Image) -> bool {
    let id = local.id.trim_start_matches("sha256:");
    image.contains('@') || id.starts_with(image.trim_start_matches("sha256:"))
}

/// Returns `None` for an image that was built or loaded on this host: no registry has a newer one.
fn warning(image: &str, local: &Image, error: &EngineError) -> Option<String> {
    let names_registry = Reference::parse(image).host.is_some();
    // The containerd image store gives every image a digest. Docker Hub lacks such a name only if it never had it.
    let is_unknown = !image.contains('/') && matches!(error, EngineError::NotFound(_));
    let is_own = !names_registry && (local.repo_digests.is_empty() || is_unknown);
    (!is_own).then(|| {
        format!("runs this node's image, which may be old, because the pull failed: {error}")
    })
}

#[cfg(test)]
mod tests;
