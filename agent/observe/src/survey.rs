//! Asks nodes for the facts about their containers that the cluster's state lacks.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use weft_api::plugin::Inventory;
use weft_api::types::ApiError;
use weft_base::mutex::lock;
use weft_model::{NodeId, Revision, View};
use weft_policy::survey::{NodeSurvey, Surveys};

use crate::peer::Peer;
use crate::{Observer, Scope};

const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which a survey answers further requests, unless a row or container has changed.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// The request of a session.
#[derive(Serialize, Deserialize)]
pub(crate) enum SurveyStep {
    Survey,
}

#[derive(Default)]
pub(crate) struct SurveyCache(Mutex<Option<CachedSurvey>>);

struct CachedSurvey {
    survey: Arc<NodeSurvey>,
    revision: Revision,
    inventory: Arc<Inventory>,
    at: Instant,
}

impl Observer {
    /// Returns the surveys of all nodes that answer, and adds their stand-ins to a view.
    ///
    /// # Errors
    /// If this node is in no cluster.
    pub async fn survey_all(&self, view: &mut View) -> Result<Surveys, ApiError> {
        let this = self
            .plugin()
            .local_node()
            .ok_or_else(ApiError::not_member)?;
        let nodes = view.nodes.keys().copied().collect();
        let mut scope = Scope::new(this, std::mem::take(view));
        self.survey(&mut scope, &nodes).await;
        *view = scope.view;
        Ok(scope.surveys)
    }

    /// Adds the surveys of those of `nodes` that this node may observe, and that answer.
    pub(crate) async fn survey(&self, scope: &mut Scope, nodes: &BTreeSet<NodeId>) {
        let permitted = nodes.iter().filter(|node| scope.includes(**node));
        let peers = Vec::from_iter(permitted.map(|node| Peer::new(self, scope, *node)));
        let asking = peers.into_iter().map(|mut peer| async move {
            Some((
                peer.node,
                peer.ask(&SurveyStep::Survey, NODE_TIMEOUT).await.ok()?,
            ))
        });
        for (node, survey) in join_all(asking).await.into_iter().flatten() {
            scope.surveys.add(&mut scope.view, node, survey);
        }
    }

    /// Answers for this node. Blocks.
    pub(crate) fn own_survey(&self) -> Result<Arc<NodeSurvey>> {
        let (plugin, mut cache) = (self.plugin(), lock(&self.state.survey.0));
        let (revision, inventory) = (
            plugin.with_view(|view| view.revision),
            plugin.inventory().borrow().clone(),
        );
        if let Some(known) = cache.as_ref().filter(|it| it.at.elapsed() < CACHE_TIME)
            && known.revision == revision
            && Arc::ptr_eq(&known.inventory, &inventory)
        {
            return Ok(known.survey.clone());
        }
        let this = plugin.local_node().context("the node is in no cluster")?;
        let survey = Arc::new(
            self.state
                .enforcer
                .survey(&plugin.with_view(View::clone), this)?,
        );
        *cache = Some(CachedSurvey {
            survey: survey.clone(),
            revision,
            inventory,
            at: Instant::now(),
        });
        Ok(survey)
    }
}
