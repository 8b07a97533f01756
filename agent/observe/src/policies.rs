//! Asks nodes about the effects of a policy on their containers.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use weft_api::types::{Advice, ApiError, Warning};
use weft_model::{Change, Id, NodeId, View};

use crate::Observer;
use crate::peer::Peer;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// Connections that one node lists.
const CONNECTIONS_MAX: usize = 200;

/// A question about one policy.
#[derive(Debug, Serialize, Deserialize)]
pub struct PolicyQuery {
    /// Its ID.
    pub policy: Id,
    /// In a dry run, the change to assume.
    pub proposal: Option<Change>,
}

/// The effects of a policy that only nodes know.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PolicyEffects {
    /// Traffic that it cannot filter, and nodes that have not answered.
    pub warnings: Vec<Warning>,
    /// Open connections that the proposal would end.
    pub connections: BTreeSet<String>,
}

impl Observer {
    /// Asks those of `nodes` that this node may observe.
    ///
    /// # Errors
    /// If this node is in no cluster.
    pub async fn policy_effects(
        &self,
        query: &PolicyQuery,
        nodes: &BTreeSet<NodeId>,
    ) -> Result<PolicyEffects, ApiError> {
        let (scope, mut all) = (&self.scope().await?, PolicyEffects::default());
        if !nodes.iter().all(|node| scope.includes(*node)) {
            all.warnings.push(Warning::new(None, scope.restriction()));
        }
        let permitted = nodes.iter().filter(|node| scope.includes(**node));
        let asking = permitted.map(|node| async move {
            let mut peer = Peer::new(self, scope, *node);
            (
                peer.ask::<PolicyEffects>(query, NODE_TIMEOUT).await,
                peer.is_silent,
            )
        });
        for (answer, is_silent) in join_all(asking).await {
            match answer {
                Ok(effects) => {
                    all.warnings.extend(effects.warnings);
                    all.connections.extend(effects.connections);
                }
                Err(mut warning) => {
                    if is_silent {
                        warning.message +=
                            "; it keeps its former rules until its agent reaches a manager";
                    }
                    all.warnings.push(warning);
                }
            }
        }
        Ok(all)
    }

    /// Answers for this node. Blocks.
    pub(crate) fn own_policy_effects(&self, query: &PolicyQuery) -> Result<PolicyEffects> {
        let this = self
            .plugin()
            .local_node()
            .context("the node is in no cluster")?;
        let mut view = self.plugin().with_view(View::clone);
        let name = view.nodes.get(&this).map(|row| row.name.clone());
        let mut connections = BTreeSet::new();
        if let Some(change) = &query.proposal {
            view.apply(view.revision + 1, std::slice::from_ref(change));
            connections = self.state.enforcer.closed_connections(&view, this)?;
        }
        let gaps = self.state.enforcer.gaps_of(&view, this, query.policy)?;
        let warning = |gap: &Advice| Warning::advised(name.clone(), gap);
        let mut warnings = Vec::from_iter(gaps.iter().map(warning));
        if connections.len() > CONNECTIONS_MAX {
            let count = connections.len();
            let text = format!("only {CONNECTIONS_MAX} of {count} connections are listed");
            warnings.push(Warning::new(name, text));
        }
        Ok(PolicyEffects {
            warnings,
            connections: connections.into_iter().take(CONNECTIONS_MAX).collect(),
        })
    }
}
