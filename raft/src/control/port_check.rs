//! Tests the port of ESP before a host is admitted to a cluster that needs it.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use weft_model::{NodeId, codec};
use weft_transport::{PortCheck, Transport, is_placeholder};

use super::running::ActiveMembership;
use super::{JoinError, random};
use crate::wire::{Request, Response};

/// Limit for the tests in which a member takes part at once.
pub(super) const PORT_CHECKS_AT_ONCE: usize = 64;
/// Limit for the members that a host tests besides the manager.
const MEMBERS_MAX: usize = 8;
/// Time for a member's result, which includes its test.
const ANSWER: Duration = Duration::from_secs(6);
/// Size of the buffers of the socket that only occupies the port.
const BUFFER: usize = 4096;

impl ActiveMembership {
    /// Handles [`Request::CheckPort`].
    pub(super) async fn check_port(&self, from: SocketAddr, cookie: [u8; 16]) -> Option<bool> {
        let _place = self.port_checks.try_acquire().ok()?;
        if is_placeholder(from) {
            return None;
        }
        let check = PortCheck {
            port: self.hub.with_view(|view| view.esp_port()),
            peer: from.ip().to_canonical(),
            cookie,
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
        if socket
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
        {
            return Err(JoinError::EspPortTaken { vtep, port });
        }
        if !self.is_closed_to(manager).await {
            return Ok(());
        }
        let met = others
            .iter()
            .filter(|node| self.transport.locator().direct(**node).is_some());
        let mut tests: FuturesUnordered<_> = met
            .take(MEMBERS_MAX)
            .map(|node| self.is_closed_to(*node))
            .collect();
        while let Some(is_closed) = tests.next().await {
            if !is_closed {
                return Ok(());
            }
        }
        Err(JoinError::EspPortClosed { port })
    }

    /// Whether both hosts have run their tests to the end, without an answer.
    async fn is_closed_to(&self, member: NodeId) -> bool {
        let (Some(at), Ok(cookie)) = (self.transport.locator().direct(member), random()) else {
            return false;
        };
        let check = PortCheck {
            port: self.port,
            peer: at.ip(),
            cookie,
        };
        let here = async {
            let has_answer = self.transport.host().check_port(check).await.ok()?;
            (!has_answer).then_some(())
        };
        let there = async {
            let body = codec::encode(&Request::CheckPort(cookie)).ok()?;
            let answer = self
                .transport
                .call_at(at, member, body.into(), ANSWER)
                .await;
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
}
