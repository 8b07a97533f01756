//! Tests with real sockets on the loopback interface. The idle timeout is longer than any test, so that
//! a busy machine does not affect the results.

mod pieces;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use weft_model::{Availability, Change, ClusterId, Labels, Node, NodeStatus, Role, View};
use weft_transport::identity::{Authority, Identity, NodeKey, PeerIdentity};
use weft_transport::{FrameStream, Handler, PeerConnection, Transport, TransportLimits};

use super::*;
use crate::watch::{WatchHub, WatchLimits};

/// Timeout for all operations, generous for busy machines.
const LONG: Duration = Duration::from_secs(30);

/// Test handler that accepts peering connections.
struct Porter(PeeringAcceptor);

impl Handler for Porter {
    fn call(&self, _: PeerIdentity, _: SocketAddr, _: Bytes) -> BoxFuture<'_, Vec<u8>> {
        async { Vec::new() }.boxed()
    }

    fn stream(
        &self,
        _: PeerIdentity,
        _: SocketAddr,
        _: Bytes,
        _: FrameStream,
    ) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }

    fn peering(&self, _: PeerIdentity, connection: PeerConnection, offer: Bytes) {
        self.0.enter(connection, &offer);
    }
}

/// Identities of one cluster, in the order of their ids.
fn identities(count: usize) -> Vec<Arc<Identity>> {
    let now = SystemTime::now();
    let authority = Authority::create(ClusterId::new([7; 10]), now).unwrap();
    let identity = || {
        let (key, day) = (NodeKey::generate().unwrap(), Duration::from_secs(86_400));
        let csr = key.csr().unwrap();
        let cert = authority.sign(&csr, Role::Worker, day, now).unwrap();
        Arc::new(Identity::new(key, &cert, authority.cert_der()).unwrap())
    };
    let mut all: Vec<_> = (0..count).map(|_| identity()).collect();
    all.sort_by_key(|identity| identity.node);
    all
}

fn limits() -> TransportLimits {
    TransportLimits {
        idle_timeout: LONG * 2,
        handshake_timeout: LONG,
        peering_patience: LONG * 2,
        ..TransportLimits::default()
    }
}

fn bound(identity: &Arc<Identity>) -> Transport {
    bound_with(identity, limits())
}

fn bound_with(identity: &Arc<Identity>, limits: TransportLimits) -> Transport {
    let transport = Transport::bind("127.0.0.1:0".parse().unwrap(), limits).unwrap();
    transport.set_identity(identity.clone()).unwrap();
    transport
}

/// One node: its sessions, and the cluster's state as it sees it.
struct TestNode {
    id: NodeId,
    identity: Arc<Identity>,
    hub: WatchHub,
    transport: Transport,
    peering: Peering,
    events: mpsc::Receiver<PeerEvent>,
    session_task: JoinHandle<()>,
}

impl TestNode {
    fn new(identity: &Arc<Identity>) -> Self {
        Self::with(identity, limits())
    }

    fn with(identity: &Arc<Identity>, limits: TransportLimits) -> Self {
        let peering = Peering::default();
        let events = peering.events();
        let hub = WatchHub::new(View::default(), WatchLimits::default());
        let transport = bound_with(identity, limits);
        let session_task = Self::run(&transport, identity.node, &hub, &peering);
        Self {
            id: identity.node,
            identity: identity.clone(),
            hub,
            transport,
            peering,
            events,
            session_task,
        }
    }

    fn run(
        transport: &Transport,
        own: NodeId,
        hub: &WatchHub,
        peering: &Peering,
    ) -> JoinHandle<()> {
        let (door, incoming) = doorway();
        transport.serve(Arc::new(Porter(door)));
        let session_task = PeerSessionTask::new(own, transport.clone(), hub.clone(), peering);
        tokio::spawn(session_task.run(incoming))
    }

    /// Stops the node's tasks and restarts them on another port.
    async fn move_away(&mut self) {
        self.session_task.abort();
        assert!((&mut self.session_task).await.unwrap_err().is_cancelled());
        self.transport.close().await;
        self.transport = bound(&self.identity);
        self.session_task = Self::run(&self.transport, self.id, &self.hub, &self.peering);
    }

    fn addr(&self) -> SocketAddr {
        self.transport.local_addr()
    }

    fn want(&self, others: &[&TestNode]) {
        self.need(others, SessionNeed::Routine);
    }

    fn need(&self, others: &[&TestNode], need: SessionNeed) {
        self.peering
            .want(others.iter().map(|other| (other.id, need)).collect());
    }

    /// Adds a member and its address to this node's view.
    fn hear_of(&self, node: NodeId, addr: SocketAddr) {
        self.hear(Change::Node(Arc::new(row(node, addr))));
    }

    fn hear(&self, change: Change) {
        let changes = [change].into();
        assert!(self.hub.publish(self.hub.revision() + 1, changes));
    }

    async fn event(&mut self) -> PeerEvent {
        timeout(LONG, self.events.recv()).await.unwrap().unwrap()
    }

    /// Returns the next event other than `PeerEvent::Trouble`.
    async fn calm_event(&mut self) -> PeerEvent {
        loop {
            match self.event().await {
                PeerEvent::Trouble { .. } => {}
                event => return event,
            }
        }
    }

    async fn up(&mut self) -> PeerSession {
        match self.calm_event().await {
            PeerEvent::Up(session) => session,
            other => panic!("{other:?}"),
        }
    }

    async fn down(&mut self) -> (NodeId, u64) {
        match self.calm_event().await {
            PeerEvent::Down { node, session } => (node, session),
            other => panic!("{other:?}"),
        }
    }

    async fn trouble(&mut self) -> String {
        match self.event().await {
            PeerEvent::Trouble { why, .. } => why,
            other => panic!("{other:?}"),
        }
    }

    async fn message(&mut self) -> (u64, Bytes) {
        match self.calm_event().await {
            PeerEvent::Message { session, body, .. } => (session, body),
            other => panic!("{other:?}"),
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.session_task.abort();
    }
}

fn row(id: NodeId, addr: SocketAddr) -> Node {
    Node {
        id,
        name: id.to_string(),
        role: Role::Worker,
        raft_id: 0,
        addr,
        data_path_addr: addr.ip(),
        underlay_mtu: 1500,
        host_routes: Vec::new(),
        ingress: None,
        availability: Availability::Active,
        status: NodeStatus::Ready,
        labels: Labels::new(),
        version: String::new(),
        revision: 1,
        addresses: Vec::new(),
        notices: Vec::new(),
        paths: BTreeMap::new(),
        certificate: None,
        protocol: 0,
        listeners: Vec::new(),
        demoted: 0,
        created_ms: 0,
        updated_ms: 0,
        links: Default::default(),
        port_encryption: Default::default(),
        task_ports: Default::default(),
        swarm: Default::default(),
        surroundings: Vec::new(),
        interfaces: BTreeMap::new(),
        readiness: Default::default(),
        dns_name: None,
        is_isolated: false,
        site: Default::default(),
    }
}

/// Adds all nodes to every node's view.
fn introduce(sites: &[&TestNode]) {
    for site in sites {
        for other in sites {
            site.hear_of(other.id, other.addr());
        }
    }
}

/// Returns two members; the one with the lower ID first.
fn two() -> (TestNode, TestNode) {
    let [low, high] = &identities(2)[..] else {
        unreachable!()
    };
    (TestNode::new(low), TestNode::new(high))
}

/// Returns two members with an established session.
async fn two_joined() -> (TestNode, PeerSession, TestNode, PeerSession) {
    let (mut low, mut high) = two();
    introduce(&[&low, &high]);
    low.want(&[&high]);
    high.want(&[&low]);
    let (at_low, at_high) = (low.up().await, high.up().await);
    (low, at_low, high, at_high)
}
