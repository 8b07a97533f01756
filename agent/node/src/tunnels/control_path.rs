//! Lends the encrypted test device to the control plane, for its connections to nodes that it cannot dial.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::UdpSocket;
use tokio::time::Instant;
use weft_model::limits::CONTROL_PORT;
use weft_model::{NodeId, View};
use weft_raft::control::ControlPlane;
use weft_transport::Tunnel;

use super::device::TestDevice;

/// Headers of IPv6, the longer version, and of UDP.
const HEADERS: u32 = 40 + 8;

/// The socket on the device that began at this time.
#[derive(Debug, Default)]
pub(super) struct ControlPath(Option<(Instant, Arc<UdpSocket>)>);

impl ControlPath {
    /// Follows the device and the cluster's state.
    pub(super) fn keep(&mut self, device: &TestDevice, control: &ControlPlane) {
        let this = control.membership().map(|member| member.node);
        let addresses = control.with_view(|view| addresses(view, this?));
        let since = addresses
            .as_ref()
            .and(device.sockets())
            .map(|sockets| sockets.since);
        if self.0.as_ref().map(|(since, _)| *since) != since {
            // The former socket may have the port.
            self.0 = None;
            control.set_tunnel(None);
            let open = |since| {
                Some((
                    since,
                    Arc::new(device.socket(|test| test.bind(CONTROL_PORT))?),
                ))
            };
            self.0 = since.and_then(open);
        }
        if let (Some((_, socket)), Some(addresses)) = (&self.0, addresses) {
            control.set_tunnel(Some(Tunnel::new(socket.clone(), addresses)));
        }
    }
}

/// A pair whose path is too narrow for QUIC stays on circuits.
fn addresses(view: &View, this: NodeId) -> Option<BTreeMap<NodeId, SocketAddr>> {
    if !view.has_relays() {
        return None;
    }
    let here = view.nodes.get(&this)?;
    let peers = weft_translate::peers_carrying(view, here, Tunnel::PAYLOAD + HEADERS);
    Some(
        peers
            .map(|node| (node.id, SocketAddr::new(node.test_addr(), CONTROL_PORT)))
            .collect(),
    )
}
