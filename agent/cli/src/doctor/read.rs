//! Collects the facts. Unreadable ones are omitted, so that one failure does not hide other problems.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::timeout;
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_host::config::Config;
use weft_host::conntrack::ConntrackUsage;
use weft_overlay::host;

use super::installation::{self, Installation, Silence};
use super::{Facts, neighbours, next_start, saved};
use crate::install::{layout, settings};

/// Timeout of each request to the agent.
const LIMIT: Duration = Duration::from_secs(4);

/// `port` is the data-path port to examine on a host outside a cluster.
pub(super) async fn facts(client: &Client, port: Option<u16>) -> Facts {
    let (status, diagnosis, nodes, networks, services, host) = tokio::join!(
        timeout(LIMIT, client.status()),
        optional(client.diagnosis()),
        optional(client.nodes()),
        optional(client.networks()),
        optional(client.services()),
        host::facts(),
    );
    let (host, mut diagnosis) = (host.unwrap_or_default(), diagnosis);
    // The tests take a moment, in which a problem of a starting network may have ended.
    let status = match status {
        Ok(Ok(_)) => timeout(LIMIT, client.status()).await,
        failed => failed,
    };
    let timed_out = status.is_err();
    let status = status.map_or_else(
        |_| Err(format!("the agent did not respond within {LIMIT:?}")),
        |status| status.map_err(|error| error.to_string()),
    );
    let overrides = settings::overrides(status.as_ref().ok().map(|status| status.pid));
    let mut installation = Installation::default();
    if let Ok(config) = Config::salvage(overrides.clone()) {
        if status.is_err() {
            diagnosis.disk = weft_host::facts::disk(layout::nearest(&config.data_dir));
            let silence = Silence::of(client.socket(), timed_out).await;
            let tunnels = port.map(|port| (host.pick_advertise(None).ok(), port));
            installation = installation::read(&config, silence, tunnels).await;
        }
        // Another socket belongs to another agent.
        if config.socket == client.socket() {
            installation.next_start = next_start::read(&config, overrides, status.as_ref().ok());
        }
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    Facts {
        status,
        diagnosis,
        nodes,
        networks,
        services,
        host,
        saved: saved::find(),
        neighbours: neighbours::full(),
        conntrack: ConntrackUsage::read(),
        installation,
        now_s: now.map_or(0, |now| now.as_secs()),
    }
}

async fn optional<T: Default>(answer: impl Future<Output = Result<T, CliError>>) -> T {
    let answer = timeout(LIMIT, answer).await.ok();
    answer.and_then(Result::ok).unwrap_or_default()
}
