//! Traffic statistics of a service's backends, collected on demand from the nodes that count them. They are
//! not part of the replicated state, which would change with every packet.
//!
//! A manager asks the nodes; a worker asks a manager, which does the same. Timeouts are short, and backends
//! of nodes that do not answer are reported as unknown.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};
use weft_base::mutex;
use weft_model::{
    BackendNumbers, EndpointId, Node, NodeId, NodeStatus, NumbersOf, Role, ServiceId, codec,
};

use super::running::ActiveMembership;
use crate::transport::CallError;
use crate::wire::{Failure, Request, Response};

/// Time limit for a node to read its counters.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for all nodes.
const ALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit of a worker's request to a manager, which waits for the other nodes.
const MANAGER_TIMEOUT: Duration = Duration::from_millis(2500);
/// Time limit for a worker to find a manager that answers.
const WORKER_TIMEOUT: Duration = Duration::from_secs(4);
/// Nodes that are queried concurrently.
const AT_A_TIME: usize = 32;
/// Statistics requests that a manager gathers concurrently. A node closes the oldest of more than eight
/// connections from one peer.
pub(super) const GATHERINGS: usize = 4;
/// Longest error message that is repeated from another node, in characters.
const REASON_MAX: usize = 200;

/// Answers other nodes' questions about the local kernel.
pub trait NumbersSource: Send + Sync + 'static {
    /// Returns the statistics of a service's backends on this node.
    fn numbers(&self, service: ServiceId) -> BoxFuture<'static, NumbersOf>;

    /// Sends test packets through the tunnel to another node. Returns whether such packets of that node have
    /// arrived in the last seconds; `None` if unknown.
    fn test_tunnel(&self, _node: NodeId) -> BoxFuture<'static, Option<bool>> {
        Box::pin(async { None })
    }
}

/// Shared slot for the source, empty until one is set.
#[derive(Clone, Default)]
pub(super) struct SourceSlot(Arc<Mutex<Option<Arc<dyn NumbersSource>>>>);

impl SourceSlot {
    pub(super) fn set(&self, source: Option<Arc<dyn NumbersSource>>) {
        *mutex::lock(&self.0) = source;
    }

    fn get(&self) -> Option<Arc<dyn NumbersSource>> {
        let source = mutex::lock(&self.0);
        source.clone()
    }

    async fn read(&self, service: ServiceId) -> NumbersOf {
        match self.get() {
            Some(source) => source.numbers(service).await,
            None => NumbersOf::new(),
        }
    }

    pub(super) async fn test_tunnel(&self, node: NodeId) -> Option<bool> {
        self.get()?.test_tunnel(node).await
    }
}

impl fmt::Debug for SourceSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SourceSlot(..)")
    }
}

impl ActiveMembership {
    /// Returns the statistics of a service's backends on all other nodes.
    pub(super) async fn others_numbers(&self, service: ServiceId) -> NumbersOf {
        let own = self.node;
        match self.role() {
            Role::Manager => self.gather(service, own).await,
            Role::Worker => self.ask_a_manager(service, own).await,
        }
    }

    /// Returns the statistics from this node's kernel.
    pub(super) async fn own_numbers(&self, service: ServiceId) -> NumbersOf {
        self.numbers.read(service).await
    }

    /// Collects the statistics of a service's backends from all nodes except one.
    pub(super) async fn gather(&self, service: ServiceId, except: NodeId) -> NumbersOf {
        let deadline = Instant::now() + self.timing.scaled(ALL_TIMEOUT);
        let members = self.members_elsewhere(service, except);
        let Ok(Ok(_room)) = timeout_at(deadline, self.gatherings.acquire()).await else {
            let busy = "too many statistics requests at once";
            return unknown(members.into_iter().flat_map(|(_, ids)| ids), busy);
        };
        let asked = members.into_iter().map(|(node, ids)| async move {
            let answer = match &node {
                Some(node) => self.numbers_on(node, service, deadline).await,
                None => Err("the endpoint's node was removed".to_owned()),
            };
            match answer {
                Ok(mut found) => ids
                    .into_iter()
                    .map(|id| (id, found.remove(&id).unwrap_or_else(uncounted)))
                    .collect(),
                Err(why) => unknown(ids, &why),
            }
        });
        let answers: Vec<NumbersOf> = stream::iter(asked)
            .buffer_unordered(AT_A_TIME)
            .collect()
            .await;
        answers.into_iter().flatten().collect()
    }

    async fn numbers_on(
        &self,
        node: &Node,
        service: ServiceId,
        deadline: Instant,
    ) -> Result<NumbersOf, String> {
        let name = &node.name;
        let deadline = deadline.min(Instant::now() + self.timing.scaled(NODE_TIMEOUT));
        if node.id == self.node {
            let read = timeout_at(deadline, self.own_numbers(service)).await;
            return read.map_err(|_| format!("node {name} did not read its statistics in time"));
        }
        if node.status == NodeStatus::Down {
            return Err(format!("node {name} is down"));
        }
        let request = Request::OwnNumbers(service);
        let left = deadline.saturating_duration_since(Instant::now());
        let answer = match node.role {
            Role::Manager => self.ask(node.addr, node.id, &request, left).await,
            // Too rare to keep a connection for.
            Role::Worker => self.ask_once(node, &request, left).await,
        };
        match answer {
            Ok(Response::Numbers(numbers)) => Ok(numbers.into_iter().map(bounded).collect()),
            Ok(Response::Failed(failure)) => Err(format!("node {name}: {}", reason(&failure))),
            Ok(_) => Err(format!("node {name} sent an unexpected response")),
            Err(CallError::TimedOut { .. }) => Err(format!("node {name} did not respond in time")),
            Err(error) => Err(shortened(&format!("node {name} does not respond: {error}"))),
        }
    }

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

    /// Asks one manager after another, the leader first.
    async fn ask_a_manager(&self, service: ServiceId, own: NodeId) -> NumbersOf {
        let deadline = Instant::now() + self.timing.scaled(WORKER_TIMEOUT);
        let leader = self.leader().map(|leader| (leader.node, leader.addr));
        let others = self.managers().into_iter();
        let others = others.filter(|(node, _)| Some(*node) != leader.map(|(leader, _)| leader));
        let mut why = "no known manager".to_owned();
        for (node, addr) in leader.into_iter().chain(others) {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let request = Request::ServiceNumbers(service);
            let wait = left.min(self.timing.scaled(MANAGER_TIMEOUT));
            match self.ask(addr, node, &request, wait).await {
                Ok(Response::Numbers(numbers)) => {
                    return numbers.into_iter().map(bounded).collect();
                }
                Ok(Response::Failed(failure)) => why = reason(&failure),
                Ok(_) => why = "unexpected response".to_owned(),
                Err(error) => why = shortened(&error.to_string()),
            }
        }
        let members = self.members_elsewhere(service, own).into_iter();
        let why = format!("cannot get statistics from a manager: {why}");
        unknown(members.flat_map(|(_, ids)| ids), &why)
    }

    /// Returns the nodes with backends of a service, except one, and those backends.
    fn members_elsewhere(
        &self,
        service: ServiceId,
        except: NodeId,
    ) -> Vec<(Option<Arc<Node>>, Vec<EndpointId>)> {
        self.hub.with_view(|view| {
            let mut members: BTreeMap<NodeId, Vec<EndpointId>> = BTreeMap::new();
            let rows = view.endpoints.values();
            for row in rows.filter(|row| row.service == Some(service) && row.node != except) {
                members.entry(row.node).or_default().push(row.id);
            }
            let members = members.into_iter();
            members
                .map(|(node, ids)| (view.nodes.get(&node).cloned(), ids))
                .collect()
        })
    }
}

fn unknown(ids: impl IntoIterator<Item = EndpointId>, why: &str) -> NumbersOf {
    ids.into_iter()
        .map(|id| (id, Err(why.to_owned())))
        .collect()
}

fn uncounted() -> Result<BackendNumbers, String> {
    Err("no statistics for this endpoint yet".to_owned())
}

fn bounded(
    (id, numbers): (EndpointId, Result<BackendNumbers, String>),
) -> (EndpointId, Result<BackendNumbers, String>) {
    (id, numbers.map_err(|why| shortened(&why)))
}

fn shortened(text: &str) -> String {
    let clean = text.chars().filter(|c| !c.is_control());
    clean.take(REASON_MAX).collect()
}

fn reason(failure: &Failure) -> String {
    match failure {
        Failure::Undecodable(_) => "its version of weft does not support this request".to_owned(),
        Failure::Unauthorised(why) | Failure::Other(why) => shortened(why),
        _ => "request refused".to_owned(),
    }
}
