//! Pins the images that this manager has built or loaded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use serde_json::json;
use tokio::time::timeout;
use weft_engine::EngineError;
use weft_model::protocol::PEER_IMAGES;
use weft_model::workload::{Definition, ImagePin};
use weft_tasks::image::Reference;
use weft_tasks::image_use::{is_adjustment, undisturbed_since};
use weft_tasks::short_line;
use weft_tasks::spec::Spec;

use super::call::{Answer, Call, Failure, ok};
use super::cluster::Cluster;
use super::proxy;
use crate::images::{self, Origin};
use crate::shared::Shared;

/// Time for noticing a new build in an update that does not take it.
const GLANCE: Duration = Duration::from_secs(2);

fn may_be_pinned(shared: &Shared, name: &str) -> bool {
    Reference::parse(name).may_be_pinned() && shared.is_at(PEER_IMAGES)
}

/// `/distribution/NAME/json`. Before a deployment, the client asks for the registry's digest, and adds it to the spec. For
/// an image that will be pinned, that would be a stranger's image of the same name. Clients ignore an empty digest.
pub(super) async fn resolve(call: &Call, name: &str) -> Answer {
    let shared = &call.shared;
    if may_be_pinned(shared, name) && shared.backend.workloads().is_some() {
        let is_pinned = match images::origin(shared, name).await {
            Ok(Origin::Here(..)) => true,
            Ok(Origin::Registry) => false,
            Ok(Origin::Unknown) | Err(_) => latest_pin(shared, name).await.is_some(),
        };
        if is_pinned {
            return ok(
                json!({"Descriptor": {"mediaType": "", "digest": "", "size": 0}, "Platforms": []}),
            );
        }
    }
    proxy::pass(call, Bytes::new()).await
}

/// Returns the pin for a `definition` without one. `sent` is its spec as the client has sent it.
pub(super) async fn pin(
    call: &Call,
    cluster: &Cluster,
    definition: &Definition,
    sent: &Spec,
    warnings: &mut Vec<String>,
) -> Answer<Option<Arc<ImagePin>>> {
    let (shared, name) = (&call.shared, &sent.container().image);
    if !may_be_pinned(shared, name) {
        return Ok(None);
    }
    let row = cluster.workloads.services.get(&definition.service.id);
    let stored = row.and_then(|row| cluster.versions.current(row));
    let stored = stored.filter(|it| it.spec.container().image == *name);
    let kept = stored.and_then(|it| it.pin.clone());
    if call.flag("keepPin") || stored.is_some_and(|it| is_adjustment(&it.spec, sent)) {
        if let Some(kept) = &kept
            && let Ok(Ok(Origin::Here(_, built))) =
                timeout(GLANCE, images::origin(shared, name)).await
            && built.config != kept.config
        {
            warnings.push(short_line(&format!(
                "this manager has another build of image {name}, which this update does not roll out; to do that, deploy again, or update with only --image"
            )));
        }
        return Ok(kept);
    }
    // A service from Swarm or from 0.3.0 has no pin. Adding one would restart it although nothing has changed.
    if let Some(stored) = stored.filter(|it| it.pin.is_none())
        && let Some(since_ms) = undisturbed_since(&cluster.workloads, stored, definition)
        && images::tagged_ms(shared, name)
            .await
            .is_some_and(|ms| ms < since_ms)
    {
        return Ok(None);
    }
    // Another manager may have built it.
    let known = match kept {
        Some(kept) => Some(kept),
        None => latest_pin(shared, name).await,
    };
    pin_anew(shared, cluster, name, known, warnings).await
}

/// Pins this manager's image of a name. Without one, the `known` pin stays.
async fn pin_anew(
    shared: &Shared,
    cluster: &Cluster,
    name: &str,
    known: Option<Arc<ImagePin>>,
    warnings: &mut Vec<String>,
) -> Answer<Option<Arc<ImagePin>>> {
    match images::origin(shared, name).await {
        Ok(Origin::Here(id, pin)) => {
            if let Some(known) = &known
                && images::is_older(shared, name, &id, known).await == Some(true)
            {
                warnings.push(short_line(&format!(
                    "the service now gets this manager's image {name}, which is older than the one that was deployed; to undo that, run 'docker service rollback'"
                )));
            }
            images::adopt(shared, name, &id, &pin).await?;
            Ok(Some(Arc::new(pin)))
        }
        Ok(Origin::Registry) => Ok(None),
        Ok(Origin::Unknown) => Ok(known),
        // Without its pin, the service could pull a stranger's image.
        Err(EngineError::Refused { message }) if known.is_some() => {
            let message = format!(
                "cannot pin image {name}: {message}; build it again, or remove it from this manager"
            );
            Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message))
        }
        Err(EngineError::Refused { message }) => {
            let message =
                format!("image {name} is not pinned, so each node needs its own: {message}");
            warnings.push(short_line(&message));
            Ok(None)
        }
        // Managers need no Docker.
        Err(_) if !has_docker(shared, cluster) => Ok(known),
        Err(error) => {
            let message =
                format!("cannot look for a new build of image {name} on this manager: {error}");
            warnings.push(short_line(&message));
            Ok(known)
        }
    }
}

fn has_docker(shared: &Shared, cluster: &Cluster) -> bool {
    let this = shared.backend.local_node();
    this.is_some_and(|node| cluster.workloads.engines.contains_key(&node))
        || shared.config.docker.socket.exists()
}

async fn latest_pin(shared: &Shared, name: &str) -> Option<Arc<ImagePin>> {
    shared.image_use(|all| all.latest_pin(name)).await.flatten()
}
