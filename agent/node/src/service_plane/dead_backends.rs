//! Removes flows to dead backends on nodes that are down, or whose tunnel is broken.
//!
//! A node is marked down when its agent is unreachable. Its containers may still run, for example while the
//! agent is replaced, and so may their flows. Flows are removed only when the backend itself stops
//! responding. The test is a half-open connection from the flow's own namespace to the port that it uses; a live
//! host accepts or refuses it. Flows that another backend can take over are removed within seconds, established
//! TCP connections only after a silence that is no longer a pause.

mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};
use weft_base::backoff::Backoff;
use weft_lb::flows::{Flows, Removal, ServiceBackends};
use weft_lb::spec::{Backend, ServiceKey};
use weft_netns::Netns;
use weft_netns::half_open::{Dialer, HalfOpen, Signature, source_for};
use weft_overlay::NetnsRef;
use weft_translate::services::DownBackends;

use self::silence::Silences;
use super::namespace::{NamespaceUnavailable, open};

/// Timeout of a probe.
const ANSWER: Duration = Duration::from_millis(500);
/// Shortest and longest pause between probes.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// Pause between probes of backends that are known to be silent.
const PAUSE_SILENT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent probes.
const AT_A_TIME: usize = 64;
/// Attempts to reset the clients of a dead backend, and the pause after each. A client answers at most two per second.
const RESET_ATTEMPTS: u32 = 3;
const RESET_PAUSE: Duration = Duration::from_millis(600);

/// Network namespace that contains flows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FlowNamespace {
    /// The host's own namespace.
    Host,
    /// A container, by references to its namespace.
    Container(BTreeSet<NetnsRef>),
}

/// A service's backend on a node that is down.
pub(super) type Suspect = (ServiceKey, Backend);
/// Suspects by the namespaces that may have flows to them.
pub(super) type Suspects = BTreeMap<FlowNamespace, DownBackends>;

type ProbeResults = BTreeMap<(FlowNamespace, Suspect), bool>;

/// Handle to the task that removes flows to dead backends.
#[derive(Debug)]
pub(super) struct DeadBackendTask {
    suspects: watch::Sender<Arc<Suspects>>,
    task: JoinHandle<()>,
}

impl DeadBackendTask {
    /// Starts without suspects. Must be called inside a tokio runtime.
    pub(super) fn start() -> Self {
        let (suspects, follow) = watch::channel(Arc::default());
        Self {
            suspects,
            task: weft_base::task::spawn_endless("backend probes", probe_suspects(follow)),
        }
    }

    /// Sets the suspects to probe.
    pub(super) fn set(&self, suspects: Suspects) {
        self.suspects.send_if_modified(|now| {
            let changed = **now != suspects;
            if changed {
                *now = Arc::new(suspects);
            }
            changed
        });
    }
}

impl Drop for DeadBackendTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn probe_suspects(mut follow: watch::Receiver<Arc<Suspects>>) {
    let mut silences = Silences::default();
    let mut watched = Arc::<Suspects>::default();
    let mut pause = PAUSE.first;
    loop {
        tokio::select! {
            changed = follow.changed() => match changed {
                Ok(()) => {
                    watched = follow.borrow_and_update().clone();
                    pause = PAUSE.first;
                }
                Err(_) => return,
            },
            () = sleep(pause), if !watched.is_empty() => {}
        }
        let asked = ask(watched.clone()).await;
        let mut removals = silences.record_round(&asked, Instant::now());
        // The node may have come back in the meantime.
        let still = follow.borrow().clone();
        removals.retain(|(site, _), silent| {
            silent.retain(|suspect| still.get(site).is_some_and(|all| all.contains_key(suspect)));
            !silent.is_empty()
        });
        let removing = stream::iter(removals)
            .for_each_concurrent(AT_A_TIME, |((site, removal), silent)| {
                remove_flows(site, silent.into_iter().collect(), removal)
            });
        removing.await;
        pause = if asked.values().all(|answered| *answered) {
            PAUSE.after(pause)
        } else if silences.are_confirmed() {
            PAUSE_SILENT
        } else {
            PAUSE.first
        };
        watched = Arc::new(worth_probing(&watched, &asked));
    }
}

/// Returns the suspects that have flows, or may get new ones.
fn worth_probing(watched: &Suspects, asked: &ProbeResults) -> Suspects {
    let mut left = watched.clone();
    left.retain(|site, suspects| {
        suspects
            .retain(|suspect, is_used| *is_used || asked.contains_key(&(site.clone(), *suspect)));
        !suspects.is_empty()
    });
    left
}

/// Probes the suspects that have flows.
async fn ask(suspects: Arc<Suspects>) -> ProbeResults {
    let questions = spawn_blocking(move || questions(&suspects));
    let questions = questions.await.unwrap_or_default();
    let asking = questions.into_iter().map(|question| async move {
        let BackendProbe {
            who,
            netns,
            address,
        } = question;
        let sent =
            spawn_blocking(move || netns.visit(|| send(address)).map_err(io::Error::other)?).await;
        let answered = match sent.map_err(io::Error::other).flatten() {
            Ok(Some((dialer, probe))) => answers(&dialer, &probe).await,
            Ok(None) => false,
            Err(error) => {
                debug!(%address, %error, "cannot probe the backend; keeping its flows");
                true
            }
        };
        (who, answered)
    });
    let asking = stream::iter(asking).buffer_unordered(AT_A_TIME);
    asking.collect().await
}

/// A probe: the flow's namespace, and the address to connect to.
struct BackendProbe {
    who: (FlowNamespace, Suspect),
    netns: Arc<Netns>,
    address: SocketAddr,
}

/// Returns the probes for all flows to suspects. Blocks.
fn questions(suspects: &Suspects) -> Vec<BackendProbe> {
    let mut questions = Vec::new();
    for (site, suspects) in suspects {
        match questions_from(site, suspects) {
            Ok(more) => questions.extend(more),
            Err(unopened) => debug!(?site, %unopened, "cannot read flows to nodes that are down"),
        }
    }
    questions
}

fn questions_from(
    site: &FlowNamespace,
    suspects: &DownBackends,
) -> Result<Vec<BackendProbe>, NamespaceUnavailable> {
    let netns = Arc::new(site.open()?);
    let in_use = Flows::open(&netns)?
        .in_use(&suspects.keys().copied().collect())?
        .into_iter();
    let question = |(suspect, address)| BackendProbe {
        who: (site.clone(), suspect),
        netns: netns.clone(),
        address,
    };
    Ok(in_use.map(question).collect())
}

/// Sends a probe from the calling thread's namespace. Returns `None` without a route.
fn send(to: SocketAddr) -> io::Result<Option<(Dialer, HalfOpen)>> {
    let Ok(from) = source_for(to) else {
        return Ok(None);
    };
    let dialer = Dialer::open(from)?;
    let probe = HalfOpen::new(from, to, Signature::ANY.sequence(0));
    dialer.send(&probe);
    Ok(Some((dialer, probe)))
}

/// Whether the host responds, be it by refusing the connection.
async fn answers(dialer: &Dialer, probe: &HalfOpen) -> bool {
    let deadline = Instant::now() + ANSWER;
    while Instant::now() < deadline {
        sleep(ANSWER / 25).await;
        if dialer.answered().any(|port| port == probe.from.port()) {
            return true;
        }
    }
    false
}

async fn remove_flows(site: FlowNamespace, silent: ServiceBackends, removal: Removal) {
    for (service, backend) in &silent {
        match removal {
            Removal::Movable => debug!(%service, %backend, "does not respond; moving its flows"),
            Removal::All => {
                info!(%service, %backend, "unreachable with its node; deleting its flows")
            }
        }
    }
    let forgotten = spawn_blocking(move || {
        let mut flows = Flows::open(&site.open()?)?;
        // Without another backend, the balancer would send a client's late answer to the silent one again.
        if removal == Removal::All {
            for _ in 0..RESET_ATTEMPTS {
                let Some(_reset) = flows.reset(&silent)? else {
                    break;
                };
                std::thread::sleep(RESET_PAUSE);
            }
        }
        Ok::<_, NamespaceUnavailable>(flows.forget(&silent, removal)?)
    });
    match forgotten.await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "cannot delete flows to an unreachable backend"),
        Err(error) => debug!(%error, "cannot delete flows to an unreachable backend"),
    }
}

impl FlowNamespace {
    pub(super) fn open(&self) -> Result<Netns, NamespaceUnavailable> {
        match self {
            Self::Host => {
                Netns::current().map_err(|error| NamespaceUnavailable::Failed(error.to_string()))
            }
            Self::Container(netns) => open(netns),
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_lb::spec::{Address, ServicePorts};

    use super::*;

    pub(super) fn suspect(host: u8) -> (FlowNamespace, Suspect) {
        let address = |last| std::net::IpAddr::from([10, 0, 1, last]);
        let service = ServiceKey {
            address: Address::Vip(address(200)),
            ports: ServicePorts::All,
        };
        let backend = Backend {
            address: address(host),
            port: None,
        };
        (FlowNamespace::Host, (service, backend))
    }

    #[test]
    fn last_resort_stays_watched_without_flows() {
        let of = |used: &[(u8, bool)]| {
            let used = used
                .iter()
                .map(|(host, is_used)| (suspect(*host).1, *is_used));
            Suspects::from([(FlowNamespace::Host, used.collect())])
        };
        let asked = ProbeResults::from([(suspect(1), true)]);
        let left = worth_probing(&of(&[(1, false), (2, false), (3, true)]), &asked);
        assert_eq!(left, of(&[(1, false), (3, true)]));
        assert!(worth_probing(&of(&[(2, false)]), &asked).is_empty());
    }
}
