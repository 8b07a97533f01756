//! Tells a release from other updates.
//!
//! `docker service scale`, `update --image` and `stack deploy` can send the same spec. Swarm tells them apart by the
//! digest, which stays until someone names an image. So the spec that the `docker` command reads for an update gets a
//! placeholder for the digest, and a label that a stack file lacks.

use crate::image::{Reference, canonical_name};
use crate::spec::Spec;

const PLACEHOLDER: &str =
    "@sha256:0000000000000000000000000000000000000000000000000000000000000000";
const LABEL: &str = "weft.read-for-update";

/// The effect that a request asks for on the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// None.
    Keep,
    /// A new service, a deployment, `--force`, or another name from a program.
    Deploy,
    /// `docker service update --image`.
    Image,
}

/// Marks a spec that the `docker` command reads in order to change it.
pub fn mark(spec: &mut Spec) {
    spec.labels.insert(LABEL.to_owned(), String::new());
    let image = &mut spec.task_template.container_spec.image;
    if Reference::parse(image).digest.is_none() {
        image.push_str(PLACEHOLDER);
    }
}

impl Intent {
    /// Reads and removes the marks of a spec. With `is_deploying`, one without them is a deployment.
    pub fn take(sent: &mut Spec, stored: Option<&Spec>, is_deploying: bool) -> Self {
        let was_read = sent.labels.remove(LABEL).is_some();
        let task = &mut sent.task_template;
        let image = &mut task.container_spec.image;
        let is_untouched = Reference::parse(image).digest.is_some();
        image.truncate(image.trim_end_matches(PLACEHOLDER).len());
        let Some(stored) = stored else {
            return Self::Deploy;
        };
        let former = &stored.container().image;
        let is_renamed = canonical_name(image) != canonical_name(former)
            || Reference::parse(image).digest != Reference::parse(former).digest;
        // A program that omits the counter resets it.
        let is_forced =
            ![None, Some(0), stored.task_template.force_update].contains(&task.force_update);
        if was_read && (is_renamed || !is_untouched) {
            Self::Image
        } else if is_renamed || is_forced || (is_deploying && !was_read) {
            Self::Deploy
        } else {
            Self::Keep
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(image: &str, force_update: u64) -> Spec {
        let mut spec = Spec::default();
        spec.task_template.container_spec.image = image.to_owned();
        spec.task_template.force_update = Some(force_update);
        spec
    }

    #[test]
    fn equal_specs_of_the_docker_command_differ_by_their_marks() {
        let stored = spec("app:latest", 0);
        let mut scaled = stored.clone();
        mark(&mut scaled);
        let mut named = scaled.clone();
        named.task_template = stored.task_template.clone();
        for (mut sent, intent) in [
            (scaled, Intent::Keep),
            (named, Intent::Image),
            (stored.clone(), Intent::Deploy),
        ] {
            assert_eq!(Intent::take(&mut sent, Some(&stored), true), intent);
            assert!(sent == stored);
        }
    }

    #[test]
    fn programs_release_by_another_name_or_by_force() {
        for (image, force_update, intent) in [
            ("app", 3, Intent::Keep),
            ("docker.io/library/app:latest", 3, Intent::Keep),
            ("app", 0, Intent::Keep),
            ("app", 4, Intent::Deploy),
            ("app:2", 3, Intent::Deploy),
            ("app@sha256:ab", 3, Intent::Deploy),
        ] {
            let taken = Intent::take(&mut spec(image, force_update), Some(&spec("app", 3)), false);
            assert_eq!(taken, intent, "{image} {force_update}");
        }
    }
}
