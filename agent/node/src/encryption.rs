//! Encrypted networks of this node: agrees on keys with the agents of peer nodes and configures the data path
//! that encrypts the traffic.
//!
//! ```text
//!  translate ─ EncryptionSpec ─▶ reconciler ◀─ sessions, messages ─▶ agents of the peers (QUIC)
//!                                    │ ▲
//!                              keys  ▼ │ state
//!                                  data path (data-plane process, or the kernel)
//! ```
//!
//! Fail closed: the host configuration (packet filter and blackhole routes) is in place before
//! `Encryptor::want` allows encrypted networks to be programmed. After that, any failure of the agent or
//! the data path drops packets and never sends them in clear.
//!
//! Keys are derived here but stored only in the data path; a session's secret is kept while the session
//! lasts. A session closes once the keys are agreed, and the next one opens when they are due (`reconciler::sessions`).
//! A restarted agent continues with the keys in the data path until new sessions have replaced them.

mod choice;
mod closed;
mod datapath_client;
mod link;
mod peer;
mod reconciler;
mod report;
mod routes;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use weft_encrypt::datapath::PathSpec;
use weft_host::config::Config;
use weft_model::NodeId;
use weft_raft::control::ControlPlane;
use weft_translate::NodeEncryption;

use super::dataplane::Dataplane;
use choice::DatapathSelector;
use reconciler::{EncryptionTask, TaskChannels};

pub(super) use choice::SelectedDatapath;
pub use link::EncryptionLink;
pub(crate) use link::TunnelActivity;
pub use report::{EncryptionReport, PeerReport, Protection};

/// Maximum wait for the host configuration.
const PATIENCE: Duration = Duration::from_secs(3);

/// Desired state of this node's encrypted networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EncryptionSpec {
    /// This node.
    pub(super) node: NodeId,
    /// Specification of the data path, and the peers to agree on keys with.
    pub(super) encryption: NodeEncryption,
    /// The selected data path, or why there is none.
    pub(super) path: Result<SelectedDatapath, String>,
}

/// Identifies cleartext datagrams of encrypted networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CleartextSelector {
    local: IpAddr,
    inner_port: u16,
}

impl CleartextSelector {
    fn of(spec: &PathSpec) -> Self {
        let (local, inner_port) = (spec.local, spec.inner_port);
        Self { local, inner_port }
    }
}

#[derive(Clone, Debug, Default)]
struct EncryptionRequest {
    /// Zero until the first desired state, even an empty one: until then, the configuration of an earlier
    /// agent stays.
    number: u64,
    wanted: Option<Arc<EncryptionSpec>>,
}

/// Handle to the encryption task. Dropping it leaves the data path running.
#[derive(Debug)]
pub struct Encryptor {
    wanted: watch::Sender<EncryptionRequest>,
    /// When encryption was last not wanted: a host closed before that may have been opened since.
    opened: u64,
    report: watch::Receiver<Arc<EncryptionReport>>,
    chooser: DatapathSelector,
    poke: Arc<Notify>,
    activity: watch::Sender<TunnelActivity>,
    ports: watch::Receiver<u64>,
    task: JoinHandle<()>,
}

impl Encryptor {
    /// Starts the task without a desired state. Must be called inside a tokio runtime.
    pub fn start(config: &Config, control: &ControlPlane, dataplane: &Dataplane) -> Self {
        let (wanted, follow) = watch::channel(EncryptionRequest::default());
        let (sender, report) = watch::channel(Arc::default());
        let (opened, ports) = watch::channel(0);
        let poke = Arc::new(Notify::new());
        let activity = watch::Sender::default();
        let ends = TaskChannels {
            activity: activity.subscribe(),
            wanted: follow,
            report: sender,
            datapath_wakeup: poke.clone(),
            ports: opened,
        };
        let reconciler = EncryptionTask::new(config, control, dataplane, ends);
        let task = weft_base::task::spawn_endless("encryption", reconciler.run());
        Self {
            wanted,
            opened: 0,
            report,
            chooser: DatapathSelector::new(config.encryption.path),
            poke,
            activity,
            ports,
            task,
        }
    }

    /// Returns the handle for other components.
    pub fn link(&self) -> EncryptionLink {
        EncryptionLink {
            report: self.report.clone(),
            activity: self.activity.clone(),
            poke: self.poke.clone(),
        }
    }

    /// Returns a receiver of the latest report.
    pub(super) fn reports(&self) -> watch::Receiver<Arc<EncryptionReport>> {
        self.report.clone()
    }

    /// Selects the data path for traffic from a local VTEP. The first call tests the candidates. `bridges`: whether
    /// peers need both IP versions of this host.
    ///
    /// # Errors
    /// With a one-line reason if no data path works.
    pub(super) async fn choose(
        &mut self,
        local: IpAddr,
        bridges: bool,
    ) -> Result<SelectedDatapath, String> {
        self.chooser.choose(local, bridges).await
    }

    /// Notifies the task that sandboxes have changed: it may be waiting for ports in them.
    pub(super) fn sandboxes_changed(&self) {
        let report = self.report.borrow();
        if report.ports.values().any(|port| port.error.is_some()) {
            self.poke.notify_one();
        }
    }

    /// Notifies the task that the host configuration may have been changed externally.
    pub(super) fn host_changed(&self) {
        self.poke.notify_one();
    }

    /// Changes whenever a network port was opened or the host configuration was repaired.
    pub(super) fn port_opened(&self) -> watch::Receiver<u64> {
        self.ports.clone()
    }

    /// Number of external changes to the host configuration that were repaired.
    pub(super) fn repairs(&self) -> u64 {
        self.report.borrow().repairs
    }

    /// Sets the desired state and waits until encrypted networks may be programmed: until none of their
    /// packets can leave or enter in clear. Peers may still be unreachable then.
    ///
    /// # Errors
    /// With a one-line reason if the host could not be closed; the task keeps trying.
    pub(super) async fn want(&mut self, wanted: Option<EncryptionSpec>) -> Result<(), String> {
        let selector = wanted
            .as_ref()
            .map(|wanted| CleartextSelector::of(&wanted.encryption.path));
        let mut number = 0;
        self.wanted.send_if_modified(|now| {
            number = now.number;
            if now.number > 0 && now.wanted.as_deref() == wanted.as_ref() {
                return false;
            }
            now.number += 1;
            now.wanted = wanted.map(Arc::new);
            number = now.number;
            true
        });
        if selector.is_none() {
            self.opened = number;
        }
        // Closing the host does not depend on the rest of the desired state.
        let opened = self.opened;
        let is_told = |report: &Arc<EncryptionReport>| {
            let is_closed = selector.is_some() && report.closed == Ok(selector);
            report.number >= number || (is_closed && report.number > opened)
        };
        let answered = self.report.wait_for(is_told);
        match timeout(PATIENCE, answered).await {
            Ok(Ok(report)) => report.closed.clone().map(drop),
            Ok(Err(_)) => Err("the encryption task has stopped".to_owned()),
            Err(_) => Err("the host is not ready for encrypted networks yet".to_owned()),
        }
    }
}

impl Drop for Encryptor {
    fn drop(&mut self) {
        self.task.abort();
    }
}
