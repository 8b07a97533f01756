//! Translates between the cluster's networks and their copies in this host's engine.
//!
//! A copy has a separate ID, and either the network's name or [`task_network_name`]. Clients see only the cluster's
//! ID and name.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout;
use weft_api::lookup;
use weft_base::http::segment;
use weft_base::mutex::lock;
use weft_docker::{task_network, task_network_id, task_network_name};
use weft_engine::{EngineError, TIMEOUT};
use weft_model::{LABEL_RETIRED, Network, View};

use super::call::{Answer, Call, Failure};
use super::cluster::current_view;
use crate::shared::Shared;

/// Networks of every engine that services can use. Their names serve as their IDs.
pub(super) const BUILT_IN: [&str; 2] = ["host", "bridge"];
/// Time for the plugin to create the copy of a new network.
const COPY_TIME: Duration = Duration::from_secs(2);
/// Networks of the engine whose kind is remembered.
const REMEMBERED: usize = 16_384;

pub(super) fn is_predefined(name: &str) -> bool {
    BUILT_IN.contains(&name) || name == "none"
}

/// Returns the name of the cluster's network, if a network of the engine is a copy.
pub(super) fn copy_of(network: &Value) -> Option<String> {
    weft_docker::copy_of(&Deserialize::deserialize(network).ok()?).map(str::to_owned)
}

/// Whether a network of the engine appears on this socket as it is. Copies and Swarm's networks do not.
pub(super) fn is_local(network: &Value) -> bool {
    network["Scope"] != "swarm" && copy_of(network).is_none()
}

/// Returns the names that the copies of a network can have.
pub(super) fn copy_names(row: &Network) -> [String; 2] {
    [row.name.clone(), task_network_name(row.id)]
}

/// Returns the name that clients know. A retired network has another one in the cluster.
pub(super) fn name_of(row: &Network) -> &str {
    if row.is_retired() {
        &row.labels[LABEL_RETIRED]
    } else {
        &row.name
    }
}

/// Returns the network whose copy would have this name.
pub(super) fn by_copy_name<'a>(view: &'a View, name: &str) -> Option<&'a Arc<Network>> {
    let by_id = task_network_id(name).and_then(|id| view.networks.get(&id));
    let named = view.networks.values().filter(|row| name_of(row) == name);
    by_id.or_else(|| named.min_by_key(|row| row.is_retired()))
}

/// Replaces the names of copies in a message of the engine.
pub(super) fn in_message(view: &View, text: &str) -> String {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let words = text.split_inclusive(|c| !is_in_name(c)).flat_map(|word| {
        let (name, rest) = word.split_at(word.trim_end_matches(|c| !is_in_name(c)).len());
        let row = task_network_id(name).and_then(|id| view.networks.get(&id));
        [row.map_or(name, |row| name_of(row)), rest]
    });
    words.collect()
}

pub(super) async fn of_engine(shared: &Shared, wanted: &str) -> Result<Value, EngineError> {
    let path = format!("/networks/{}", segment(wanted));
    shared.unless_hung(shared.engine.get(&path, TIMEOUT)).await
}

/// Returns the cluster's network for a container's connection, which has the engine's name and ID. The ID is empty
/// until the first start.
pub(super) async fn of_connection(
    shared: &Shared,
    name: &str,
    id: &str,
) -> Answer<Option<Arc<Network>>> {
    let row = shared
        .plugin()
        .with_view(|view| by_copy_name(view, name).cloned());
    // A local network or one of Swarm may have the same name.
    let is_certain = row.is_none() || task_network_id(name).is_some();
    if is_certain || is_copy(shared, name, id).await? {
        return Ok(row);
    }
    Ok(None)
}

/// Prefers the ID: in a list or a search by name, the engine waits for a Swarm that has no leader.
async fn is_copy(shared: &Shared, name: &str, id: &str) -> Answer<bool> {
    if id.is_empty() {
        let network = of_engine(shared, name).await;
        return Ok(network.is_ok_and(|network| copy_of(&network).is_some()));
    }
    if let Some(known) = lock(&shared.copies).get(id) {
        return Ok(*known);
    }
    let is_copy = match of_engine(shared, id).await {
        Err(EngineError::NotFound(_)) => false,
        network => copy_of(&network?).is_some(),
    };
    let mut known = lock(&shared.copies);
    if known.len() >= REMEMBERED {
        known.clear();
    }
    known.insert(id.to_owned(), is_copy);
    Ok(is_copy)
}

/// Networks that match a client's name or ID.
struct Meanings {
    /// A network of the engine for which [`is_local`] holds.
    local: Option<Value>,
    cluster: Option<Arc<Network>>,
}

async fn meanings(shared: &Shared, wanted: &str) -> Meanings {
    let (view, found) = tokio::join!(current_view(shared), of_engine(shared, wanted));
    let (found, own) = (found.ok(), |name: &str| listed(&view, name).cloned());
    let cluster = own(wanted).or_else(|| own(&copy_of(found.as_ref()?)?));
    // The engine also accepts the start of an ID, which a name such as `db` can be.
    let is_meant = |local: &Value| cluster.is_none() || local["Name"] == wanted;
    Meanings {
        local: found.filter(is_local).filter(is_meant),
        cluster,
    }
}

/// Finds a network that clients see, by its name or ID.
pub(super) fn listed<'a>(view: &'a View, wanted: &str) -> Option<&'a Arc<Network>> {
    let row = lookup::network(view, wanted).ok();
    row.filter(|row| !row.is_retired())
}

/// Finds the network of a route, also by the ID of a copy. `None` leaves the request to the engine.
pub(super) async fn find(call: &Call, wanted: &str) -> Answer<Option<Arc<Network>>> {
    if is_predefined(wanted) {
        return Ok(None);
    }
    let Meanings { local, cluster } = meanings(&call.shared, wanted).await;
    match (local, cluster, call.parameter("scope")) {
        (Some(_), Some(_), _) if !call.head.method.is_safe() => Err(format!(
            "network {wanted} is ambiguous: this host has a local one too; use its ID"
        )
        .into()),
        (_, Some(row), scope) if scope != "local" => Ok(Some(row)),
        // The command line looks up the networks of a new service in this scope.
        (Some(_), _, "swarm") => Err(only_local(wanted)),
        (Some(_), _, _) => Ok(None),
        _ => Err(Failure::not_found("network", wanted)),
    }
}

/// Refuses a local network of the engine in place of one of the cluster.
pub(super) fn only_local(name: &str) -> Failure {
    Failure::new(
        StatusCode::NOT_FOUND,
        format!(
            "network {name} exists only on this host, and services need a network of the cluster; create one with \
             'docker network create --driver overlay'"
        ),
    )
}

/// Returns the copy for a network that a new container names, if it is the cluster's. A local namesake comes first.
pub(super) async fn to_engine(shared: &Shared, wanted: &str) -> Answer<Option<String>> {
    if is_predefined(wanted) || ["", "default"].contains(&wanted) || wanted.contains(':') {
        return Ok(None);
    }
    match meanings(shared, wanted).await {
        Meanings {
            local: None,
            cluster: Some(row),
        } => copy_for(shared, &row).await.map(Some),
        _ => Ok(None),
    }
}

/// Returns the name of a copy for containers, which is created if necessary.
pub(super) async fn copy_for(shared: &Shared, row: &Network) -> Answer<String> {
    if row.ingress {
        let message = format!(
            "network {} carries published ports and takes no containers; choose another",
            row.name
        );
        return Err(Failure::new(StatusCode::FORBIDDEN, message));
    }
    // Tools on the engine's socket show the plugin's copy under the right name.
    let mut report = shared.backend.docker_report().subscribe();
    let copied = report.wait_for(|now| now.revision.is_none_or(|done| done >= row.revision));
    let _ = timeout(COPY_TIME, copied).await.map(drop);
    let copy = task_network(shared.plugin(), &shared.engine, row);
    Ok(shared.unless_hung(copy).await?)
}

#[cfg(test)]
mod tests {
    use weft_model::state::testing::network_id;

    use super::super::tests::World;
    use super::*;

    #[test]
    fn names_of_copies_become_the_networks() {
        let view = World::new().cluster().view;
        let [own, unknown] = [1, 9].map(|number| task_network_name(network_id(number)));
        for (name, is_found) in [
            ("app", true),
            (&own, true),
            (&unknown, false),
            ("ap", false),
        ] {
            assert_eq!(by_copy_name(&view, name).is_some(), is_found, "{name}");
        }
        let message = |name: &str| format!("é{name}: \"{name}\", {unknown}, x{own} in {name}");
        assert_eq!(in_message(&view, &message(&own)), message("app"));
    }
}
