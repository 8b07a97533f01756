//! Endpoints that the CNI and netavark plugins request. These runtimes report nothing after the request.

use std::sync::Arc;

use weft_api::lookup;
use weft_api::name::{name_of_container, to_alias};
use weft_api::plugin::{ContainerNames, RefusedName, new_labels};
use weft_api::types::{ApiError, AttachRequest, RuntimeContainer};
use weft_model::command::EndpointChange;
use weft_model::{CONTAINER, Endpoint, EndpointId, MISSING_NAMES, POD_NAMESPACE, pod_replicas};

use super::attach::remove_now;
use super::daemon::Daemon;

/// Labels the request, removes endpoints that it replaces, and returns the container's names.
pub(super) async fn prepare(
    daemon: &Daemon,
    request: &mut AttachRequest,
    container: RuntimeContainer,
) -> Result<ContainerNames, ApiError> {
    if request.name.is_some() || !request.aliases.is_empty() || request.publish.is_some() {
        return Err(ApiError::invalid(
            "`container` determines the names; omit `name`, `aliases` and `publish`",
        ));
    }
    let name = container.name.as_deref().and_then(to_alias);
    let name = name
        .or_else(|| name_of_container(&container.id))
        .ok_or_else(|| {
            ApiError::invalid(format!(
                "container id {:?} has no letter or digit; give the container a name",
                container.id
            ))
        })?;
    let this = daemon.this()?;
    let is_known = daemon.control.with_view(|view| {
        let mut service = request.service.iter();
        lookup::network(view, &request.network).is_ok()
            && service.all(|it| lookup::service(view, it).is_ok())
    });
    if !is_known && !daemon.control.catch_up().await {
        return Err(ApiError::not_current());
    }
    let detached = daemon.records.detached();
    let replaced: Vec<EndpointId> = daemon.control.with_index(|view, index| {
        let network = lookup::network(view, &request.network)?.id;
        // Runtimes repeat a failed request without removing the endpoint first.
        let is_earlier = |row: &Endpoint| {
            (row.network, Some(&row.ifname)) == (network, request.ifname.as_ref())
                && row.labels.get(CONTAINER) == Some(&container.id)
        };
        let rows = index
            .endpoints_on(this)
            .filter(|row| is_earlier(row) || detached.contains(&row.id));
        Ok::<_, ApiError>(rows.map(|row| row.id).collect())
    })?;
    for id in replaced {
        remove_now(daemon, id).await?;
    }
    request.labels.insert(CONTAINER.to_owned(), container.id);
    let namespace = request.labels.get(POD_NAMESPACE);
    Ok(ContainerNames {
        replica_set: namespace.map(|namespace| pod_replicas(namespace, &name)),
        name,
        aliases: container.aliases,
        digest: None,
    })
}

/// Records the names that an endpoint lacks, and returns its row.
pub(crate) async fn set_missing(
    daemon: &Daemon,
    id: EndpointId,
    refused: Vec<RefusedName>,
) -> Result<Arc<Endpoint>, ApiError> {
    let row = daemon.as_plugin().row(id)?;
    let names: Vec<String> = refused.into_iter().map(|(name, _)| name).collect();
    let mut change = EndpointChange::default();
    if !names.is_empty() {
        change.labels_add = new_labels(&row.labels, [(MISSING_NAMES, Some(&names.join(" ")))]);
    } else if row.labels.contains_key(MISSING_NAMES) {
        change.labels_remove.push(MISSING_NAMES.to_owned());
    }
    daemon.as_plugin().change(&row, change).await
}
