//! Gives an endpoint the names of its container, for all runtimes.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_api::name::{self, similar_names, with_suffix};
use weft_api::plugin::{ContainerNames, RefusedName, is_refusal, new_labels};
use weft_api::types::{ApiError, ErrorCode};
use weft_lb::dns::pod_name;
use weft_model::command::{EndpointChange, EndpointSpec};
use weft_model::name::is_alias;
use weft_model::{
    CONTAINER, CONTAINER_NAME, Endpoint, EndpointId, EndpointIndex, EndpointKind, LABEL_DIGEST,
    Labels, NetworkId, NodeId, POD_NAMESPACE, REPLICA_SET, Role, ServiceId, View,
};
use weft_runtimes::container;

use super::attach::{create, remove_predecessor};
use super::daemon::Daemon;

/// The parts of a new or existing endpoint that its names depend on.
struct Subject<'a> {
    network: NetworkId,
    node: NodeId,
    service: Option<ServiceId>,
    labels: &'a Labels,
    kind: &'a EndpointKind,
}

/// Names that a container should have on one network.
#[derive(Debug)]
struct WantedNames {
    /// Names for the endpoint, in order of preference.
    candidates: Vec<String>,
    /// The container's own name.
    own: String,
    /// All names that should resolve to it.
    all: Vec<String>,
    /// Its names that pods of other namespaces have.
    yielded: Vec<String>,
    replica_set: Option<String>,
    digest: Option<String>,
}

impl Daemon {
    /// Creates an endpoint with all names of its container, or else with the best free one. [`Self::name`] adds the
    /// rest.
    pub(super) async fn create_named(
        &self,
        mut spec: EndpointSpec,
        names: &ContainerNames,
    ) -> Result<Arc<Endpoint>, ApiError> {
        let subject = Subject {
            network: spec.network,
            node: spec.node,
            service: spec.service,
            labels: &spec.labels,
            kind: &spec.kind,
        };
        let wanted = self
            .control
            .with_index(|view, index| WantedNames::new(view, index, &subject, names));
        spec.labels
            .extend(wanted.replica_set.map(|set| (REPLICA_SET.to_owned(), set)));
        let whole = wanted.candidates.first().map(|name| {
            let mut aliases = wanted.all;
            aliases.retain(|alias| !alias.eq_ignore_ascii_case(name));
            (name.clone(), aliases)
        });
        let alone = wanted.candidates.into_iter().map(|name| (name, Vec::new()));
        let mut attempts: Vec<_> = whole.into_iter().chain(alone).collect();
        // Without aliases, the first two are equal.
        attempts.dedup();
        for (name, aliases) in attempts {
            remove_predecessor(self, (spec.network, &name), &spec.attachment.boot_id).await?;
            let attempt = EndpointSpec {
                name,
                aliases,
                ..spec.clone()
            };
            match create(self, attempt).await {
                Err(error) if error.code == ErrorCode::Conflict => {}
                created => return created,
            }
        }
        create(self, spec).await
    }

    /// Gives an endpoint the names of its container. Returns those that the cluster refuses.
    ///
    /// If the container's name is taken in the network, the endpoint gets a longer one and the name as an alias.
    pub(crate) async fn name(
        &self,
        id: EndpointId,
        names: &ContainerNames,
    ) -> Result<Vec<RefusedName>, ApiError> {
        let mut row = self.as_plugin().row(id)?;
        let wanted = self
            .control
            .with_index(|view, index| WantedNames::of(view, index, &row, names));
        let first = wanted.candidates.first().unwrap_or(&row.name).clone();
        let whole = wanted.change(&row, &first);
        if whole.name.is_some() {
            let boot_id =
                container::boot_id().map_err(|error| ApiError::failed(error.to_string()))?;
            remove_predecessor(self, (row.network, &first), &boot_id).await?;
        }
        match self.as_plugin().change(&row, whole).await {
            Err(error) if is_refusal(&error) => {}
            changed => return changed.map(|_| Vec::new()),
        }
        // Some name is taken. Every other one must still resolve.
        for name in &wanted.candidates {
            let renamed = EndpointChange {
                aliases_add: Vec::new(),
                ..wanted.change(&row, name)
            };
            match self.as_plugin().change(&row, renamed).await {
                Err(error) if is_refusal(&error) => {}
                changed => {
                    row = changed?;
                    break;
                }
            }
        }
        self.add_aliases(&row, wanted.change(&row, &row.name).aliases_add)
            .await
    }

    /// Adds aliases one by one. Returns those that the cluster refuses.
    pub(crate) async fn add_aliases(
        &self,
        row: &Arc<Endpoint>,
        aliases: Vec<String>,
    ) -> Result<Vec<RefusedName>, ApiError> {
        let mut refused = Vec::new();
        for alias in aliases {
            let added = EndpointChange {
                aliases_add: vec![alias.clone()],
                ..EndpointChange::default()
            };
            match self.as_plugin().change(row, added).await {
                Err(error) if is_refusal(&error) => refused.push((alias, error)),
                changed => drop(changed?),
            }
        }
        Ok(refused)
    }
}

impl WantedNames {
    fn of(view: &View, index: &EndpointIndex, row: &Endpoint, names: &ContainerNames) -> Self {
        let subject = Subject {
            network: row.network,
            node: row.node,
            service: row.service,
            labels: &row.labels,
            kind: &row.kind,
        };
        let mut wanted = Self::new(view, index, &subject, names);
        if row.labels.get(CONTAINER_NAME) == Some(&wanted.own) || has(&wanted.candidates, &row.name)
        {
            wanted.candidates = vec![row.name.clone()];
        }
        wanted
    }

    fn new(
        view: &View,
        index: &EndpointIndex,
        subject: &Subject<'_>,
        names: &ContainerNames,
    ) -> Self {
        let node = view.nodes.get(&subject.node);
        let own = name::to_alias(&names.name).unwrap_or_default();
        let texts = [&names.name].into_iter().chain(&names.aliases);
        let mut all: Vec<String> = texts.filter_map(|text| name::to_alias(text)).collect();
        let mut base = name::to_name(&names.name);
        let mut yielded = Vec::new();
        if let Some(namespace) = subject.labels.get(POD_NAMESPACE) {
            let rows = index.endpoints(subject.network);
            let strangers = rows.filter(|row| {
                row.labels
                    .get(POD_NAMESPACE)
                    .is_some_and(|it| it != namespace)
            });
            yielded.extend(
                strangers
                    .flat_map(Endpoint::names)
                    .filter(|name| has(&all, name))
                    .cloned(),
            );
            if has(&yielded, &own) {
                base = base.and_then(|name| with_suffix(&name, &name::to_label(namespace)?));
            }
            let qualified = pod_name(&own, namespace);
            all.extend(is_alias(&qualified).then_some(qualified));
        }
        // A worker may not give its container the name of a shared service, which leads to the container anyway.
        let is_worker = node.is_some_and(|node| node.role == Role::Worker);
        let service = subject
            .service
            .and_then(|id| view.services.get(&id))
            .filter(|_| is_worker);
        let skipped = yielded.iter().chain(service.map(|row| &row.name));
        let mut seen: BTreeSet<String> = skipped.map(|name| name.to_ascii_lowercase()).collect();
        all.retain(|name| seen.insert(name.to_ascii_lowercase()));
        let id = match subject.kind {
            EndpointKind::Docker { endpoint } => Some(endpoint),
            _ => subject.labels.get(CONTAINER),
        };
        let candidates = match (base, id, node) {
            (Some(name), Some(id), Some(node)) => similar_names(&name, &node.name, id),
            _ => Vec::new(),
        };
        Self {
            candidates: candidates
                .iter()
                .filter_map(|text| name::to_name(text))
                .collect(),
            own,
            all,
            yielded,
            replica_set: names.replica_set.clone(),
            digest: names.digest.clone(),
        }
    }

    /// Returns the change that gives an endpoint this name, and the other names as aliases.
    fn change(&self, row: &Endpoint, name: &String) -> EndpointChange {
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
        stale.extend_from_slice(&self.yielded);
        let is_stale = |alias: &&String| has(&stale, alias) && !has(&self.all, alias);
        // Other runtimes do not report a new name.
        let follows_name = matches!(row.kind, EndpointKind::Docker { .. });
        let labels = [
            (CONTAINER_NAME, follows_name.then_some(&self.own)),
            (REPLICA_SET, self.replica_set.as_ref()),
            (LABEL_DIGEST, self.digest.as_ref()),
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

fn has(names: &[String], wanted: &str) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(wanted))
}

#[cfg(test)]
mod tests {
    use weft_model::samples::{endpoint, view};

    use super::*;

    fn change(row: &Endpoint, name: &str, aliases: &[&str]) -> EndpointChange {
        let view = view();
        let names = ContainerNames {
            name: name.to_owned(),
            aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
            ..ContainerNames::default()
        };
        let wanted = WantedNames::of(&view, &EndpointIndex::of(&view), row, &names);
        wanted.change(row, &wanted.candidates[0])
    }

    fn row(name: &str, aliases: &[&str], container: Option<&str>) -> Endpoint {
        Endpoint {
            name: name.to_owned(),
            aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
            labels: Labels::from_iter(
                container.map(|name| (CONTAINER_NAME.to_owned(), name.to_owned())),
            ),
            kind: EndpointKind::Docker {
                endpoint: "585e92c6".to_owned(),
            },
            ..endpoint(9, 1, 1)
        }
    }

    #[test]
    fn converted_names_yield_to_the_originals() {
        let old = row("shop-db", &["db-shop-example", "mine"], None);
        let after = change(&old, "shop_db", &["db.shop.example"]);
        assert_eq!(after.name.as_deref(), Some("shop_db"));
        assert_eq!(after.aliases_add, ["db.shop.example"]);
        assert_eq!(after.aliases_remove, ["db-shop-example"]);
    }

    #[test]
    fn endpoint_is_renamed_only_with_its_container() {
        let chosen = row("chosen", &["cache"], Some("cache"));
        assert_eq!(
            change(&chosen, "cache", &["Cache"]),
            EndpointChange::default()
        );
        let renamed = change(&chosen, "queue", &[]);
        assert_eq!(renamed.name.as_deref(), Some("queue"));
        assert_eq!(renamed.aliases_remove, ["cache"]);
    }
}
