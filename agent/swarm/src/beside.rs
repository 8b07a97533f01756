//! A real Swarm on the same hosts. Its managers report its names, so that weft takes none that Swarm uses.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use weft_api::types::{Advice, Cause};
use weft_engine::EngineError;
use weft_model::command::NodeChange;
use weft_model::limits::SWARM_NAMES_BYTES;
use weft_model::{SwarmNames, SwarmService, View};
use weft_tasks::beside::reporters;

use crate::shared::Shared;

/// Interval of reading a Swarm without an event. Swarm has none for tasks that end.
const RESYNC: Duration = Duration::from_secs(10);
/// Shortest time between two readings. A deployment causes many events.
const PAUSE: Duration = Duration::from_millis(500);
/// Time for this host's Docker to answer a question of a waiting client.
const LIMIT: Duration = Duration::from_secs(5);

/// Returns the name of a manager of the Swarm that runs a service of this name.
pub(crate) async fn runs_in_swarm(shared: &Shared, name: &str) -> Option<String> {
    let runs = |names: &SwarmNames| names.service(name) == Some(SwarmService::Active);
    let this = shared.backend.local_node();
    let is_manager = shared
        .plugin()
        .with_view(|view| reporters(&view.nodes).any(|node| Some(node.id) == this));
    // Reports lag behind a migration, and behind a deployment to both systems.
    if is_manager
        && let Ok(Ok(Some(names))) = timeout(LIMIT, weft_migrate::names(&shared.engine)).await
    {
        return runs(&names).then(|| "this host".to_owned());
    }
    let reporter = || {
        let find = |view: &View| {
            Some(
                reporters(&view.nodes)
                    .find(|node| runs(&node.swarm))?
                    .name
                    .clone(),
            )
        };
        shared.plugin().with_view(find)
    };
    reporter()?;
    // It may just have been removed there.
    let _ = timeout(4 * PAUSE, shared.until(|| reporter().is_none())).await;
    reporter()
}

/// Keeps this node's report current. Never returns.
pub(crate) async fn report(shared: Arc<Shared>) {
    let mut plugin = shared.backend.docker_report().subscribe();
    loop {
        let _ = plugin.wait_for(|report| report.revision.is_some()).await;
        if let Err(error) = session(&shared).await {
            debug!(%error, "cannot follow Swarm");
        }
        sleep(PAUSE).await;
    }
}

/// Returns when Docker stops. The report remains then, because Swarm does.
async fn session(shared: &Shared) -> Result<(), EngineError> {
    // Joining and leaving a Swarm create and remove its ingress network.
    let filters = json!({
        "type": ["network", "service", "node"],
        "event": ["create", "update", "remove", "destroy"],
    });
    let (mut events, outdated) = (shared.engine.events_of(&filters).await?, Notify::new());
    let listen = async {
        while events.next().await.is_some() {
            outdated.notify_one();
        }
    };
    let follow = async {
        loop {
            let read = weft_migrate::names(&shared.engine).await;
            let is_manager = !matches!(read, Ok(None));
            if let Ok(names) = &read {
                report_shared_port(shared, names.as_ref()).await;
            }
            let names = read
                .ok()
                .map(|names| Arc::new(within_limit(names.unwrap_or_default())));
            let mut changes = shared.changed.subscribe();
            // The membership or the protocol may change, and with them what the cluster knows.
            let keep_published = async {
                loop {
                    match &names {
                        Some(names) if !publish(shared, names).await => sleep(PAUSE).await,
                        _ => _ = changes.changed().await,
                    }
                }
            };
            let resync = async {
                // A promotion in Swarm causes no event on the promoted host.
                sleep(if is_manager { RESYNC } else { 30 * RESYNC }).await;
            };
            tokio::select! {
                () = keep_published => {}
                () = resync => {}
                () = async { sleep(PAUSE).await; outdated.notified().await } => {}
            }
        }
    };
    tokio::select! {
        () = listen => Ok(()),
        never = follow => never,
    }
}

/// Warns about a Swarm on the cluster's port. `weft init` and `weft join` refuse that port, so the Swarm came later:
/// Docker advises `docker swarm init` when its command line is not pointed at weft. `names` is `None` unless this host
/// manages a Swarm.
async fn report_shared_port(shared: &Shared, names: Option<&SwarmNames>) {
    let mut warning = None;
    if let Some(names) = names {
        let Ok(swarm) = shared.engine.swarm().await else {
            return;
        };
        let own = shared
            .plugin()
            .with_view(|view| Some(view.cluster.as_ref()?.data_path_port));
        if let Some(cluster) = swarm.cluster
            && own == Some(cluster.data_path_port)
        {
            warning = Some(shared_port(cluster.data_path_port, names));
        }
    }
    shared.backend.docker_report().send_if_modified(|report| {
        let is_new = report.swarm != warning;
        if is_new {
            Arc::make_mut(report).swarm = warning;
        }
        is_new
    });
}

fn shared_port(port: u16, names: &SwarmNames) -> Advice {
    let reason = format!(
        "Docker on this host runs a Swarm of its own, as after 'docker swarm init', and its overlay networks \
         conflict with weft's on port {port}/udp"
    );
    // Leaving deletes a Swarm's services.
    let remedy = if names.services.is_empty() {
        "weft needs no Swarm: end it with 'docker --context default swarm leave --force', which deletes its secrets \
         and configs, and point Docker at weft as 'weft --help' shows"
    } else {
        "move its services to weft with 'weft migrate', and then leave Swarm"
    };
    Advice::new(Cause::NetworkInSwarm, reason, remedy)
}

/// Returns whether the cluster has the names.
async fn publish(shared: &Shared, names: &Arc<SwarmNames>) -> bool {
    let this = shared.backend.local_node().filter(|this| {
        shared
            .plugin()
            .with_view(|view| view.nodes.get(this).is_some_and(|row| row.swarm != *names))
    });
    let Some(this) = this else { return true };
    let change = NodeChange {
        swarm: Some(names.clone()),
        ..NodeChange::default()
    };
    let reported = shared.backend.report_node(this, change).await;
    reported
        .inspect_err(|error| debug!(%error, "cannot report Swarm's names yet"))
        .is_ok()
}

/// Drops names until a report can hold them, services first: tasks wait for Swarm's containers in any case.
fn within_limit(mut names: SwarmNames) -> SwarmNames {
    if names.bytes() > SWARM_NAMES_BYTES {
        warn!(
            "Swarm has too many networks and services; other hosts learn only some of their names"
        );
    }
    while names.bytes() > SWARM_NAMES_BYTES {
        if names.services.pop_last().is_none() {
            names.networks.pop_last();
        }
    }
    names
}
