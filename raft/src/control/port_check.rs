//! Tests the port of ESP before a host is admitted to a cluster that needs it, and before the cluster moves to another.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use weft_model::cause::{Advice, Cause};
use weft_model::{Node, NodeId, View, codec};
use weft_transport::{PortCheck, Transport, is_placeholder};

use super::running::ActiveMembership;
use super::{ControlPlane, JoinError, random};
use crate::wire::{PortTest, Request, Response};

/// Limit for the tests in which a member takes part at once.
pub(super) const PORT_CHECKS_AT_ONCE: usize = 64;
/// Limit for the members that a host tests besides the manager.
const MEMBERS_MAX: usize = 8;
/// Limit for the members with which a manager tests another port at once.
const MEMBERS_AT_ONCE: usize = 16;
/// Time for a member's result, which includes its test.
const ANSWER: Duration = Duration::from_secs(6);
/// Size of the buffers of the socket that only occupies the port.
const BUFFER: usize = 4096;

impl ControlPlane {
    /// Tests another port for ESP with every node that is up. Returns why the cluster must not move there.
    pub async fn esp_port_obstacle(&self, port: u16) -> Option<Advice> {
        let running = self.inner.running()?;
        let view = running.hub.view();
        if port == view.esp_port() {
            return None;
        }
        let mut rows = view.nodes.values().cloned().collect::<Vec<Arc<Node>>>();
        rows.retain(|row| !view.is_down(row.id));
        for rows in rows.chunks(MEMBERS_AT_ONCE) {
            let tests = rows.iter().map(|row| running.obstacle_at(row, port));
            if let Some(advice) = join_all(tests).await.into_iter().flatten().next() {
                return Some(advice);
            }
        }
        None
    }
}

impl ActiveMembership {
    async fn obstacle_at(&self, row: &Node, port: u16) -> Option<Advice> {
        let name = &row.name;
        let is_taken = if row.id == self.node {
            self.is_port_taken(port)
        } else {
            let answer = self.ask_once(row, &Request::BindPort(port), ANSWER).await;
            matches!(answer, Ok(Response::PortTaken(true)))
        };
        if is_taken {
            let reason = format!("ESP port {port} is refused: a program on node {name} uses it");
            return Some(Advice::new(Cause::PortInUse, reason, "choose another port"));
        }
        let is_closed = |port| is_closed_to(&self.transport, row.id, port);
        // If the present port is closed too, the pair needs neither, or already has a relay.
        if row.id == self.node
            || !is_closed(port).await
            || is_closed(self.hub.with_view(View::esp_port)).await
        {
            return None;
        }
        Some(Advice::new(
            Cause::EspBlocked,
            format!(
                "ESP port {port} is refused: no test packet passes there between this host and {name}"
            ),
            format!("first allow or forward {port}/udp on all hosts, like the present port"),
        ))
    }

    /// Handles [`Request::BindPort`].
    pub(super) fn is_port_taken(&self, port: u16) -> bool {
        let vtep = |view: &View| Some(view.nodes.get(&self.node)?.data_path_addr);
        self.hub
            .with_view(vtep)
            .is_some_and(|vtep| is_in_use(&self.transport.host().bind((vtep, port).into(), BUFFER)))
    }

    /// Handles [`Request::CheckPort`].
    pub(super) async fn check_port(&self, from: SocketAddr, test: PortTest) -> Option<bool> {
        let _place = self.port_checks.try_acquire().ok()?;
        if is_placeholder(from) {
            return None;
        }
        let check = PortCheck {
            port: test.port,
            peer: from.ip().to_canonical(),
            cookie: test.cookie,
        };
        self.transport.host().check_port(check).await.ok()
    }
}

/// A joining host's test.
pub(super) struct EspPortTest<'a> {
    pub(super) transport: &'a Transport,
    pub(super) vtep: IpAddr,
    pub(super) port: u16,
}

impl EspPortTest<'_> {
    /// Requires that the port is free, and that a member answers there. One is enough, because it can relay. A test
    /// without a result refuses nothing.
    pub(super) async fn run(&self, manager: NodeId, others: &[NodeId]) -> Result<(), JoinError> {
        let EspPortTest { vtep, port, .. } = *self;
        let socket = self.transport.host().bind((vtep, port).into(), BUFFER);
        if is_in_use(&socket) {
            return Err(JoinError::EspPortTaken { vtep, port });
        }
        if !is_closed_to(self.transport, manager, port).await {
            return Ok(());
        }
        let met = others
            .iter()
            .filter(|node| self.transport.locator().direct(**node).is_some());
        let mut tests: FuturesUnordered<_> = met
            .take(MEMBERS_MAX)
            .map(|node| is_closed_to(self.transport, *node, port))
            .collect();
        while let Some(is_closed) = tests.next().await {
            if !is_closed {
                return Ok(());
            }
        }
        Err(JoinError::EspPortClosed { port })
    }
}

/// Whether both hosts have run their tests to the end, without an answer.
async fn is_closed_to(transport: &Transport, member: NodeId, port: u16) -> bool {
    let (Some(at), Ok(cookie)) = (transport.locator().direct(member), random()) else {
        return false;
    };
    let check = PortCheck {
        port,
        peer: at.ip(),
        cookie,
    };
    let here = async {
        let has_answer = transport.host().check_port(check).await.ok()?;
        (!has_answer).then_some(())
    };
    let there = async {
        let body = codec::encode(&Request::CheckPort(PortTest { port, cookie })).ok()?;
        let answer = transport.call_at(at, member, body.into(), ANSWER).await;
        matches!(
            codec::decode(&answer.ok()?),
            Ok(Response::PortChecked(Some(false)))
        )
        .then_some(())
    };
    // The first host with an answer ends the test.
    tokio::try_join!(async { here.await.ok_or(()) }, async {
        there.await.ok_or(())
    })
    .is_ok()
}

fn is_in_use<T>(socket: &io::Result<T>) -> bool {
    socket
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}
