//! Runs Swarm's services on weft.
//!
//! ```text
//! docker ─▶ api ─▶ replicated workloads ◀─ leader (plans)
//!            │             │ feed                ▲ reports
//!            ▼             ▼                     │
//!          engine ◀───── executor ───────────────┘
//! ```

mod activity;
mod api;
mod backend;
mod beside;
mod deployments;
mod executor;
mod feed;
mod leader;
mod leftovers;
mod liveness;
mod output;
#[cfg(test)]
mod samples;
mod shared;
mod sockets;

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use tokio::net::UnixListener;
use weft_host::config::Config;
use weft_model::NodeId;
use weft_model::topic::Topic;

use self::shared::Shared;

pub use self::backend::{Departure, Frames, SwarmBackend};

/// This node's part in running services. Clones share it.
#[derive(Clone)]
pub struct Swarm(Arc<Shared>);

impl Swarm {
    /// Does nothing until [`Self::run`].
    pub fn new(backend: Arc<dyn SwarmBackend>, config: Config) -> Self {
        Self(Arc::new(Shared::new(backend, config)))
    }

    /// Plans, runs tasks and serves Docker's API, until it is dropped. Containers continue then.
    pub fn run(self, listeners: Vec<UnixListener>) -> BoxFuture<'static, ()> {
        // Before Docker starts containers. Its socket may not exist yet.
        let _ = sockets::share(&self.0.config);
        // A marker that remains is an empty file.
        let _ = api::forget_cuts(&self.0.config);
        let mut parts = vec![
            liveness::follow(self.0.clone()).boxed(),
            beside::report(self.0.clone()).boxed(),
            leader::lead(self.0.clone()).boxed(),
            leftovers::remove(self.0.clone()).boxed(),
            deployments::follow(self.0.clone()).boxed(),
            executor::run(self.0.clone()).boxed(),
            sockets::provide(self.0.clone()).boxed(),
            api::record(self.0.clone()).boxed(),
        ];
        parts.extend(
            listeners
                .into_iter()
                .map(|listener| api::serve(self.0.clone(), listener).boxed()),
        );
        select_all(parts).map(drop).boxed()
    }

    /// Answers another node's call of [`Topic::TaskDetails`].
    pub fn details(&self, caller: NodeId, body: &[u8]) -> Result<Vec<u8>, String> {
        feed::details(&self.0, caller, body)
    }

    /// Answers another node's call of [`Topic::TaskContainers`].
    pub async fn task_containers(&self) -> Result<Vec<u8>, String> {
        let found = weft_migrate::task_containers(&self.0.engine).await;
        feed::encode(&found.map_err(|error| error.to_string())?)
    }

    /// Returns the stream that another node requests.
    pub fn stream(&self, caller: NodeId, topic: Topic, body: &[u8]) -> Result<Frames, String> {
        match topic {
            Topic::Assignments => Ok(feed::assignments(self.0.clone(), caller)),
            Topic::TaskLogs => Ok(output::read(self.0.clone(), feed::decode(body)?)),
            _ => Err(format!("topic {topic:?} has no stream; send a call")),
        }
    }
}
