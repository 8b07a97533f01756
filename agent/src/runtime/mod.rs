//! Endpoints of containers that a runtime attaches through a plugin. Labels identify them, because runtimes
//! know only their own container ids.

use std::collections::BTreeSet;

use weft_raft::model::name::is_plain;
use weft_raft::state::WRITTEN_NAMES;

use crate::api::client::Client;
use crate::api::types::{AttachRequest, Endpoint, EndpointsQuery, ErrorCode};
use crate::exit::CliError;
use crate::name;

/// Label with the container's id in its runtime.
pub(crate) const CONTAINER: &str = "weft.container";

/// Length of the short form of a runtime's random ids.
pub(crate) const SHORT_ID: usize = 12;

/// A container's interface, as its runtime identifies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContainerInterface {
    /// The runtime's id of the container.
    pub(crate) container: String,
    /// Name of the interface in the container.
    pub(crate) ifname: String,
}

/// Attaches a container's interface to `network`, under `name` or a similar free name; `name` is an alias then.
/// Runtimes repeat failed requests without removing the endpoint first, so an earlier endpoint of the interface is
/// replaced.
pub(crate) async fn attach(
    client: &Client,
    interface: &ContainerInterface,
    network: &str,
    name: &str,
    mut request: AttachRequest,
) -> Result<Endpoint, CliError> {
    network.clone_into(&mut request.network);
    request.ifname = Some(interface.ifname.clone());
    let container = interface.container.clone();
    request.labels.insert(CONTAINER.to_owned(), container);
    let mut names = vec![name.to_owned()];
    names.append(&mut request.aliases);
    let mut convert: fn(&str) -> Option<String> = name::to_name;
    // The container must also start while the cluster is being upgraded.
    if !names.iter().all(|name| is_plain(name)) && !accepts_written_names(client).await? {
        convert = name::to_label;
        names = names.iter().filter_map(|name| convert(name)).collect();
    }
    request.name = convert(name).or_else(|| convert(&name_of_container(&interface.container)?));
    let name = request.name.clone().unwrap_or_default();
    request.aliases = other_names(&names, &name);
    let mut result = client.attach(&request).await;
    if !is_conflict(&result) {
        return result;
    }
    detach(client, interface).await?;
    let node = client.node("self").await?.name;
    let candidates = similar_names(&name, &node, &interface.container);
    for candidate in candidates.iter().filter_map(|name| convert(name)) {
        request.aliases = other_names(&names, &candidate);
        request.name = Some(candidate.clone());
        result = client.attach(&request).await;
        // Services that are created with an endpoint have its name.
        let name_is_taken = async || {
            let endpoint = format!("{candidate}.{network}");
            client.endpoint(&endpoint).await.is_ok()
                || (request.publish.is_some() && client.service(&candidate).await.is_ok())
        };
        if !is_conflict(&result) || !name_is_taken().await {
            break;
        }
    }
    result
}

/// Whether all nodes support names with `_`, dots and upper case.
async fn accepts_written_names(client: &Client) -> Result<bool, CliError> {
    let nodes = client.nodes().await?;
    Ok(nodes.iter().all(|node| node.protocol >= WRITTEN_NAMES))
}

/// Returns each of a container's names once, except the name of its endpoint.
fn other_names(names: &[String], endpoint: &str) -> Vec<String> {
    let mut seen = BTreeSet::from([endpoint.to_ascii_lowercase()]);
    let others = { names.iter() }.filter(|name| seen.insert(name.to_ascii_lowercase()));
    others.cloned().collect()
}

/// Returns the endpoints of a container's interface on this node: one, or none if it is not attached.
pub(crate) async fn endpoints(
    client: &Client,
    interface: &ContainerInterface,
) -> Result<Vec<Endpoint>, CliError> {
    let query = EndpointsQuery {
        node: Some("self".to_owned()),
        label: Some(format!("{CONTAINER}={}", interface.container)),
    };
    let mut found = client.endpoints_with(&query).await?;
    found.retain(|endpoint| endpoint.ifname == interface.ifname);
    Ok(found)
}

/// Detaches a container's interface; succeeds if it is not attached. Does not wait for open connections,
/// because the container has ended.
pub(crate) async fn detach(
    client: &Client,
    interface: &ContainerInterface,
) -> Result<(), CliError> {
    for endpoint in endpoints(client, interface).await? {
        remove(client, &endpoint).await?;
    }
    Ok(())
}

/// Removes an endpoint, which another request may have removed already.
pub(crate) async fn remove(client: &Client, endpoint: &Endpoint) -> Result<(), CliError> {
    match client.detach(&endpoint.id, true).await {
        Err(CliError::Api(error)) if error.code == ErrorCode::NotFound => Ok(()),
        result => result.map(drop),
    }
}

/// Derives an endpoint name from a container's id. A random id is shortened as its runtime displays it.
pub(crate) fn name_of_container(id: &str) -> Option<String> {
    let random = id.rsplit('-').next().unwrap_or(id);
    if random.len() == 64 && random.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return name::to_label(&random[..SHORT_ID]);
    }
    name::to_name(id)
}

/// Converts additional names of a container into aliases.
pub(crate) fn aliases(names: &[String]) -> Vec<String> {
    let aliases: BTreeSet<String> = names
        .iter()
        .filter_map(|name| name::to_alias(name))
        .collect();
    aliases.into_iter().collect()
}

/// Returns names for a container in order of preference: runtimes give equal names on different hosts, but
/// names of endpoints are unique in a network.
pub(crate) fn similar_names(name: &str, node: &str, container: &str) -> Vec<String> {
    let with = |suffix: Option<String>| {
        let suffix = suffix?;
        let room = 62_usize.saturating_sub(suffix.len());
        let name = name[..name.len().min(room)].trim_end_matches('-');
        name::to_name(&format!("{name}-{suffix}"))
    };
    let others = [
        with(name::to_label(node)),
        with(name_of_container(container)),
    ];
    let mut names = vec![name.to_owned()];
    names.extend(others.into_iter().flatten());
    names
}

fn is_conflict<T>(result: &Result<T, CliError>) -> bool {
    matches!(result, Err(CliError::Api(error)) if error.code == ErrorCode::Conflict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_container_id_is_shortened() {
        let random = "0220104b895f".to_owned() + &"a".repeat(52);
        for (id, name) in [
            (random.as_str(), "0220104b895f"),
            (&format!("default-{random}"), "0220104b895f"),
            ("default-k1", "default-k1"),
            ("8F3C_a", "8F3C_a"),
        ] {
            assert_eq!(name_of_container(id).as_deref(), Some(name), "{id}");
        }
    }

    #[test]
    fn alias_differs_from_other_names() {
        let names = ["my.app", "Web", "web", "MY-app"].map(str::to_owned);
        assert_eq!(other_names(&names, "my-app"), ["my.app", "Web"]);
    }

    #[test]
    fn similar_names_are_dns_labels() {
        assert_eq!(
            similar_names("web", "H2.example", "k1"),
            ["web", "web-h2-example", "web-k1"]
        );
        assert_eq!(similar_names("Shop_db", "h2", "k1")[1], "Shop_db-h2");
        let long = "x".repeat(63);
        for name in similar_names(&long, &"n".repeat(64), "k1") {
            assert_eq!(name::check_endpoint(&name), Ok(()));
        }
        assert_eq!(similar_names(&long, "h2", "k1")[1], "x".repeat(60) + "-h2");
    }
}
