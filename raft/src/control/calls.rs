//! Carries calls and streams between the agents of two nodes, without reading their bodies.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout;
use weft_base::mutex::lock;
use weft_model::timing::Timing;
use weft_model::topic::Topic;
use weft_model::{Node, NodeId, Role, codec};
use weft_transport::identity::PeerIdentity;
use weft_transport::{CallError, FrameStream};

use super::ControlPlane;
use super::running::ActiveMembership;
use crate::wire::{Blob, Failure, Opening, Request, Response};

/// Answers other nodes. The caller is a member that may use the topic.
pub trait NodeHandler: Send + Sync + 'static {
    /// Returns the answer to a call, or the reason for a refusal.
    fn call(
        &self,
        caller: NodeId,
        topic: Topic,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>>;

    /// Returns the task that serves a stream, or the reason for a refusal.
    fn stream(&self, caller: NodeId, topic: Topic, body: Vec<u8>) -> Result<StreamTask, String>;
}

/// Serves an accepted stream.
pub type StreamTask = Box<dyn FnOnce(FrameStream) -> BoxFuture<'static, ()> + Send>;

/// Why another node did not serve a call or stream. The text may come from that node.
#[derive(Debug, thiserror::Error)]
pub enum NodeCallError {
    /// It did not respond in time.
    #[error("no response in time")]
    TimedOut,
    /// It cannot be reached.
    #[error("{0}")]
    Unreachable(String),
    /// It refused, or its answer is unusable.
    #[error("{0}")]
    Refused(String),
}

impl NodeCallError {
    fn unreachable(error: impl ToString) -> Self {
        Self::Unreachable(error.to_string())
    }

    fn of(response: Response) -> Self {
        Self::Refused(match response {
            Response::Failed(Failure::Undecodable(_)) => {
                "its version of weft does not support this request".to_owned()
            }
            Response::Failed(Failure::Unauthorised(why) | Failure::Other(why)) => why,
            Response::Failed(_) => "request refused".to_owned(),
            _ => "unexpected response".to_owned(),
        })
    }
}

impl From<CallError> for NodeCallError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::TimedOut { .. } => Self::TimedOut,
            error => Self::unreachable(error),
        }
    }
}

/// Shared slot for the handler, empty until one is set.
#[derive(Clone, Default)]
pub(super) struct HandlerSlot(Arc<Mutex<Option<Arc<dyn NodeHandler>>>>);

impl HandlerSlot {
    pub(super) fn set(&self, handler: Option<Arc<dyn NodeHandler>>) {
        *lock(&self.0) = handler;
    }

    fn for_caller(&self, caller: &PeerIdentity) -> Result<(Arc<dyn NodeHandler>, NodeId), String> {
        let PeerIdentity::Member { node, .. } = caller else {
            return Err("only cluster members may send this request".to_owned());
        };
        let handler = lock(&self.0)
            .clone()
            .ok_or("the agent is starting or stopping")?;
        Ok((handler, *node))
    }
}

impl fmt::Debug for HandlerSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HandlerSlot(..)")
    }
}

impl ControlPlane {
    /// Passes other nodes' calls and streams to `handler`, until [`shutdown`](Self::shutdown).
    pub fn serve_nodes(&self, handler: Arc<dyn NodeHandler>) {
        self.inner.handler.set(Some(handler));
    }

    /// Returns the timing, to which callers scale their timeouts.
    pub fn timing(&self) -> Timing {
        self.inner.config.timing
    }

    /// Calls the agent of another node.
    pub fn call(
        &self,
        node: NodeId,
        topic: Topic,
        body: Vec<u8>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, NodeCallError>> {
        Box::pin(async move {
            let (running, node) = self.other_node(node)?;
            let request = Request::Agent(topic, Blob(body));
            let response = if node.role == Role::Manager && !topic.is_rare() {
                running.ask(node.addr, node.id, &request, limit).await?
            } else {
                running.ask_once(&node, &request, limit).await?
            };
            match response {
                Response::Agent(body) => Ok(body.0),
                other => Err(NodeCallError::of(other)),
            }
        })
    }

    /// Opens a stream to the agent of another node. Returns once that agent has accepted it.
    pub fn open_stream(
        &self,
        node: NodeId,
        topic: Topic,
        body: Vec<u8>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<FrameStream, NodeCallError>> {
        let opening = async move {
            let (running, node) = self.other_node(node)?;
            let first = codec::encode(&Opening::Agent(topic, Blob(body)))
                .map_err(NodeCallError::unreachable)?;
            let at = node.addr;
            let transport = &running.transport;
            let mut stream = if topic.is_paced_by_client() || topic.is_paced_by_agents() {
                transport
                    .open_bulk(at, node.id, topic, first, limit)
                    .await?
            } else {
                transport.open(at, Some(node.id), first, limit).await?
            };
            let answer = stream.recv().await.map_err(NodeCallError::unreachable)?;
            match codec::decode(&answer.unwrap_or_default()).map_err(NodeCallError::unreachable)? {
                Response::Done => Ok(stream),
                other => Err(NodeCallError::of(other)),
            }
        };
        Box::pin(async move {
            timeout(limit, opening)
                .await
                .unwrap_or(Err(NodeCallError::TimedOut))
        })
    }

    fn other_node(&self, id: NodeId) -> Result<(Arc<ActiveMembership>, Arc<Node>), NodeCallError> {
        let running = self.inner.member().map_err(NodeCallError::unreachable)?;
        // This node would take its own call for that of a copy.
        match self.with_view(|view| view.nodes.get(&id).cloned()) {
            Some(node) if id != running.node => Ok((running, node)),
            _ => Err(NodeCallError::Unreachable(format!(
                "{id} is not another node of the cluster"
            ))),
        }
    }
}

impl ActiveMembership {
    /// Answers an authorised call.
    pub(super) async fn answer_call(
        &self,
        caller: PeerIdentity,
        topic: Topic,
        body: Blob,
    ) -> Response {
        let answer = async {
            let (handler, node) = self.handler.for_caller(&caller)?;
            handler.call(node, topic, body.0).await
        };
        match answer.await {
            Ok(body) => Response::Agent(Blob(body)),
            Err(why) => Response::Failed(Failure::Other(why)),
        }
    }

    /// Authorises a stream like a call, and serves it.
    pub(super) async fn serve_stream(
        &self,
        caller: PeerIdentity,
        from: SocketAddr,
        topic: Topic,
        body: Blob,
        mut stream: FrameStream,
    ) {
        let allowed = self.admit_request(&caller, from, &Request::Agent(topic, Blob(Vec::new())));
        let task = allowed.and_then(|()| {
            self.handler
                .for_caller(&caller)
                .and_then(|(handler, node)| handler.stream(node, topic, body.0))
                .map_err(|why| Response::Failed(Failure::Other(why)))
        });
        let answer = codec::encode(task.as_ref().err().unwrap_or(&Response::Done));
        match (stream.send(answer.unwrap_or_default()).await, task) {
            (Ok(()), Ok(task)) => task(stream).await,
            _ => stream.finish(),
        }
    }

    /// Sends a request over a connection of its own.
    pub(super) async fn ask_once(
        &self,
        node: &Node,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        let malformed = |error: codec::CodecError| CallError::Malformed {
            to: node.addr,
            reason: error.to_string(),
        };
        let body = codec::encode(request).map_err(malformed)?;
        let call = self.transport.call_once(node.addr, node.id, body, timeout);
        codec::decode(&call.await?).map_err(malformed)
    }
}
