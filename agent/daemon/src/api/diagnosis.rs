//! Collects the data for `weft doctor`.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::types::{Diagnosis, EspReport, MissingRoute, Protocol};
use weft_dataplane::client::DataplaneClient;
use weft_encrypt::datapath::ESP_PORT;
use weft_host::facts::disk;
use weft_overlay::host;

use super::daemon::Daemon;
use super::underlay;
use crate::node::encryption::esp_test;
use crate::node::host_ports::HostPorts;
use crate::node::port_obstacles;

/// Time limit for an answer of the data-plane process, which normally takes a millisecond.
const STALLED_AFTER: Duration = Duration::from_millis(2500);

pub(super) async fn diagnose(daemon: &Daemon) -> Diagnosis {
    let tunnels = daemon.tunnels.reports(&daemon.control);
    let firewall = async {
        let member = daemon.control.membership()?;
        port_obstacles::firewall_now(&daemon.control, member.node).await
    };
    let process = daemon.dataplane_paths.current();
    let (tunnels, firewall, esp, esp_port_user, stalled_dataplane, missing_routes, small_mtus) = tokio::join!(
        tunnels,
        firewall,
        esp(daemon),
        esp_port_user(daemon),
        DataplaneClient::stalled(&process, STALLED_AFTER),
        missing_routes(daemon),
        underlay::small_mtus(daemon),
    );
    let (tunnels, tunnels_error) = match tunnels {
        Ok(tunnels) => (tunnels, None),
        Err(why) => (Vec::new(), Some(why)),
    };
    Diagnosis {
        tunnels,
        tunnels_error,
        firewall: firewall.unwrap_or_default(),
        disk: disk(&daemon.data_dir),
        esp,
        esp_port_user,
        stalled_dataplane,
        missing_routes,
        small_mtus,
    }
}

async fn esp(daemon: &Daemon) -> Vec<EspReport> {
    let nodes = daemon.member_view(|view, this| Ok(esp_test::testable(view, this)));
    let mut peers = nodes.unwrap_or_default();
    let report = daemon.encryption.borrow().clone();
    peers.retain(|node| report.peers.contains_key(node));
    daemon.esp_tester.reports(peers).await
}

/// Returns the program that keeps the data path from opening its socket.
async fn esp_port_user(daemon: &Daemon) -> Option<String> {
    daemon.encryption.borrow().error.as_ref()?;
    let this = daemon.this().ok()?;
    let local =
        { &daemon.control }.with_view(|view| Some(view.nodes.get(&this)?.data_path_addr))?;
    let find = move || HostPorts::read().program(Protocol::Udp, ESP_PORT, local);
    let program = tokio::task::spawn_blocking(find).await.ok()??;
    (!program.starts_with("weft")).then_some(program)
}

async fn missing_routes(daemon: &Daemon) -> Vec<MissingRoute> {
    let peers = daemon.member_view(|view, this| {
        let others = view.nodes.values().filter(|node| node.id != this);
        let addresses = others.flat_map(|node| [node.addr.ip(), node.data_path_addr]);
        Ok(addresses.collect::<BTreeSet<_>>())
    });
    let found = host::unrouted(&peers.unwrap_or_default()).await;
    let found = found.unwrap_or_default().into_iter();
    let missing = found.map(|(address, route)| MissingRoute {
        address,
        rejected_by: route.map(|route| format!("{} {}", route.kind, route.prefix)),
    });
    missing.collect()
}
