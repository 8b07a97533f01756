//! Takes over the host ports that release 0.2.0 has set up through the CNI plugin `portmap`. Those rules would
//! outlive their container, and lead to the next one with its gateway address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};
use weft_api::plugin::{is_refusal, new_labels};
use weft_model::command::EndpointChange;
use weft_model::protocol::ENDPOINT_PORTS;
use weft_model::{CONTAINER, Endpoint, HostPort, LABEL_HOST_PORTS, Protocol};
use weft_netns::Family;
use weft_overlay::gateway::{SUBNET6, observed_subnet};
use weft_overlay::host;
use weft_overlay::host::portmap::{Mapping, PortmapChain};

use super::attach::programmed;
use super::daemon::Daemon;

/// Longest pause between attempts.
const RETRY: Duration = Duration::from_secs(10);

/// Runs until `stop`, and is idle once no such rule is left.
pub(crate) async fn take_over(daemon: Daemon, stop: CancellationToken) {
    let mut kernel = daemon.kernel.clone();
    let work = async {
        // Until the first reconciliation, the view may lack running containers.
        let _ = kernel.wait_for(|state| state.seen > 0).await;
        loop {
            let ops = kernel.borrow().ops;
            match attempt(&daemon).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => debug!(%error, "cannot take over the rules of portmap yet"),
            }
            let changed = kernel.wait_for(|state| state.ops != ops);
            if let Ok(Err(_)) = tokio::time::timeout(RETRY, changed).await {
                return;
            }
        }
    };
    stop.run_until_cancelled(work).await;
    stop.cancelled().await;
}

/// Returns whether no rule is left that may be weft's.
async fn attempt(daemon: &Daemon) -> anyhow::Result<bool> {
    let chains = spawn_blocking(PortmapChain::read_all).await??;
    if chains.is_empty() {
        return Ok(true);
    }
    let Some(subnet) = observed_subnet(&host::facts().await?) else {
        return Ok(false);
    };
    let legs = [IpNet::V4(subnet), IpNet::V6(SUBNET6)];
    let is_ours = |to: &Mapping| legs.iter().any(|net| net.contains(&to.target.ip()));
    let mut containers: BTreeMap<String, Vec<PortmapChain>> = BTreeMap::new();
    for chain in chains
        .into_iter()
        .filter(|chain| chain.mappings.iter().any(is_ours))
    {
        containers
            .entry(chain.container.clone())
            .or_default()
            .push(chain);
    }
    let (this, mut is_done) = (daemon.this()?, true);
    for (container, chains) in containers {
        let rows: Vec<_> = daemon.control.with_index(|_, index| {
            let rows = index.endpoints_on(this);
            rows.filter(|row| row.labels.get(CONTAINER) == Some(&container))
                .cloned()
                .collect()
        });
        if rows.is_empty() || adopt(daemon, &rows, &chains).await? {
            spawn_blocking(move || chains.iter().try_for_each(PortmapChain::remove)).await??;
            info!(container, "removed the rules of portmap");
        } else {
            is_done = false;
        }
    }
    Ok(is_done)
}

/// Gives a container's endpoints the ports of its rules. Returns whether it can do without the rules.
async fn adopt(
    daemon: &Daemon,
    rows: &[Arc<Endpoint>],
    chains: &[PortmapChain],
) -> anyhow::Result<bool> {
    let mappings: Vec<Mapping> = chains
        .iter()
        .flat_map(|chain| chain.mappings.clone())
        .collect();
    let Some(label) = label(&mappings) else {
        return Ok(false);
    };
    for row in rows {
        let missing = (!row.has_host_ports()).then_some(&label);
        let change = EndpointChange {
            labels_add: new_labels(&row.labels, [(LABEL_HOST_PORTS, missing)]),
            ..EndpointChange::default()
        };
        match daemon.as_plugin().change(row, change).await {
            Err(error) if is_refusal(&error) => return Ok(false),
            changed => programmed(daemon, &changed?).await?,
        }
    }
    // Until all nodes are upgraded, this one may return to the release that needs the rules.
    Ok(daemon.control.with_view(|view| view.is_at(ENDPOINT_PORTS)))
}

/// Returns `None` for ports that an endpoint cannot have.
fn label(mappings: &[Mapping]) -> Option<String> {
    let ports = mappings.iter().map(|mapping| {
        let any = Family::of(mapping.target.ip()).unspecified();
        Some(HostPort {
            protocol: match mapping.protocol.into() {
                libc::IPPROTO_TCP => Protocol::Tcp,
                libc::IPPROTO_UDP => Protocol::Udp,
                _ => return None,
            },
            ip: mapping.ip.or(Some(any)),
            first: mapping.port,
            last: mapping.port,
            target: mapping.target.port(),
        })
    });
    HostPort::label(ports.collect::<Option<_>>()?).ok()
}
