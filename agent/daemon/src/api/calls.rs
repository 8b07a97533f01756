//! Answers the agents of other nodes.

use anyhow::ensure;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use weft_model::codec::{decode, encode};
use weft_model::topic::Topic;
use weft_model::{NodeId, Role, View};
use weft_raft::control::{NodeHandler, StreamTask};

use super::daemon::Daemon;

impl NodeHandler for Daemon {
    fn call(
        &self,
        caller: NodeId,
        topic: Topic,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(
            self.answer(caller, topic, body)
                .map_err(|error| error.to_string()),
        )
    }

    fn stream(&self, _: NodeId, topic: Topic, _: Vec<u8>) -> Result<StreamTask, String> {
        Err(format!("topic {topic:?} has no stream; send a call"))
    }
}

impl Daemon {
    async fn answer(&self, caller: NodeId, topic: Topic, body: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        Ok(match topic {
            Topic::OwnNumbers => encode(&self.own_numbers(Some(decode(&body)?)).await)?,
            Topic::ServiceNumbers => {
                let role = self.control.member()?.role;
                ensure!(role == Role::Manager, "this node is not a manager");
                encode(&self.gather(decode(&body)?, caller).await)?
            }
            Topic::Assignments | Topic::TaskDetails | Topic::TaskLogs => {
                anyhow::bail!("this node runs no tasks")
            }
            Topic::TestTunnel => {
                let address = |view: &View| Some(view.nodes.get(&caller)?.data_path_addr);
                let peer = self.control.with_view(address);
                encode(&peer.and_then(|peer| self.tunnels.answer(peer)))?
            }
        })
    }
}
