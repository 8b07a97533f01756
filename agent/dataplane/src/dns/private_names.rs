//! Asks Docker's server whether a container's private networks have a name of the cluster, and caches the answers.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, UdpSocket as StdUdpSocket};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use socket2::Type;
use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, watch};
use tokio::task::block_in_place;
use tokio::time::timeout;
use tracing::debug;
use weft_base::mutex::lock;
use weft_lb::dns::{ContainerZones, OWN_ADDRESS, PORT, UDP_MAX, barrier, probe, probed};
use weft_netns::Family;

use super::other_server::OtherServer;
use super::private_links::{ContainerLinks, HostChanges};

/// Maximum number of cached names per container.
const NAMES_MAX: usize = 1024;
/// Maximum number of open sockets per container.
const PROBES_MAX: usize = 64;
/// Time limit of a probe.
const PROBE_LIMIT: Duration = Duration::from_secs(2);
/// How long clients wait for an answer to a probe that Docker has read. A later answer serves later queries.
const SILENCE: Duration = Duration::from_millis(50);
/// Message id of the barrier. Probes have their position as id; only the container can forge their answers.
const BARRIER: u16 = u16::MAX;

/// Docker's addresses of a name; `None` until they are known.
type Addresses = Option<Vec<IpAddr>>;

/// Names of one container's private networks.
#[derive(Debug)]
pub(super) struct PrivateNames {
    other: Arc<OtherServer>,
    host: Arc<HostChanges>,
    links: Mutex<Option<(Instant, Arc<ContainerLinks>)>>,
    names: Mutex<BTreeMap<String, (Instant, watch::Receiver<Addresses>)>>,
    probes: Arc<Semaphore>,
}

/// A name of the cluster that a private network may have too.
pub(super) struct ContestedName {
    name: String,
    subnets: Vec<IpNet>,
    addresses: watch::Receiver<Addresses>,
}

impl PrivateNames {
    pub(super) fn new(other: Arc<OtherServer>, host: Arc<HostChanges>) -> Self {
        Self {
            other,
            host,
            links: Mutex::default(),
            names: Mutex::default(),
            probes: Arc::new(Semaphore::new(PROBES_MAX)),
        }
    }

    /// Returns the subnets of the container's private networks.
    pub(super) fn subnets(&self, site: &ContainerZones) -> Vec<IpNet> {
        if !site.has_other_server {
            return Vec::new();
        }
        let known = lock(&self.links).clone();
        if let Some((_, links)) = known.filter(|(read, _)| self.host.is_current(*read)) {
            return links.private(site);
        }
        let now = Instant::now();
        let links = block_in_place(|| ContainerLinks::read(self.other.netns()));
        let links = links.inspect_err(|error| debug!(error, "cannot read a container's links"));
        let mut known = lock(&self.links);
        let former = known.take().map(|(_, links)| links).unwrap_or_default();
        let (_, links) = known.insert((now, links.map_or(former, Arc::new)));
        links.private(site)
    }

    /// Returns the name of a query if its answer depends on the private networks with these subnets. Asks Docker
    /// unless it has answered recently.
    pub(super) fn contested(
        &self,
        site: &ContainerZones,
        subnets: &[IpNet],
        packet: &[u8],
    ) -> Option<ContestedName> {
        if subnets.is_empty() {
            return None;
        }
        let name = site.contested(packet)?;
        let is_running = |addresses: &watch::Receiver<Addresses>| addresses.has_changed().is_ok();
        let mut names = lock(&self.names);
        let addresses = match names.get(&name).cloned() {
            Some((at, known)) if is_running(&known) || self.host.is_current(at) => known,
            former => {
                if names.len() >= NAMES_MAX {
                    names.retain(|_, (_, addresses)| is_running(addresses));
                }
                if names.len() >= NAMES_MAX {
                    return None;
                }
                let former = former.and_then(|(_, addresses)| addresses.borrow().clone());
                let addresses = self.start(&name, subnets, former.unwrap_or_default());
                names.insert(name.clone(), (Instant::now(), addresses.clone()));
                addresses
            }
        };
        Some(ContestedName {
            name,
            subnets: subnets.to_vec(),
            addresses,
        })
    }

    /// Starts a probe. The `former` addresses stay while Docker's server does not run.
    fn start(
        &self,
        name: &str,
        subnets: &[IpNet],
        former: Vec<IpAddr>,
    ) -> watch::Receiver<Addresses> {
        let families = [Family::V4, Family::V6].into_iter();
        let families =
            families.filter(|family| subnets.iter().any(|one| Family::of(one.addr()) == *family));
        let queries = families
            .zip(0..)
            .filter_map(|(family, id)| probe(name, family, id));
        let queries: Vec<Vec<u8>> = queries.collect();
        let (result, addresses) = watch::channel(None);
        let (other, probes) = (self.other.clone(), self.probes.clone());
        weft_base::task::spawn(async move {
            let _permit = probes.acquire().await;
            if let Ok(Err(error)) = timeout(PROBE_LIMIT, ask(&other, &queries, &result)).await {
                debug!(%error, "a container's own DNS server does not respond");
            }
            if result.borrow().is_none() {
                result.send_replace(Some(former));
            }
        });
        addresses
    }
}

impl ContestedName {
    /// Whether Docker has answered.
    pub(super) fn is_decided(&self) -> bool {
        self.addresses.borrow().is_some()
    }

    /// Waits until Docker has answered, or its time is up.
    pub(super) async fn decided(&mut self) {
        let _ = self.addresses.wait_for(Option::is_some).await;
    }

    /// Returns the zones that answer the query.
    pub(super) fn zones(self, site: &Arc<ContainerZones>) -> Arc<ContainerZones> {
        let mut addresses = self.addresses.borrow().clone().unwrap_or_default();
        // Docker also knows this host's containers on weft's networks.
        addresses.retain(|address| self.subnets.iter().any(|subnet| subnet.contains(address)));
        if addresses.is_empty() {
            return site.clone();
        }
        Arc::new(site.with_private(self.name, addresses))
    }
}

/// Sends the queries to Docker's server, and the addresses in its answers to `result`.
async fn ask(
    other: &OtherServer,
    queries: &[Vec<u8>],
    result: &watch::Sender<Addresses>,
) -> io::Result<()> {
    let socket = UdpSocket::from_std(StdUdpSocket::from(other.socket(Type::DGRAM)?))?;
    socket.connect((OWN_ADDRESS, PORT)).await?;
    for query in queries.iter().chain([&barrier(BARRIER)]) {
        socket.send(query).await?;
    }
    let mut buffer = vec![0; usize::from(UDP_MAX)];
    let (mut found, mut open, mut is_read) = (Vec::new(), queries.len(), false);
    while open > 0 {
        let patience = if is_read { SILENCE } else { PROBE_LIMIT };
        let Ok(length) = timeout(patience, socket.recv(&mut buffer)).await else {
            if is_read {
                result.send_replace(Some(found.clone()));
            }
            is_read = false;
            continue;
        };
        match probed(buffer.get(..length?).unwrap_or_default()) {
            Some((BARRIER, _)) => is_read = true,
            answer => {
                found.extend(answer.into_iter().flat_map(|(_, addresses)| addresses));
                open -= 1;
                is_read |= result.borrow().is_some();
            }
        }
    }
    result.send_replace(Some(found));
    Ok(())
}
