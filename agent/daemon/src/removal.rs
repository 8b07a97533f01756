//! Detects that an agent without a cluster has removed everything of weft from its host.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use nix::net::if_::if_nameindex;
use tokio::sync::watch;
use tokio::time::Instant;
use weft_host::config::Config;
use weft_host::files::SEGMENTS;
use weft_netns::EntryState;
use weft_netns::nft::NftSocket;
use weft_node::kernel_state::KernelState;
use weft_overlay::host::{self, is_own_link};
use weft_runtimes::container;

/// Time limit for the removal. Commands of `weft run` have ten seconds to end, and the grace period of tasks is added.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between reconciliations, after each of which the host is checked.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);
/// Prefix of the tables that remain while forwarding is enabled.
const FORWARDING: &str = "weft-forward";

/// Returns once nothing is left.
///
/// # Errors
/// If anything remains after [`TIMEOUT`].
pub(super) async fn finished(
    config: &Config,
    mut kernel: watch::Receiver<Arc<KernelState>>,
) -> Result<(), anyhow::Error> {
    let started = Instant::now();
    let limit = TIMEOUT.saturating_add(weft_docker::longest_grace(config).await?);
    while kernel.changed().await.is_ok() {
        let left = leftovers(config).await?;
        if left.is_empty() {
            if config.docker.enabled {
                weft_swarm::remove_images(config).await;
            }
            return Ok(());
        }
        if started.elapsed() > limit {
            bail!("cannot remove {}", left.join(", "));
        }
    }
    bail!("the reconciler stopped unexpectedly")
}

/// Lists the remaining objects of weft.
async fn leftovers(config: &Config) -> Result<Vec<String>, anyhow::Error> {
    let mut left = Vec::new();
    for link in &if_nameindex()? {
        let name = link.name().to_string_lossy();
        left.extend(is_own_link(&name).then(|| format!("device {name}")));
    }
    let floating = host::facts().await?.floating.into_iter();
    left.extend(floating.map(|(address, _)| format!("floating IP {address}")));
    let tables = NftSocket::open()?
        .tables()?
        .into_iter()
        .map(|table| table.name);
    let tables = tables.filter(|name| is_own_link(name) && !name.starts_with(FORWARDING));
    left.extend(tables.map(|name| format!("nftables table {name}")));
    let segments = config.run_dir.join(SEGMENTS);
    for dir in [&config.netns_dir(), &segments, &config.run_dir] {
        let found = weft_netns::list(dir)?.into_iter();
        let found = found.filter(|file| file.state == EntryState::Namespace);
        left.extend(found.map(|file| format!("namespace {}", dir.join(file.name).display())));
    }
    let running = container::running(&config.run_dir)?;
    left.extend((running > 0).then(|| format!("{running} containers of `weft run`")));
    if config.docker.enabled {
        let tasks = weft_docker::task_containers(config).await?.into_iter();
        left.extend(tasks.map(|name| format!("Docker's container {name}")));
    }
    let networks = weft_docker::unused_networks(config).await?.into_iter();
    left.extend(networks.map(|name| format!("Docker's network {name}")));
    Ok(left)
}
