//! The agent process: it starts the async runtime, connects all components and implements the local API.
//!
//! # Modules
//!
//! - `api` answers the local API, Docker's network plugin and the agents of other nodes. It has one submodule for each
//!   kind of request.
//! - `background` has the loops that no request starts, such as the examination of this node.
//! - `events` produces the events of `weft events`.
//! - `former_addresses` remembers the addresses of former endpoints, for containers that restart.
//! - `metrics` serves the Prometheus metrics.
//! - `removal` detects when an agent without a cluster has removed all of weft's objects from its host.
//! - `stop_signals` receives the signals that stop the agent.
//! - `sys` wraps the calls to the C library that no safe crate offers.
//! - `task_report` describes tasks for the local API, the events and the metrics.
//! - `upgrade` reports the agent's version, and upgrades old data through the Raft log (ADR 0036).
//!
//! # Attaching an endpoint
//!
//! `api::attach` answers when the local kernel has the endpoint. Before that, it also waits up to 2 s for a new backend
//! of a service to become ready, and up to 250 ms for the other nodes of the network. The request succeeds even if
//! these two waits time out.
//!
//! # Connection draining
//!
//! `api::drain` takes a backend out of its service in four steps:
//!
//! 1. The backend's agent proposes the state `draining`. The endpoint keeps this state, even if the agent dies, until
//!    the endpoint is removed or `weft endpoint update` sets its service.
//! 2. Every node sets the backend's weight to 0 and reports the revision. The agent waits for all ready nodes, for at
//!    most five seconds (`api::confirmation`).
//! 3. Open connections continue until they end or `--drain-timeout` expires. The agent counts them in the backend's
//!    network namespace.
//! 4. The agent proposes `RemoveEndpoint`, and the command returns. The endpoint of a task first gets the hold
//!    `stopping`, which moves its UDP flows to other backends. Only then does the task get its stop signal.
//!
//! The header of `weft-node` describes what happens to the remaining flows.

mod api;
mod background;
mod events;
mod former_addresses;
mod metrics;
mod removal;
mod stop_signals;
#[cfg(target_env = "gnu")]
mod sys;
mod task_report;
mod upgrade;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use futures_util::FutureExt;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use weft_api::server;
use weft_api::socket::ApiSocket;
use weft_base::limits::{self, raise_descriptor_limit};
use weft_base::lock::DirLock;
use weft_base::supervision::{self, Tasks};
use weft_base::task::Failures;
use weft_dataplane::DataplanePaths;
use weft_enforcement::Enforcer;
use weft_host::config::Config;
use weft_host::facts::features;
use weft_host::files::{COMMIT_FILE, SEGMENTS, VIEW_FILE};
use weft_model::codec;
use weft_netns::KernelVersion;
use weft_node::backend_health::Health;
use weft_node::dataplane::Dataplane;
use weft_node::dataplane::docker_sockets::DockerSockets;
use weft_node::encryption::Encryptor;
use weft_node::floating::FloatingIps;
use weft_node::names::Names;
use weft_node::reconcile::{Reconciler, ReconcilerParts};
use weft_node::this_host::host_netns;
use weft_node::tunnels::Tunnels;
use weft_node::{changeover, pmtu, port_encryption, port_obstacles};
use weft_overlay::segment::SegmentReconciler;
use weft_overlay::{Overlay, OverlayConfig, host};
use weft_raft::control::{ControlConfig, ControlPlane};
use weft_runtimes::container;
use weft_runtimes::runtime::records::Records;
use weft_swarm::Swarm;

use self::api::calls::Callees;
use self::api::daemon::{Daemon, DaemonParts};
use self::events::EventBroadcaster;
use self::metrics::PageSource;
use self::stop_signals::StopSignals;

/// Data directory in the run directory while weft is removed.
const REMOVAL_DIR: &str = "removal";
/// Number of threads for the control plane and the API. Packets need none, because they stay in the kernel.
const WORKER_THREADS: usize = 2;
/// Name of these threads.
const THREAD_NAME: &str = "weft";

/// Runs the agent until a termination signal, or until one of its tasks fails. Namespaces, tunnels and
/// containers remain unchanged.
pub fn run(config: Config) -> Result<(), anyhow::Error> {
    KernelVersion::running().check()?;
    if let Some(protocol) = config.protocol {
        codec::speak_at_most(protocol);
    }
    #[cfg(target_env = "gnu")]
    sys::limit_arenas(WORKER_THREADS);
    raise_descriptor_limit();
    limits::disable_core_dumps();
    supervision::watch_threads(THREAD_NAME.to_owned());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .thread_name(THREAD_NAME)
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let result = runtime.block_on(serve(config, Purpose::Serve));
    // Blocking tasks need no clean shutdown.
    runtime.shutdown_background();
    result
}

/// Purpose of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Its cluster, until a signal.
    Serve,
    /// The removal of weft from the host, until nothing is left.
    Remove,
}

/// Removes the kernel state, containers and Docker networks that agents have left on this host. An agent
/// without a cluster does that, so this runs one with an empty data directory.
pub fn remove(config: Config) -> Result<(), anyhow::Error> {
    let config = Config {
        data_dir: config.run_dir.join(REMOVAL_DIR),
        resync: removal::INTERVAL,
        metrics: None,
        log_level: "error".to_owned(),
        ..config
    };
    weft_base::log::init(config.log_format, &config.log_level)?;
    let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
    let data_dir = config.data_dir.clone();
    let result = runtime.block_on(serve(config, Purpose::Remove));
    runtime.shutdown_background();
    fs::remove_dir_all(data_dir)?;
    result
}

async fn serve(config: Config, purpose: Purpose) -> Result<(), anyhow::Error> {
    make_dir(&config.run_dir, 0o711)?;
    make_dir(&config.data_dir, 0o700)?;
    let containers = container::directory_in(&config.run_dir);
    for dir in [
        config.netns_dir(),
        config.run_dir.join(SEGMENTS),
        containers,
    ] {
        weft_base::files::make_dir(&dir)
            .with_context(|| format!("cannot create the directory {}", dir.display()))?;
    }
    // Lock both directories before any change: the run directory here, the data directory when it is opened.
    // Two agents would remove each other's sandboxes.
    let _claim = DirLock::acquire(&config.run_dir)?;
    let mut control_config = ControlConfig::new(&config.data_dir, env!("CARGO_PKG_VERSION"));
    control_config.timing = config.timing;
    control_config.view_file = Some(config.run_dir.join(VIEW_FILE));
    control_config.commit_file = Some(config.run_dir.join(COMMIT_FILE));
    let failures = Failures::subscribe();
    let control = ControlPlane::open(control_config).await?;
    let result = with_control(&config, &control, purpose, failures).await;
    supervision::wind_down(result.is_err(), control.shutdown()).await;
    result
}

async fn with_control(
    config: &Config,
    control: &ControlPlane,
    purpose: Purpose,
    mut failures: Failures,
) -> Result<(), anyhow::Error> {
    // Install the handler before the socket exists: a client that sees the socket may already send a signal.
    let mut signals = StopSignals::new()?;
    let socket = ApiSocket::bind(&config.socket, config.socket_group)?;
    let (reconciler, daemon, docker_socket) = assemble(config, control, purpose).await?;

    let (kernel, floating) = (daemon.kernel.clone(), daemon.floating.clone());

    let stop = CancellationToken::new();
    let mut tasks = Tasks::default();
    if let Some(addr) = config.metrics {
        let daemon = daemon.clone();
        let source: PageSource = Arc::new(move || Box::pin(api::metrics::page(daemon.clone())));
        let server = metrics::start(addr, source, stop.clone()).await;
        tasks.adopt("metrics server", server);
    }
    tasks.spawn(
        "reconciler",
        weft_base::task::apart(reconciler.run(stop.clone())),
    );
    start_upkeep(&mut tasks, &daemon, config, &stop);
    start_swarm(&mut tasks, &daemon, config, docker_socket, &stop)?;
    // Before the service manager starts Docker, which starts containers at once.
    let plugin = weft_docker::start(Arc::new(daemon.clone()), config, stop.clone());
    if let Some(plugin) = plugin {
        tasks.adopt("Docker plugin", plugin);
    }
    let serving = server::serve(socket, Arc::new(daemon), stop.clone().cancelled_owned());
    tasks.spawn("API server", async {
        if let Err(error) = serving.await {
            error!(%error, "cannot serve the local API");
        }
    });
    notify_service_manager(&[sd_notify::NotifyState::Ready]);
    info!(socket = %config.socket.display(), version = env!("CARGO_PKG_VERSION"), "agent ready");

    let ended = tokio::select! {
        () = signals.wait(&floating) => Ok(()),
        removed = removal::finished(config, kernel), if purpose == Purpose::Remove => removed,
        failure = failures.next() => {
            error!(%failure, "the agent cannot continue; exiting");
            Err(failure.into())
        }
    };
    notify_service_manager(&[sd_notify::NotifyState::Stopping]);
    info!("agent stopping; the data plane keeps running");
    stop.cancel();
    supervision::wind_down(ended.is_err(), tasks.join()).await;
    ended
}

/// Connects the components that keep this node's kernel with those that answer requests.
async fn assemble(
    config: &Config,
    control: &ControlPlane,
    purpose: Purpose,
) -> anyhow::Result<(Reconciler, Daemon, ApiSocket)> {
    let overlay = Overlay::open(OverlayConfig {
        netns_dir: config.netns_dir(),
    })
    .await?;
    let segments = SegmentReconciler::open(config.run_dir.join(SEGMENTS))?;
    let health = Health::start(control.clone(), &config.run_dir);
    let (reasons, probes) = (health.reasons(), health.counters());
    let events = EventBroadcaster::start(reasons.clone(), &config.data_dir);
    let dataplane = Dataplane::start(config, control.clone());
    let (docker_sockets, docker_socket) =
        DockerSockets::open(config, &dataplane, purpose == Purpose::Serve).await?;
    let processes = dataplane.reports();
    let floating = FloatingIps::new(&dataplane, DataplanePaths::new(&config.run_dir));
    let encryptor = Encryptor::start(config, control, &dataplane);
    let protection = encryptor.link();
    let fast_path = overlay.fast_path().clone();
    let tunnels = Tunnels::new(
        &config.run_dir,
        control.clone(),
        protection.clone(),
        fast_path.clone(),
    );
    let names = Names::start(config, &dataplane);
    let (answers, expected) = (names.reports(), names.expected());
    let features = features(overlay.features());
    let enforcer = Enforcer::new(config, fast_path.clone());
    dataplane.keep_tables(config, &enforcer).await;
    let (reconciler, kernel) = Reconciler::new(ReconcilerParts {
        control: control.clone(),
        overlay,
        segments,
        host: host::monitor()?,
        events: Arc::new(events.clone()),
        health,
        dataplane,
        encryptor,
        names,
        tunnels: tunnels.clone(),
        enforcer: enforcer.clone(),
        host_netns: host_netns()?,
        node_name: config.node_name.clone(),
        run_dir: config.run_dir.clone(),
        records: Records::of(&config.socket),
        netns_dir: config.netns_dir(),
        resync: config.resync,
        gateway_subnet: config.gateway_subnet,
        boot_id: container::boot_id()?,
    });
    let parts = DaemonParts {
        control: control.clone(),
        kernel,
        dataplane: processes,
        docker_sockets,
        encryption: protection,
        tunnels,
        names: answers,
        expected,
        passes: reconciler.passes(),
        fast_path,
        enforcer,
        floating,
        events,
        reasons,
        probes,
    };
    let daemon = Daemon::new(parts, features, config);
    Ok((reconciler, daemon, docker_socket))
}

/// Runs tasks, serves Docker's API, answers other nodes, and upgrades old data.
fn start_swarm(
    tasks: &mut Tasks,
    daemon: &Daemon,
    config: &Config,
    socket: ApiSocket,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let sockets = daemon.docker_sockets.clone();
    let swarm = Swarm::new(Arc::new(daemon.clone()), config.clone());
    daemon.control.serve_nodes(Arc::new(Callees {
        daemon: daemon.clone(),
        swarm: swarm.clone(),
    }));
    let upgrading = upgrade::keep(daemon.control.clone(), swarm.clone());
    tasks.spawn(
        "upgrade",
        stop.clone().run_until_cancelled_owned(upgrading).map(drop),
    );
    let running = swarm.clone().run(sockets.listeners()?);
    let running = stop.clone().run_until_cancelled_owned(running);
    let upkeep = swarm.upkeep();
    daemon.upkeep.get_or_init(|| Arc::downgrade(&upkeep));
    tasks.spawn("tasks", async move {
        running.await;
        drop(upkeep);
        if sockets.are_kept() {
            socket.leave();
        }
        swarm.stop().await;
    });
    Ok(())
}

/// Starts the periodic work beside the reconciler.
fn start_upkeep(tasks: &mut Tasks, daemon: &Daemon, config: &Config, stop: &CancellationToken) {
    let control = &daemon.control;
    let noticing = port_obstacles::keep(
        control.clone(),
        daemon.kernel.clone(),
        config.manage_firewall,
        stop.clone(),
    );
    tasks.spawn("port checks", noticing);
    let testing = daemon.tunnels.clone().keep(stop.clone());
    tasks.spawn("tunnel tests", testing);
    let remembering = daemon.former.clone().keep(control.clone(), stop.clone());
    tasks.spawn("former addresses", remembering);
    let expiring = background::idle_services::keep(daemon.clone(), stop.clone());
    tasks.spawn("idle services", expiring);
    let naming = background::missing_names::keep(daemon.clone(), stop.clone());
    tasks.spawn("missing names", naming);
    let joining = background::pod_networks::keep(daemon.clone(), stop.clone());
    tasks.spawn("networks for pods", joining);
    tasks.spawn(
        "path MTU",
        pmtu::keep(control.clone(), daemon.tunnels.clone(), stop.clone()),
    );
    let history = daemon.events.clone().record(control.clone()).boxed();
    let flows = daemon.observer().record(daemon.kernel.clone()).boxed();
    let findings = background::findings::keep(daemon.clone()).boxed();
    let floating = daemon.floating.clone().keep(
        control.clone(),
        daemon.kernel.clone(),
        Arc::new(daemon.events.clone()),
    );
    let ports = port_encryption::keep(
        control.clone(),
        daemon.kernel.clone(),
        daemon.tunnels.clone(),
    );
    let changeover = changeover::keep(
        control.clone(),
        daemon.kernel.clone(),
        daemon.tunnels.clone(),
    );
    for (name, task) in [
        ("changeover", changeover.boxed()),
        ("port encryption", ports.boxed()),
        ("event history", history),
        ("flows", flows),
        ("findings", findings),
        ("requests", daemon.observer().watch_requests().boxed()),
        ("fitness", background::fitness::keep(daemon.clone()).boxed()),
        ("floating IPs", floating.boxed()),
        ("denials", daemon.enforcer.clone().keep_sampling().boxed()),
    ] {
        tasks.spawn(name, stop.clone().run_until_cancelled_owned(task).map(drop));
    }
}

fn make_dir(path: &Path, mode: u32) -> Result<(), anyhow::Error> {
    if fs::metadata(path).is_ok_and(|found| found.is_dir()) {
        return Ok(());
    }
    DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(path)
        .with_context(|| format!("cannot create the directory {}", path.display()))
}

fn notify_service_manager(states: &[sd_notify::NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        warn!(%error, "cannot notify the service manager");
    }
}
