//! Enforces network policies in this node's kernel, ends forbidden connections and records denied packets.
//!
//! `weft-policy` compiles the rules, and this crate installs them. The reconciler calls [`PolicyPlane`] before and
//! after it changes the networks and the gateway. The first call installs the rules of new interfaces before these
//! interfaces exist. The second call restricts running containers, and ends their forbidden connections.
//!
//! # Modules
//!
//! - `container` lists and ends the TCP connections of a container.
//! - `denials` adds names to the kernel's records of denied and audited packets, and keeps the records for an hour.
//! - `examine` answers surveys and dry runs about this node's containers, without changing their rules.
//! - `gateway` maintains the rules and checks the connections of gateway interfaces, in the host's namespace. Its pure
//!   state machine `gateway::machine` plans the rules.
//! - `inventory` shares the list of Docker's containers with the reconciler, and saves it for the next agent.
//! - `links` reads Docker's bridges and the interfaces of containers.
//! - `plane` follows the cluster's changes, and orders the steps of a pass.
//! - `report` defines the result of a pass, for the reconciler.
//! - `sandbox` maintains the rules and checks the connections of one sandbox.
//! - `tracking` starts connection tracking in a sandbox, so that its rules know the state of connections.

mod container;
mod denials;
mod examine;
mod gateway;
mod inventory;
mod links;
mod plane;
mod report;
mod sandbox;
mod tracking;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tracing::{debug, warn};
use weft_api::types::{Advice, Denial, FlowsRequest};
use weft_base::mutex::lock;
use weft_host::config::Config;
use weft_host::files::{GATEWAY_HUB, INVENTORY};
use weft_lb::dns::ResolvConf;
use weft_model::NetworkId;
use weft_overlay::fast::FastPath;

pub use self::container::{Connection, connections};
use self::denials::DenialLedger;
pub use self::denials::DenialTotal;
use self::gateway::GatewayEnforcer;
use self::inventory::SharedInventory;
pub use self::links::HostLinks;
pub use self::plane::PolicyPlane;
pub use self::report::PolicyReport;
use self::sandbox::SandboxEnforcer;
use self::tracking::Tracking;
pub use self::tracking::{LOAD_BRIDGE_NETFILTER, tracks_bridges};

/// Interval between readings of the kernel's records while nothing asks for them.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Samples after which an audit lists the open connections again.
const SAMPLES_PER_AUDIT: u32 = 5;

/// Files from which Docker takes the name servers of containers.
pub const RESOLV_CONFS: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// Handle of this node's enforcement. Clones share it.
#[derive(Clone, Debug)]
pub struct Enforcer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    netns_dir: PathBuf,
    /// The namespace of weft's gateway.
    hub: PathBuf,
    inventory: SharedInventory,
    fast_path: FastPath,
    kernel: Mutex<Enforced>,
    /// Readers get these without waiting for the kernel.
    gaps: Mutex<Vec<Advice>>,
    full_tables: Mutex<Vec<Advice>>,
}

#[derive(Debug)]
struct Enforced {
    sandboxes: BTreeMap<NetworkId, SandboxEnforcer>,
    gateway: GatewayEnforcer,
    tracking: Tracking,
    ledger: DenialLedger,
}

impl Enforcer {
    /// Changes nothing in the kernel.
    pub fn new(config: &Config, fast_path: FastPath) -> Self {
        let hub = config.run_dir.join(GATEWAY_HUB);
        Self(Arc::new(Shared {
            netns_dir: config.netns_dir(),
            hub: hub.clone(),
            inventory: SharedInventory::load(config.run_dir.join(INVENTORY)),
            fast_path,
            kernel: Mutex::new(Enforced {
                sandboxes: BTreeMap::new(),
                gateway: GatewayEnforcer::new(hub),
                tracking: Tracking::default(),
                ledger: DenialLedger::default(),
            }),
            gaps: Mutex::default(),
            full_tables: Mutex::default(),
        }))
    }

    /// Continues with the [sockets](Self::table_sockets) of a former agent. Call it before the first pass.
    pub fn inherit_tables(&self, sockets: [OwnedFd; 2]) {
        if let Err(error) = lock(&self.0.kernel).gateway.inherit(sockets) {
            warn!(%error, "cannot use the sockets that own the tables of policies");
        }
    }

    /// Follows the sockets that own the host's tables; `None` without tables. The first pass changes the value. No other
    /// program can remove the tables while any process has these sockets.
    pub fn table_sockets(&self) -> watch::Receiver<Option<Arc<[OwnedFd; 2]>>> {
        lock(&self.0.kernel).gateway.sockets()
    }

    /// Closes the new gateway interfaces of restricted containers. The gateway calls it before it creates them. Blocks.
    ///
    /// # Errors
    /// If the rules cannot be changed.
    pub fn close_new_legs(&self) -> Result<(), String> {
        let closed = lock(&self.0.kernel).gateway.close_new_legs();
        closed.map_err(|error| format!("cannot apply the policies: {error:#}"))
    }

    /// Returns warnings about unfiltered traffic and full connection tables.
    pub fn warnings(&self) -> Vec<Advice> {
        let gaps = lock(&self.0.gaps).clone();
        [gaps, lock(&self.0.full_tables).clone()].concat()
    }

    /// Returns the matching denials of the last hour, and warnings if some are missing. Blocks.
    pub fn denials(
        &self,
        network: Option<NetworkId>,
        request: &FlowsRequest,
    ) -> (Vec<Denial>, Vec<String>) {
        self.sample();
        let ledger = &lock(&self.0.kernel).ledger;
        (
            ledger.select(network, request, Instant::now()),
            ledger.warnings(),
        )
    }

    /// Returns the counters of denials. Blocks.
    pub fn totals(&self) -> Vec<DenialTotal> {
        self.sample();
        lock(&self.0.kernel).ledger.totals()
    }

    /// Reads the kernel's records before they expire. Never returns.
    pub async fn keep_sampling(self) {
        for turn in (1..=SAMPLES_PER_AUDIT).cycle() {
            weft_base::tick::sleep(SAMPLE_INTERVAL).await;
            let this = self.clone();
            let _ = tokio::task::spawn_blocking(move || {
                this.sample();
                if turn == SAMPLES_PER_AUDIT {
                    this.expire_resets();
                    this.audit();
                }
            })
            .await;
        }
    }

    fn expire_resets(&self) {
        for sandbox in lock(&self.0.kernel).sandboxes.values() {
            if let Err(error) = sandbox.expire_resets() {
                debug!(%error, "cannot list the connections that were reset");
            }
        }
    }

    fn audit(&self) {
        let Enforced {
            sandboxes,
            gateway,
            ledger,
            ..
        } = &mut *lock(&self.0.kernel);
        let of_gateway = gateway.audit(ledger);
        let results = sandboxes
            .values()
            .map(|it| it.audit(ledger))
            .chain([of_gateway]);
        for error in results.filter_map(Result::err) {
            debug!(%error, "cannot list the open connections for an audit");
        }
    }

    fn sample(&self) {
        let Enforced {
            sandboxes,
            gateway,
            ledger,
            ..
        } = &mut *lock(&self.0.kernel);
        gateway.sample(ledger);
        let mut full = Vec::new();
        for sandbox in sandboxes.values_mut() {
            sandbox.sample(None, ledger);
            full.extend(sandbox.full_table());
        }
        ledger.expire(Instant::now());
        *lock(&self.0.full_tables) = full;
    }
}

/// Returns the name servers that Docker's containers on this host query by default.
pub fn name_servers() -> Vec<IpAddr> {
    read_name_servers(&RESOLV_CONFS)
        .filter(|address| !address.is_loopback())
        .collect()
}

/// Returns the name servers in these files, which have the format of resolv.conf(5). A missing file has none.
pub fn read_name_servers(paths: &[&str]) -> impl Iterator<Item = IpAddr> {
    let files = paths.iter().filter_map(|path| std::fs::read(path).ok());
    let servers = files.flat_map(|text| ResolvConf::parse(&text).name_servers);
    servers.map(|server| server.address)
}
