//! Provides an image whose name is only a tag, by the rule of [`weft_tasks::siblings`].

use weft_engine::objects::Image;
use weft_model::TaskId;
use weft_model::protocol::Feature;
use weft_model::workload::{Digest, TaskImage};
use weft_tasks::image::{Reference, format_digest, parse_digest, short_hex};

use super::{Outcome, Provided, Pull};
use crate::executor::runner::{Fault, Step, transient};
use crate::feed::{self, Question};
use crate::images;
use crate::shared::Shared;

const CACHED: &str =
    "runs the image of the other replicas, which may be old, because a pull failed";

impl Pull {
    /// Gets the image of the task's siblings. Without any, it pulls the tag.
    pub(super) async fn by_tag(
        &self,
        shared: &Shared,
        task: TaskId,
        name: &str,
        credentials: &[u8],
    ) -> Step<Provided> {
        if let Some(agreed) = agree(shared, task, None).await? {
            return self.follow(shared, name, agreed, credentials).await;
        }
        let outcome = self.provide(&shared.engine, name, credentials).await?;
        let local = shared.engine.image(name).await?;
        let local = local.ok_or_else(|| transient(format!("image {name} was just removed")))?;
        let offer = identify(shared, name, &local, &outcome).await?;
        if let Some(agreed) = agree(shared, task, Some(offer)).await?
            && agreed != offer
        {
            return self.follow(shared, name, agreed, credentials).await;
        }
        Ok(Provided {
            name: name.to_owned(),
            id: Some(local.id),
            warning: outcome.warning(),
        })
    }

    async fn follow(
        &self,
        shared: &Shared,
        name: &str,
        agreed: TaskImage,
        credentials: &[u8],
    ) -> Step<Provided> {
        let (digest, warning) = match agreed {
            TaskImage::Pulled(digest) => (digest, None),
            TaskImage::Cached(digest) => (digest, Some(CACHED.to_owned())),
            TaskImage::Built => return own_build(shared, name).await,
        };
        let _turn = self.0.lock().await;
        if let Some(found) = find(shared, name, &digest).await? {
            return Ok(Provided {
                warning,
                ..found.into()
            });
        }
        let exact = format!("{name}@{}", format_digest(&digest));
        match shared
            .engine
            .pull(&exact, credentials)
            .await
            .map_err(Fault::from)
        {
            Ok(()) => Ok(Provided {
                name: exact,
                id: None,
                warning,
            }),
            Err(Fault::Final(why)) => Err(Fault::Final(format!(
                "No such image: {name} with digest {}, which all replicas must run; the pull failed: {why}",
                short_hex(&digest)
            ))),
            Err(fault) => Err(fault),
        }
    }
}

/// Returns the image that the task must run; `None` if it is free to choose.
async fn agree(shared: &Shared, task: TaskId, offer: Option<TaskImage>) -> Step<Option<TaskImage>> {
    if !shared
        .plugin()
        .with_view(|view| view.has(Feature::TaskImages))
    {
        return Ok(None);
    }
    let question = Question::Image(task, offer);
    feed::ask(shared, &question).await.map_err(transient)
}

async fn identify(
    shared: &Shared,
    name: &str,
    local: &Image,
    outcome: &Outcome,
) -> Step<TaskImage> {
    let name = Reference::parse(name);
    let digest = || {
        let unknown = || Fault::Final(format!("image {} has an unknown format", local.id));
        digest_of(local, name).ok_or_else(unknown)
    };
    match outcome {
        Outcome::Pulled => digest().map(TaskImage::Pulled),
        Outcome::Own => Ok(TaskImage::Built),
        // containerd's store gives a build a digest too.
        Outcome::Failed(_)
            if name.host.is_none()
                && matches!(
                    images::is_in_repository(shared, local, name).await,
                    Ok(false)
                ) =>
        {
            Ok(TaskImage::Built)
        }
        Outcome::Failed(_) => digest().map(TaskImage::Cached),
    }
}

/// Prefers the registry's digest to the ID, because it is the same for all architectures and both image stores.
fn digest_of(image: &Image, name: Reference<'_>) -> Option<Digest> {
    let digest = image
        .repo_digests
        .iter()
        .map(|text| Reference::parse(text))
        .find(|found| found.repository() == name.repository())
        .and_then(|found| found.digest);
    parse_digest(digest.unwrap_or(&image.id))
}

/// Looks for the image with a digest. A worker may have chosen it, so it must belong to the name's repository.
async fn find(shared: &Shared, name: &str, digest: &Digest) -> Step<Option<images::Found>> {
    let reference = Reference::parse(name);
    let id = format_digest(digest);
    let found = |name: &str, image: Image| {
        Ok(Some(images::Found {
            name: name.to_owned(),
            id: image.id,
        }))
    };
    if let Some(image) = shared.engine.image(name).await?
        && (image.id == id || digest_of(&image, reference) == Some(*digest))
    {
        return found(name, image);
    }
    let exact = format!("{name}@{id}");
    if let Some(image) = shared.engine.image(&exact).await? {
        return found(&exact, image);
    }
    // In containerd's store, an image loses its repository when its tag moves on.
    if let Some(image) = shared.engine.image(&id).await?
        && matches!(
            images::is_in_repository(shared, &image, reference).await,
            Ok(true)
        )
    {
        return found(&id, image);
    }
    Ok(None)
}

/// Returns this node's image of a name, unless it is from the registry.
async fn own_build(shared: &Shared, name: &str) -> Step<Provided> {
    let reference = Reference::parse(name);
    if let Some(image) = shared.engine.image(name).await?
        && !matches!(
            images::is_in_repository(shared, &image, reference).await,
            Ok(true)
        )
    {
        return Ok(Provided {
            name: name.to_owned(),
            id: Some(image.id),
            warning: None,
        });
    }
    Err(Fault::Final(format!(
        "No such image: {name}: the other replicas run a build of their own node; build it on a manager, and deploy again"
    )))
}
