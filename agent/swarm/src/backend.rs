//! What services and tasks need from the daemon.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::sync::watch;
use weft_api::ApiFuture;
use weft_api::plugin::PluginBackend;
use weft_api::types::Event;
use weft_base::session::Session;
use weft_model::command::NodeChange;
use weft_model::topic::Topic;
use weft_model::workload::{WorkloadCommand, Workloads};
use weft_model::{Endpoint, EndpointId, NodeId};

/// Frames of a stream between nodes. An error breaks the stream.
pub type Frames = BoxStream<'static, Result<Vec<u8>, String>>;

/// Predicate for lost nodes. A drain waits for a node that is down, unless the node is lost.
pub type IsLost<'a> = &'a (dyn Fn(NodeId) -> bool + Sync);

/// Progress of a node that leaves its cluster or shuts down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Departure {
    /// It does not leave.
    #[default]
    Staying,
    /// Its host shuts down, and its stateless tasks move first.
    Evacuating,
    /// The daemon waits for its tasks to stop.
    Stopping,
    /// They have stopped, or Docker cannot stop them.
    Stopped,
}

/// A [`PluginBackend`] with access to workloads and to other nodes.
pub trait SwarmBackend: PluginBackend {
    /// Returns the workloads; `None` unless this node is a manager with its own copy.
    fn workloads(&self) -> Option<Arc<Workloads>>;
    /// Returns the leader, as far as this node knows.
    fn leader(&self) -> Option<NodeId>;
    /// Whether this node leads.
    fn is_leader(&self) -> bool;
    /// Commits a command, and waits until this node has it. Returns warnings about new published ports.
    fn submit(&self, command: WorkloadCommand) -> ApiFuture<'_, Vec<String>>;
    /// Records facts about this host in its node's row.
    fn report_node(&self, node: NodeId, change: NodeChange) -> ApiFuture<'_, ()>;
    /// Takes an endpoint out of its service, waits for all nodes that are not lost, and then for its connections.
    fn drain<'a>(&'a self, row: &'a Endpoint, is_lost: IsLost<'a>) -> ApiFuture<'a, ()>;
    /// Takes endpoints of any node out of their services, without waiting.
    fn withdraw(&self, endpoints: &[EndpointId]) -> ApiFuture<'_, ()>;
    /// Returns the MTU of endpoints whose tunnels cross an underlay with this MTU.
    fn tunnel_mtu(&self, underlay_mtu: u32, is_encrypted: bool) -> Option<u32>;
    /// Returns whether this node leaves.
    fn departure(&self) -> &watch::Sender<Departure>;
    /// Makes the listeners of Docker's API outlive this agent.
    fn keep_sockets(&self);
    /// Runs a session, if possible in a process that outlives this agent.
    fn relay(&self, session: Session) -> BoxFuture<'_, ()>;
    /// Calls another node.
    fn call(&self, node: NodeId, topic: Topic, body: Vec<u8>) -> ApiFuture<'_, Vec<u8>>;
    /// Opens a stream from another node.
    fn open(&self, node: NodeId, topic: Topic, body: Vec<u8>) -> ApiFuture<'_, Frames>;
    /// Like [`Self::open`], and sends frames too.
    fn connect(
        &self,
        node: NodeId,
        topic: Topic,
        body: Vec<u8>,
        outgoing: Frames,
    ) -> ApiFuture<'_, Frames>;
    /// Adds an event to this node's history.
    fn record(&self, event: Event);
}
