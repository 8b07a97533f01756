//! Collects the facts. Unreadable ones are omitted, so that one failure does not hide other problems.

use std::time::Duration;

use tokio::time::timeout;
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{Diagnosis, Network, RequestTests};
use weft_host::checks::{AddressRange, Facts, FileFacts};
use weft_host::config::Config;
use weft_overlay::host;

use super::installation::{self, Installation, Silence};
use super::next_start;
use crate::install::{layout, settings};

/// Timeout of each request to the agent.
pub(super) const LIMIT: Duration = Duration::from_secs(4);

/// `port` is the data-path port to examine on a host outside a cluster.
pub(super) async fn facts(client: &Client, port: Option<u16>) -> (Facts, Installation) {
    let (status, diagnosis, networks, services, host) = tokio::join!(
        timeout(LIMIT, client.status()),
        timeout(LIMIT, client.diagnosis()),
        optional(client.networks()),
        optional(client.services()),
        host::facts(),
    );
    let host = host.unwrap_or_default();
    // The tests take a moment, in which a network may have started or a node gone down.
    let (status, nodes) = match status {
        Ok(Ok(_)) => tokio::join!(timeout(LIMIT, client.status()), optional(client.nodes())),
        failed => (failed, Vec::new()),
    };
    let timed_out = status.is_err();
    let status = status.map_or_else(
        |_| Err(format!("the agent did not respond within {LIMIT:?}")),
        |status| status.map_err(|error| error.to_string()),
    );
    // Without fresh tests, the agent's own list must still be shown.
    let mut diagnosis = diagnosis
        .ok()
        .and_then(Result::ok)
        .unwrap_or_else(|| Diagnosis {
            reports: status
                .iter()
                .flat_map(|status| status.findings.clone())
                .collect(),
            ..Diagnosis::default()
        });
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
    installation.error = status.as_ref().err().cloned();
    let facts = Facts {
        status: status.ok(),
        diagnosis,
        nodes,
        ranges: networks.iter().filter_map(range).collect(),
        port_warnings: services.into_iter().flat_map(|it| it.warnings).collect(),
        host,
        files: FileFacts::read(),
        ..Facts::now()
    };
    (facts, installation)
}

/// Lets the agent test requests. That may take long, so it must respond first.
pub(super) async fn requests(client: &Client) -> RequestTests {
    if optional(client.status()).await.node.is_none() {
        return RequestTests::default();
    }
    client
        .test_requests()
        .await
        .unwrap_or_else(|error| RequestTests {
            untested: vec![format!("requests ({error})")],
            ..RequestTests::default()
        })
}

/// Reads the status and the nodes again.
pub(super) async fn refresh(client: &Client, facts: &mut Facts) {
    let both = async { tokio::try_join!(client.status(), client.nodes()) };
    if let Ok(Ok((status, nodes))) = timeout(LIMIT, both).await {
        (facts.status, facts.nodes) = (Some(status), nodes);
    }
}

fn range(network: &Network) -> Option<AddressRange> {
    let subnets = network.subnets.iter().map(|subnet| subnet.cidr);
    AddressRange::of(
        &network.name,
        &network.driver,
        network.allow_overlap,
        subnets,
    )
}

async fn optional<T: Default>(answer: impl Future<Output = Result<T, CliError>>) -> T {
    let answer = timeout(LIMIT, answer).await.ok();
    answer.and_then(Result::ok).unwrap_or_default()
}
