//! Records the image of a task whose spec has only a tag, by the rule of [`weft_tasks::siblings`].

use weft_model::workload::{Task, TaskImage, Workloads};
use weft_tasks::image::parse_digest;
use weft_tasks::siblings::Siblings;

use crate::registry::{Listing, ask_registry};
use crate::shared::Shared;

/// Returns the image that a task must run: that of its siblings, or else the one that its node offers.
pub(super) async fn agree(
    shared: &Shared,
    all: &Workloads,
    task: &Task,
    offer: Option<TaskImage>,
) -> Result<Option<TaskImage>, String> {
    let siblings = Siblings::of(all, &shared.versions(all), task);
    let image = match (siblings.image(), offer) {
        (Some(image), _) | (None, Some(image @ TaskImage::Pulled(_))) => image,
        (None, Some(image)) if siblings.have_started() => image,
        // One node that cannot pull must not keep a whole deployment on its old image.
        (None, Some(image)) => in_registry(shared, all, task).await.unwrap_or(image),
        (None, None) => return Ok(None),
    };
    if all.task_images.get(&task.id) == Some(&image) {
        return Ok(Some(image));
    }
    let submitted = shared.backend.submit(siblings.propose(image)).await;
    submitted.map_err(|error| error.message)?;
    let all = shared.backend.workloads().unwrap_or_default();
    match all.task_images.get(&task.id) {
        Some(image) => Ok(Some(*image)),
        None => Err(format!("task {} was removed", task.id)),
    }
}

async fn in_registry(shared: &Shared, all: &Workloads, task: &Task) -> Option<TaskImage> {
    let versions = shared.versions(all);
    let name = &versions.of_task(task)?.spec.container().image;
    let credentials = &all.definition_of(task)?.registry_auth.0;
    match ask_registry(shared, name, credentials).await {
        Listing::Digest(digest) => parse_digest(&digest).map(TaskImage::Pulled),
        Listing::Absent | Listing::Unavailable => None,
    }
}
