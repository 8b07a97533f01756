//! Gives an endpoint the names of its container.

use std::sync::Arc;

use weft_raft::command::EndpointChange;
use weft_raft::model::{Endpoint, EndpointId, EndpointKind, Labels, REPLICA_SET, Role, View};
use weft_raft::state::WRITTEN_NAMES;

use super::driver::Driver;
use super::identity::{Identity, Spelling};
use crate::api::types::{ApiError, ErrorCode};
use crate::daemon::api::attach::remove_predecessor;
use crate::daemon::api::endpoint_update::command;
use crate::runtime::similar_names;
use crate::{container, name};

/// Label of an endpoint: the container's name from which its own name derives. Until the container is renamed, the
/// endpoint keeps its name, even one that an operator chose.
const CONTAINER_NAME: &str = "weft.container-name";

/// Names that a container should have on one network.
#[derive(Debug)]
struct WantedNames {
    /// Names for the endpoint, in order of preference.
    candidates: Vec<String>,
    /// The container's own name.
    own: String,
    /// All names that should resolve to it.
    all: Vec<String>,
}

impl Driver {
    /// Gives an endpoint the names of its container, which has `aliases` on this network. Returns the names that the
    /// cluster refuses, with the reasons.
    ///
    /// If the container's name is taken in the network, the endpoint gets a longer one and the name as an alias.
    pub(super) async fn name(
        &self,
        id: EndpointId,
        identity: &Identity,
        aliases: &[String],
    ) -> Result<Vec<String>, ApiError> {
        let mut row = self.row(id)?;
        let wanted = { &self.daemon.control }
            .with_view(|view| WantedNames::new(view, &row, identity, aliases));
        let first = wanted.candidates.first().unwrap_or(&row.name).clone();
        let whole = wanted.change(&row, identity, &first);
        if whole.name.is_some() {
            let boot_id =
                container::boot_id().map_err(|error| ApiError::failed(error.to_string()))?;
            remove_predecessor(&self.daemon, (row.network, &first), &boot_id).await?;
        }
        match self.change(&row, whole).await {
            Err(error) if is_refusal(&error) => {}
            changed => return changed.map(|_| Vec::new()),
        }
        // Some name is taken. Every other one must still resolve.
        let mut refused = Vec::new();
        for name in &wanted.candidates {
            let renamed = EndpointChange {
                aliases_add: Vec::new(),
                ..wanted.change(&row, identity, name)
            };
            match self.change(&row, renamed).await {
                Err(error) if is_refusal(&error) => {}
                changed => {
                    row = changed?;
                    break;
                }
            }
        }
        for alias in wanted.change(&row, identity, &row.name).aliases_add {
            let added = EndpointChange {
                aliases_add: vec![alias.clone()],
                ..EndpointChange::default()
            };
            match self.change(&row, added).await {
                Err(error) if is_refusal(&error) => {
                    refused.push(format!("lacks the name {alias}: {}", error.message));
                }
                changed => drop(changed?),
            }
        }
        Ok(refused)
    }

    /// Changes an endpoint, unless the change is empty.
    pub(super) async fn change(
        &self,
        row: &Arc<Endpoint>,
        change: EndpointChange,
    ) -> Result<Arc<Endpoint>, ApiError> {
        if change == EndpointChange::default() {
            return Ok(row.clone());
        }
        self.daemon.propose_endpoint(command(row.id, change)).await
    }

    /// Returns the current row of an endpoint.
    pub(super) fn row(&self, id: EndpointId) -> Result<Arc<Endpoint>, ApiError> {
        let row = self
            .daemon
            .control
            .with_view(|view| view.endpoints.get(&id).cloned());
        row.ok_or_else(|| ApiError::not_found(format!("its endpoint {id} has been removed")))
    }
}

impl WantedNames {
    fn new(view: &View, row: &Endpoint, identity: &Identity, aliases: &[String]) -> Self {
        let spelling = spelling(view);
        let node = view.nodes.get(&row.node);
        let own = spelling.alias(&identity.name).unwrap_or_default();
        let mut candidates = match (spelling.name(&identity.name), &row.kind, node) {
            (Some(name), EndpointKind::Docker { endpoint }, Some(node)) => {
                similar_names(&name, &node.name, endpoint)
            }
            _ => Vec::new(),
        };
        if row.labels.get(CONTAINER_NAME) == Some(&own) || has(&candidates, &row.name) {
            candidates = vec![row.name.clone()];
        }
        // A worker may not give its container the name of a shared service, which leads to the container anyway.
        let is_worker = node.is_some_and(|node| node.role == Role::Worker);
        let service = row
            .service
            .and_then(|id| view.services.get(&id))
            .filter(|_| is_worker);
        let mut all: Vec<String> = Vec::new();
        for text in [&identity.name]
            .into_iter()
            .chain(&identity.aliases)
            .chain(aliases)
        {
            let is_covered = |name: &String| {
                has(&all, name) || service.is_some_and(|row| row.name.eq_ignore_ascii_case(name))
            };
            let name = spelling.alias(text).filter(|name| !is_covered(name));
            all.extend(name);
        }
        Self {
            candidates,
            own,
            all,
        }
    }

    /// Returns the change that gives an endpoint this name, and the other names as aliases.
    fn change(&self, row: &Endpoint, identity: &Identity, name: &String) -> EndpointChange {
        let is_missing =
            |alias: &&String| !alias.eq_ignore_ascii_case(name) && !has(&row.aliases, alias);
        // Converted names would also answer for a container that is really called so.
        let mut stale: Vec<String> = self
            .all
            .iter()
            .filter_map(|name| name::to_label(name))
            .collect();
        stale.extend(
            row.labels
                .get(CONTAINER_NAME)
                .filter(|former| **former != self.own)
                .cloned(),
        );
        let is_stale = |alias: &&String| has(&stale, alias) && !has(&self.all, alias);
        let labels = [
            (CONTAINER_NAME, Some(&self.own)),
            (REPLICA_SET, identity.replica_set.as_ref()),
        ];
        EndpointChange {
            name: Some(name).filter(|name| **name != row.name).cloned(),
            aliases_add: self.all.iter().filter(is_missing).cloned().collect(),
            aliases_remove: row.aliases.iter().filter(is_stale).cloned().collect(),
            labels_add: new_labels(&row.labels, labels),
            ..EndpointChange::default()
        }
    }
}

/// Returns those of the wanted labels that differ from the present ones.
pub(super) fn new_labels<'a>(
    present: &Labels,
    wanted: impl IntoIterator<Item = (&'a str, Option<&'a String>)>,
) -> Labels {
    let differing = wanted
        .into_iter()
        .filter(|(key, value)| present.get(*key) != *value);
    differing
        .filter_map(|(key, value)| Some((key.to_owned(), value?.clone())))
        .collect()
}

/// Returns how the cluster spells names.
pub(super) fn spelling(view: &View) -> Spelling {
    if view.is_at(WRITTEN_NAMES) {
        Spelling::Original
    } else {
        Spelling::Converted
    }
}

/// Whether the cluster has refused a request. Otherwise it was unavailable, and the request may still take effect.
pub(super) fn is_refusal(error: &ApiError) -> bool {
    use ErrorCode::{Conflict, Exhausted, InUse, Invalid, NotFound};
    matches!(
        error.code,
        Conflict | Exhausted | InUse | Invalid | NotFound
    )
}

fn has(names: &[String], wanted: &str) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docker::identity::tests::labels;
    use crate::translate::tests::{endpoint, view};

    fn change(protocol: u16, row: &Endpoint, name: &str, aliases: &[&str]) -> EndpointChange {
        let mut view = view();
        view.cluster.as_mut().unwrap().protocol = protocol;
        let identity = Identity {
            name: name.to_owned(),
            ..Identity::default()
        };
        let aliases: Vec<String> = aliases.iter().map(|alias| (*alias).to_owned()).collect();
        let wanted = WantedNames::new(&view, row, &identity, &aliases);
        wanted.change(row, &identity, &wanted.candidates[0])
    }

    fn row(name: &str, aliases: &[&str], container: Option<&str>) -> Endpoint {
        Endpoint {
            name: name.to_owned(),
            aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
            labels: labels(container.map(|name| (CONTAINER_NAME, name)).as_slice()),
            kind: EndpointKind::Docker {
                endpoint: "585e92c6".to_owned(),
            },
            ..endpoint(9, 1, 1)
        }
    }

    #[test]
    fn converted_names_yield_to_the_originals() {
        let old = row("shop-db", &["db-shop-example", "mine"], None);
        let before_upgrade = change(11, &old, "shop_db", &["db.shop.example"]);
        assert_eq!(
            (before_upgrade.name, before_upgrade.aliases_add),
            (None, vec![])
        );
        let after = change(12, &old, "shop_db", &["db.shop.example"]);
        assert_eq!(after.name.as_deref(), Some("shop_db"));
        assert_eq!(after.aliases_add, ["db.shop.example"]);
        assert_eq!(after.aliases_remove, ["db-shop-example"]);
    }

    #[test]
    fn endpoint_is_renamed_only_with_its_container() {
        let chosen = row("chosen", &["cache"], Some("cache"));
        assert_eq!(
            change(12, &chosen, "cache", &["Cache"]),
            EndpointChange::default()
        );
        let renamed = change(12, &chosen, "queue", &[]);
        assert_eq!(renamed.name.as_deref(), Some("queue"));
        assert_eq!(renamed.aliases_remove, ["cache"]);
    }
}
