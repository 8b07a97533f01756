//! Client of a session.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use weft_api::types::Warning;
use weft_model::{NodeId, NodeStatus};

use crate::{Channel, Observer, Scope};

/// Time limit of this node's own responses, which no network delays or loses.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(15);

/// A session on one node. The first request opens it, and a failure ends it.
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) is_local: bool,
    /// Whether the node is down or has not responded to the last request.
    pub(crate) is_silent: bool,
    observer: Observer,
    channel: Option<Box<dyn Channel>>,
}

impl Peer {
    pub(crate) fn new(observer: &Observer, scope: &Scope, node: NodeId) -> Self {
        Self {
            node,
            name: scope.name(node),
            is_local: node == scope.this,
            is_silent: false,
            observer: observer.clone(),
            channel: None,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.channel.is_some()
    }

    pub(crate) async fn ask<T: DeserializeOwned>(
        &mut self,
        request: &impl Serialize,
        limit: Duration,
    ) -> Result<T, Warning> {
        let limit = if self.is_local {
            LOCAL_TIMEOUT
        } else {
            self.observer.backend.scaled(limit)
        };
        self.is_silent = true;
        let response = timeout(limit, self.exchange(request)).await;
        let response = response.unwrap_or_else(|_| Err(anyhow!("the node does not respond")));
        let decoded = response.and_then(|bytes| {
            serde_json::from_slice::<Result<T, String>>(&bytes)?.map_err(anyhow::Error::msg)
        });
        decoded.map_err(|error| {
            self.channel = None;
            self.warning(error.to_string())
        })
    }

    pub(crate) fn warning(&self, message: String) -> Warning {
        Warning::new(Some(self.name.clone()), message)
    }

    async fn exchange(&mut self, request: &impl Serialize) -> Result<Vec<u8>> {
        let channel = match self.channel.take() {
            Some(channel) => channel,

            None => {
                let row = self
                    .observer
                    .plugin()
                    .with_view(|view| view.nodes.get(&self.node).cloned());
                let is_down = row
                    .as_ref()
                    .is_some_and(|row| row.status == NodeStatus::Down);
                ensure!(self.is_local || !is_down, "the node is down");
                let opened = self.observer.backend.connect(self.node).await;
                self.is_silent = opened.is_ok();
                opened?
            }
        };
        let response = self
            .channel
            .insert(channel)
            .exchange(serde_json::to_vec(request)?)
            .await?;
        self.is_silent = false;
        Ok(response)
    }
}
