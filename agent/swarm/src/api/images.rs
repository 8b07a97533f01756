//! Gives a service its release, by the rule of [`weft_tasks::release`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use serde_json::json;
use tokio::time::timeout;
use weft_engine::EngineError;
use weft_model::workload::{Definition, Hidden, Release};
use weft_tasks::image::{Reference, canonical_name, fits};
use weft_tasks::release::{self, Candidates, Intent, Notice, Running};
use weft_tasks::short_line;
use weft_tasks::spec::Spec;
use weft_tasks::version::Version;

use super::call::{Answer, Call, Failure, ok};
use super::cluster::Cluster;
use super::proxy;
use crate::images::{self, Named};
use crate::registry::{Listing, ask_registry};
use crate::shared::Shared;

/// Time for noticing a new build in an update that does not take it.
const GLANCE: Duration = Duration::from_secs(2);
/// Time for which a deployment waits for the copy of its build. Docker's library for Python gives up after a minute.
const COPYING: Duration = Duration::from_secs(45);
/// Label with the image as the stack file names it.
const STACK_IMAGE: &str = "com.docker.stack.image";

/// The choice of one service's release.
pub(super) struct Pinning<'a> {
    shared: &'a Arc<Shared>,
    cluster: &'a Cluster,
    stored: Option<&'a Version>,
    intent: Intent,
    /// Whether the service stays with the release of its rollback.
    is_rolled_back: bool,
    warnings: Vec<String>,
}

/// `/distribution/NAME/json`. Before a deployment, the client asks for the registry's digest, and adds it to the spec. For
/// an image that will be pinned, that would be another image of the same name. Clients ignore an empty digest.
pub(super) async fn resolve(call: &Call, name: &str) -> Answer {
    let shared = &call.shared;
    let may_be_pinned = Reference::parse(name).digest.is_none();
    if !may_be_pinned || shared.backend.workloads().is_none() {
        return proxy::pass(call, Bytes::new()).await;
    }
    // Another manager may just have pinned the name. Without a leader, the deployment fails anyway.
    shared.backend.catch_up().await;
    let all = shared.backend.workloads().unwrap_or_default();
    let known = release::known(&all, &shared.versions(&all), name);
    let credentials = call.credentials().unwrap_or_default();
    let has_pin = known.as_ref().is_some_and(|it| it.is_pinned());
    let local = images::named(shared, name, &credentials.0, has_pin)
        .await
        .unwrap_or_default();
    let candidates = Candidates {
        name,
        known: known.as_deref(),
        running: None,
        local: local.as_ref().map(|it| &it.release),
    };
    let answer = if candidates.choose(Intent::Deploy).release.is_pinned() {
        ok(json!({"Descriptor": {"mediaType": "", "digest": "", "size": 0}, "Platforms": []}))
    } else {
        proxy::pass(call, Bytes::new()).await
    };
    shared.image_names.announce(call.program(), name);
    answer
}

impl<'a> Pinning<'a> {
    /// Removes the [marks](release::mark) from the spec.
    pub(super) fn new(
        call: &'a Call,
        cluster: &'a Cluster,
        stored: Option<&'a Version>,
        sent: &mut Spec,
    ) -> Self {
        let (shared, name) = (&call.shared, &sent.container().image);
        let is_announced = shared.image_names.take_announcement(call.program(), name);
        let is_deploying = is_announced || call.is_docker_command();
        let mut intent = Intent::take(sent, stored.map(|it| &it.spec), is_deploying);
        // `--image` leaves no mark if it resolves to the same digest.
        if intent == Intent::Keep && is_announced && sent.container().image.contains('@') {
            intent = Intent::Image;
        }
        Self {
            shared,
            cluster,
            stored,
            intent: if call.flag("keepPin") {
                Intent::Keep
            } else {
                intent
            },
            is_rolled_back: false,
            warnings: Vec::new(),
        }
    }

    /// Completes the definition of `spec`. Returns warnings.
    pub(super) async fn apply(
        mut self,
        mut spec: Spec,
        definition: &mut Definition,
    ) -> Answer<Vec<String>> {
        let release = self.choose(&spec, definition).await?;
        let image = &mut spec.task_template.container_spec.image;
        self.adjust_digest(image, &release, &definition.registry_auth.0)
            .await;
        definition.spec = Hidden(spec.to_json().into());
        definition.release = Some(release);
        Ok(self.warnings.iter().map(|text| short_line(text)).collect())
    }

    async fn choose(&mut self, spec: &Spec, definition: &Definition) -> Answer<Arc<Release>> {
        let (image, credentials) = (&spec.container().image, &definition.registry_auth.0);
        let name = image.split_once('@').map_or(&image[..], |(name, _)| name);
        let known = release::known(&self.cluster.workloads, &self.cluster.versions, name);
        let is_fixed = name != image && !self.repeats_digest(spec);
        let running = self.stored.map(|it| &it.release);
        let running = running.filter(|it| it.name == canonical_name(name));
        let has_pin = known.as_ref().is_some_and(|record| record.is_pinned())
            || running.is_some_and(|release| release.is_pinned());
        let local = if self.intent == Intent::Keep {
            self.glance(name, credentials, has_pin).await
        } else if is_fixed {
            // The digest decides, so the manager's image only dates the release.
            images::named(self.shared, name, credentials, has_pin)
                .await
                .unwrap_or_default()
        } else {
            self.local(name, credentials, has_pin).await?
        };
        if self.runs_unpinned(definition, local.as_ref()) {
            return Ok(release::from_registry(name));
        }
        let candidates = Candidates {
            name,
            known: known.as_deref(),
            running: running.map(|release| Running {
                service: definition.service.id,
                release,
            }),
            local: local.as_ref().map(|it| &it.release),
        };
        let choice = candidates.choose(self.intent);
        self.is_rolled_back = choice.notice == Some(Notice::RolledBack);
        // The client asks for the digest without naming the service, so the answer cannot respect a rollback.
        let is_resolved = self.is_rolled_back && deploys_tag(spec);
        if is_fixed && !is_resolved && choice.release.is_pinned() {
            return Ok(release::from_registry(name));
        }
        self.warnings.extend(
            choice
                .notice
                .map(|it| it.explain(&choice.release, &spec.name)),
        );
        if self.intent == Intent::Keep || !choice.release.is_pinned() {
            return Ok(choice.release);
        }
        self.check_architectures(spec, &choice.release)?;
        let mut release = Arc::unwrap_or_clone(choice.release);
        let own = local.filter(|it| it.release.has_content(&release));
        let asking = ask_registry(self.shared, name, credentials);
        let (listing, ()) = tokio::join!(asking, self.secure(own.as_ref()));
        release.hides_registry = match listing {
            Listing::Digest(digest) => own.is_none_or(|own| own.id != digest),
            Listing::Absent => false,
            Listing::Unavailable => running.is_some_and(|it| it.hides_registry),
        };
        self.warnings.extend(release::warning(&release));
        Ok(Arc::new(release))
    }

    /// A global service would leave the other nodes without a word.
    fn check_architectures(&mut self, spec: &Spec, release: &Release) -> Result<(), String> {
        let built = Vec::from_iter(release.images().map(|pin| pin.architecture.as_str()));
        let hosts = self
            .cluster
            .workloads
            .engines
            .values()
            .map(|it| it.architecture.as_str());
        let hosts = hosts.filter(|host| !host.is_empty());
        let (fitting, others): (BTreeSet<_>, BTreeSet<_>) =
            hosts.partition(|host| built.iter().any(|it| fits(it, host)));
        if others.is_empty() {
            return Ok(());
        }
        let message = format!(
            "image {} is built for {}, so nodes with {} run no task of it; build it with --platform for them",
            release.name,
            built.join(", "),
            Vec::from_iter(others).join(", ")
        );
        // Replicas keep running until their successors are ready.
        if fitting.is_empty() && self.stored.is_some() && spec.mode.slots().is_none() {
            return Err(message);
        }
        self.warnings.push(message);
        Ok(())
    }

    /// Makes a pin and a digest replace each other. With neither, each node could run another image.
    async fn adjust_digest(&mut self, image: &mut String, release: &Release, credentials: &[u8]) {
        if release.is_pinned() {
            return image.truncate(image.find('@').unwrap_or(image.len()));
        }
        let Some(stored) = self.stored.filter(|it| it.release.name == release.name) else {
            return;
        };
        let (had_pin, former) = (stored.release.is_pinned(), &stored.spec.container().image);
        if image.contains('@') || !(had_pin || former.contains('@')) {
            return;
        }
        match ask_registry(self.shared, image, credentials).await {
            Listing::Digest(digest) if had_pin || self.is_rolled_back => {
                *image = format!("{image}@{digest}");
            }
            Listing::Unavailable if !had_pin => {
                self.warnings.push(format!(
                    "the registry of image {image} is unavailable, so the service keeps its digest"
                ));
                image.clone_from(former);
            }
            _ => {}
        }
    }

    /// Whether the digest is not from the stack file. With `--resolve-image never` or `changed`, the client repeats that of
    /// the last deployment.
    fn repeats_digest(&self, spec: &Spec) -> bool {
        let image = &spec.container().image;
        self.intent == Intent::Deploy
            && deploys_tag(spec)
            && self.stored.is_some_and(|it| {
                it.spec.container().image == *image
                    && it.spec.task_template.force_update == spec.task_template.force_update
            })
    }

    /// Whether a first pin would restart a service although nothing has changed, as after its move from Swarm.
    fn runs_unpinned(&self, definition: &Definition, local: Option<&Named>) -> bool {
        let Some((stored, local)) = self.stored.zip(local) else {
            return false;
        };
        let since_ms = || release::undisturbed_since(&self.cluster.workloads, stored, definition);
        !stored.release.is_pinned()
            && local.release.is_pinned()
            && local.tagged_ms.is_some_and(|ms| since_ms() > Some(ms))
    }

    /// Like [`Self::local`], for the warning of an update that takes no build.
    async fn glance(&self, name: &str, credentials: &[u8], has_pin: bool) -> Option<Named> {
        if !has_pin {
            return None;
        }
        let examining = images::named(self.shared, name, credentials, has_pin);
        timeout(GLANCE, examining).await.ok()?.ok()?
    }

    /// Examines this manager's image of a name.
    async fn local(
        &mut self,
        name: &str,
        credentials: &[u8],
        has_pin: bool,
    ) -> Answer<Option<Named>> {
        let warning = match images::named(self.shared, name, credentials, has_pin).await {
            Ok(local) => return Ok(local),
            // The deployment would succeed with the former build.
            Err(EngineError::Refused { message }) if has_pin => {
                let message = format!(
                    "cannot pin image {name}: {message}; build it again, or remove it from this manager"
                );
                return Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message));
            }
            Err(EngineError::Refused { message }) => {
                format!("image {name} is not pinned, so each node needs its own: {message}")
            }
            // Managers need no Docker.
            Err(_) if !self.has_docker() => return Ok(None),
            Err(error) => {
                format!("cannot look for a new build of image {name} on this manager: {error}")
            }
        };
        self.warnings.push(warning);
        Ok(None)
    }

    /// Copies this manager's build. Without a copy, nodes can still get it from Docker.
    async fn secure(&mut self, own: Option<&Named>) {
        let Some(Named { release, .. }) = own else {
            return;
        };
        let copying =
            weft_base::task::spawn(images::secure(self.shared.clone(), release.pins.clone()));
        let why = match timeout(COPYING, copying).await {
            Ok(Ok(Ok(()))) => return,
            Ok(Ok(Err(missing))) => missing.to_string(),
            Ok(Err(_)) | Err(_) => "this manager is still copying it".to_owned(),
        };
        let name = &release.name;
        self.warnings
            .push(format!("image {name} is not safe from pruning yet: {why}"));
    }

    fn has_docker(&self) -> bool {
        let this = self.shared.backend.local_node();
        this.is_some_and(|node| self.cluster.workloads.engines.contains_key(&node))
            || self.shared.config.docker.socket.exists()
    }
}

/// Whether a stack file names the image of a spec without a digest.
fn deploys_tag(spec: &Spec) -> bool {
    spec.labels.get(STACK_IMAGE).is_some_and(|written| {
        Reference::parse(written).digest.is_none()
            && canonical_name(written) == canonical_name(&spec.container().image)
    })
}
