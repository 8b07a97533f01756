//! Provides the images of tasks.

mod tag;

use tokio::sync::Mutex;
use tokio::time::Instant;
use weft_engine::objects::Image;
use weft_engine::{Engine, EngineError, messages};
use weft_model::TaskId;
use weft_tasks::image::{ImageKey, Reference};
use weft_tasks::version::Version;

use super::runner::{Fault, Progress, Step, transient};
use crate::images::{self, Found, Missing};
use crate::shared::Shared;

/// The image of a task on this host.
pub(super) struct Provided {
    pub(super) name: String,
    /// The image that the name must still have when the container is created.
    pub(super) id: Option<String>,
    /// How it may differ from the one that was deployed.
    pub(super) warning: Option<String>,
}

/// The last pull for one definition. Its tasks wait for each other.
#[derive(Default)]
pub(super) struct Pull(Mutex<Option<Pulled>>);

struct Pulled {
    at: Instant,
    outcome: Outcome,
}

/// Where the image that has a tag on this host comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    Pulled,
    /// The pull has failed, but no registry has a newer image.
    Own,
    /// The pull has failed. It has the warning for the task.
    Failed(String),
}

impl Outcome {
    fn warning(self) -> Option<String> {
        match self {
            Self::Failed(warning) => Some(warning),
            Self::Pulled | Self::Own => None,
        }
    }
}

impl From<Found> for Provided {
    fn from(Found { name, id }: Found) -> Self {
        Self {
            name,
            id: Some(id),
            warning: None,
        }
    }
}

impl Pull {
    /// Like [`Self::image_of`], but a tag gets the image of the task's siblings.
    pub(super) async fn image_of_task(
        &self,
        shared: &Shared,
        task: TaskId,
        version: &Version,
        credentials: &[u8],
        progress: &Progress,
    ) -> Step<Provided> {
        let name = &version.spec.container().image;
        if version.release.is_pinned() || ImageKey::of_registry(name).is_some() {
            return self.image_of(shared, version, credentials, progress).await;
        }
        self.by_tag(shared, task, name, credentials).await
    }

    /// Gets the image of a version from its registry or from another node.
    pub(super) async fn image_of(
        &self,
        shared: &Shared,
        version: &Version,
        credentials: &[u8],
        progress: &Progress,
    ) -> Step<Provided> {
        let name = &version.spec.container().image;
        if version.release.is_pinned() {
            return pinned(shared, version, progress).await.map(Provided::from);
        }
        if let Some(key) = ImageKey::of_registry(name) {
            let name = self.by_digest(shared, &key, credentials, progress).await?;
            return Ok(Provided {
                name,
                id: None,
                warning: None,
            });
        }
        let outcome = self.provide(&shared.engine, name, credentials).await?;
        Ok(Provided {
            name: name.clone(),
            id: None,
            warning: outcome.warning(),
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
        if let Some(found) = images::find(shared, key, None).await? {
            return Ok(found.name);
        }
        let error = match shared.engine.pull(name, credentials).await {
            Ok(()) => return Ok(name.clone()),
            Err(EngineError::Refused { message }) if messages::blames_registry(&message) => message,
            Err(error) => return Err(no_such_image(name, error)),
        };
        let provided = images::provide(shared, key, None, progress).await;
        provided
            .map(|found| found.name)
            .map_err(|missing| Fault::Final(format!("No such image: {name}: {error}; {missing}")))
    }

    /// Pulls a tag until that has succeeded once, so that restarts neither wait for the registry nor use up its quota. If
    /// a pull fails, a local image serves.
    async fn provide(&self, engine: &Engine, image: &str, credentials: &[u8]) -> Step<Outcome> {
        let began = Instant::now();
        let mut last = self.0.lock().await;
        let local = engine.image(image).await?;
        if let Some(local) = &local {
            if is_fixed(image, local) {
                return Ok(Outcome::Own);
            }
            // Tasks that have waited for a failed pull do not repeat it.
            if let Some(last) = &*last
                && (last.at >= began || !matches!(last.outcome, Outcome::Failed(_)))
            {
                return Ok(last.outcome.clone());
            }
        }
        let outcome = match (engine.pull(image, credentials).await, local) {
            (Ok(()), _) => Outcome::Pulled,
            (Err(error), Some(local)) => {
                warning(image, &local, &error).map_or(Outcome::Own, Outcome::Failed)
            }
            (Err(error), None) => return Err(no_such_image(image, error)),
        };
        *last = Some(Pulled {
            at: Instant::now(),
            outcome: outcome.clone(),
        });
        Ok(outcome)
    }
}

/// A task waits for nodes that may have its image. If none has, it fails.
async fn pinned(shared: &Shared, version: &Version, progress: &Progress) -> Step<Found> {
    let name = &version.spec.container().image;
    let host = images::architecture(shared).await.map_err(transient)?;
    let pin = version.pin_for(&host).ok_or_else(|| {
        Fault::Final(format!(
            "image {name} was not built for this node's architecture {host}"
        ))
    })?;
    let key = ImageKey::pinned(name, pin);
    let provided = images::provide(shared, &key, Some(pin), progress).await;
    provided.map_err(|missing| {
        let why = format!("image {}: {missing}", key.name);
        match missing {
            Missing::Everywhere => {
                Fault::Final(format!("{why}; build it on a manager, and deploy again"))
            }
            Missing::Engine(EngineError::Refused { .. } | EngineError::NotFound(_)) => {
                Fault::Final(why)
            }
            Missing::Engine(_) | Missing::ForNow(_) | Missing::Here(_) => Fault::Transient(why),
        }
    })
}

fn no_such_image(image: &str, error: EngineError) -> Fault {
    match error.into() {
        Fault::Final(why) => Fault::Final(format!("No such image: {image}: {why}")),
        fault => fault,
    }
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
