//! Carries the sessions of traces, flows and captures between nodes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use weft_api::ApiFuture;
use weft_api::types::NodePath;
use weft_model::topic::Topic;
use weft_model::{NodeId, Role, View};
use weft_observe::{Channel, ObserveBackend, Observer, Session};
use weft_transport::FrameStream;

use super::daemon::Daemon;
use super::swarm::OPEN_TIMEOUT;

impl Daemon {
    pub(crate) fn observer(&self) -> Observer {
        Observer::new(Arc::new(self.clone()), self.observed.clone())
    }

    /// Answers another node while it is a manager.
    pub(super) async fn serve_session(self, caller: NodeId, mut stream: FrameStream) {
        let mut session = Session::new(self.observer());
        let is_manager = |view: &View| {
            view.nodes
                .get(&caller)
                .is_some_and(|row| row.role == Role::Manager)
        };
        while let Ok(Some(request)) = stream.recv().await
            && self.control.with_view(is_manager)
            && let Ok(response) = session.exchange(request.into()).await
            && stream.send(response).await.is_ok()
        {}
    }
}

impl ObserveBackend for Daemon {
    fn full_view(&self) -> ApiFuture<'_, (NodeId, View)> {
        Box::pin(async {
            Ok((
                self.this()?,
                self.everything().await?.with_view(View::clone),
            ))
        })
    }

    fn connect(&self, node: NodeId) -> BoxFuture<'_, Result<Box<dyn Channel>>> {
        if self.this() == Ok(node) {
            return Box::pin(async {
                Ok(Box::new(Session::new(self.observer())) as Box<dyn Channel>)
            });
        }
        let opening =
            self.control
                .open_stream(node, Topic::Observe, Vec::new(), self.scaled(OPEN_TIMEOUT));
        Box::pin(async { Ok(Box::new(RemoteSession(opening.await?)) as Box<dyn Channel>) })
    }

    fn relayed_paths(&self, nodes: Vec<NodeId>) -> BoxFuture<'_, Vec<NodePath>> {
        Box::pin(async move { Self::relayed_paths(self, &nodes).await })
    }

    fn scaled(&self, timeout: Duration) -> Duration {
        self.control.timing().scaled(timeout)
    }
}

struct RemoteSession(FrameStream);

impl Channel for RemoteSession {
    fn exchange(&mut self, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(async {
            self.0.send(request).await?;
            Ok(self
                .0
                .recv()
                .await?
                .context("the node has ended the session")?
                .into())
        })
    }
}
