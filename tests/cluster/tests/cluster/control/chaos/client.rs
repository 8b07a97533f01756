//! A client of one host's agent. It sends random requests and records successes, rejections and
//! requests with unknown outcome.

use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use weft_api::exit::CliError;
use weft_api::types::{
    AttachRequest, Endpoint, ErrorCode, Network, NetworkCreateRequest, Service,
    ServiceCreateRequest,
};
use weft_cluster_tests::api::Api;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::random::Random;

use super::history::{History, Said};

/// Network with a few addresses that all clients request, and network with automatic addresses.
pub(super) const CONTENDED: &str = "contended";
pub(super) const GIVEN: &str = "given";
/// Number of contended addresses and of contended subnets.
const ADDRESSES: u64 = 8;
const SUBNETS: u64 = 3;
/// The subnet of [`CONTENDED`].
pub(super) const SUBNET: &str = "172.20.0.0/24";
/// Maximum number of objects of a client.
const HAS: usize = 5;
/// Namespaces of each host, `/run/netns/ns0` and so on.
pub(super) const NAMESPACES: u64 = 3;
/// Pause between requests, to limit the machine's load.
const PAUSE: Duration = Duration::from_millis(30);

/// Number of requests by outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Count {
    pub(super) done: usize,
    pub(super) refused: usize,
    pub(super) unknown: usize,
}

impl std::ops::AddAssign for Count {
    fn add_assign(&mut self, more: Self) {
        self.done += more.done;
        self.refused += more.refused;
        self.unknown += more.unknown;
    }
}

/// An object that a client created, or may have created.
#[derive(Clone, Debug)]
struct Thing {
    kind: Kind,
    name: String,
    /// Time since which the object may not exist.
    doubtful: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Endpoint(&'static str),
    Network,
    Service,
}

/// Outcome of a request.
enum Ended<T> {
    Done(T),
    Refused(ErrorCode, String),
    Unknown,
}

/// A client of one host's agent.
pub(super) struct Client<'a> {
    host: usize,
    api: Api,
    socket: PathBuf,
    random: Random,
    history: &'a History,
    /// Makes names differ from those of the host's previous clients.
    round: usize,
}

/// Returns the key of a network's address.
pub(super) fn address_key(network: &str, address: IpAddr) -> String {
    format!("address {address} of {network}")
}

/// Returns the keys that an endpoint holds.
pub(super) fn held_by_endpoint(endpoint: &Endpoint) -> Vec<String> {
    let addresses = endpoint.addresses();
    addresses
        .map(|address| address_key(&endpoint.network, address))
        .collect()
}

/// Returns the keys that a network holds.
pub(super) fn held_by_network(network: &Network) -> Vec<String> {
    let subnets = network.subnets.iter().map(|s| format!("subnet {}", s.cidr));
    let vni = network.vni.map(|vni| format!("VNI {vni}"));
    subnets.chain(vni).collect()
}

/// Returns the keys that a service holds.
pub(super) fn held_by_service(service: &Service) -> Vec<String> {
    let on = service.networks.iter();
    on.filter_map(|on| Some(address_key(&on.name, on.vip?)))
        .collect()
}

impl<'a> Client<'a> {
    /// Creates the client of a host.
    pub(super) fn of(
        cluster: &Cluster,
        host: usize,
        history: &'a History,
        random: Random,
        round: usize,
    ) -> Result<Self> {
        Ok(Self {
            host,
            api: cluster.api(host)?,
            socket: cluster.host(host)?.agent_socket(),
            random,
            history,
            round,
        })
    }

    /// Sends requests until `enough` is set.
    pub(super) fn run(mut self, enough: &AtomicBool) -> Result<Count> {
        let mut count = Count::default();
        let mut things: Vec<Thing> = Vec::new();
        for number in 0.. {
            if enough.load(Ordering::Relaxed) {
                break;
            }
            std::thread::sleep(PAUSE);
            if UnixStream::connect(&self.socket).is_err() {
                // Without a connection, the request cannot have any effect.
                continue;
            }
            let full = things.len() as u64 + self.random.below(HAS as u64) >= HAS as u64;
            let ended = match full {
                true => {
                    let at = usize::try_from(self.random.below(things.len() as u64))?;
                    self.remove(things.swap_remove(at), &mut things)
                }
                false => {
                    let name = format!("c{}-{}-{number}", self.host, self.round);
                    self.make(name, &mut things)?
                }
            };
            match ended {
                Ended::Done(()) => count.done += 1,
                Ended::Refused(..) => count.refused += 1,
                Ended::Unknown => count.unknown += 1,
            }
        }
        Ok(count)
    }

    fn make(&mut self, name: String, things: &mut Vec<Thing>) -> Result<Ended<()>> {
        let asked = self.history.now();
        let (kind, wanted, ended) = match self.random.below(10) {
            0..5 => {
                let ip =
                    Ipv4Addr::new(172, 20, 0, 10 + u8::try_from(self.random.below(ADDRESSES))?);
                let key = address_key(CONTENDED, ip.into());
                let ended = self.attach(CONTENDED, &name, Some(ip));
                (Kind::Endpoint(CONTENDED), Some(key), ended)
            }
            5..7 => (Kind::Endpoint(GIVEN), None, self.attach(GIVEN, &name, None)),
            7..9 => {
                let subnet = format!("172.21.{}.0/24", self.random.below(SUBNETS));
                let request = NetworkCreateRequest {
                    name: name.clone(),
                    subnets: vec![subnet.parse().context("no subnet")?],
                    ..Default::default()
                };
                let made = self.api.ask(async |api| api.network_create(&request).await);
                let ended = ended(made.map(|network| held_by_network(&network)));
                (Kind::Network, Some(format!("subnet {subnet}")), ended)
            }
            _ => {
                let request = ServiceCreateRequest {
                    name: name.clone(),
                    networks: vec![GIVEN.to_owned()],
                    ..Default::default()
                };
                let made = self.api.ask(async |api| api.service_create(&request).await);
                let ended = ended(made.map(|answer| held_by_service(&answer.service)));
                (Kind::Service, None, ended)
            }
        };
        let thing = |doubtful| Thing {
            kind,
            name: name.clone(),
            doubtful,
        };
        Ok(match ended {
            Ended::Done(keys) => {
                for key in &keys {
                    let said = Said::Taken(name.clone());
                    self.history.answered(key, asked, said);
                }
                things.push(thing(None));
                Ended::Done(())
            }
            Ended::Refused(code, why) => {
                if let Some(key) = wanted.filter(|_| code == ErrorCode::Conflict) {
                    let holder =
                        holder_in(&why).with_context(|| format!("no holder of {key} in: {why}"))?;
                    self.history.answered(&key, asked, Said::Held(holder));
                }
                Ended::Refused(code, why)
            }
            Ended::Unknown => {
                self.history.may_have_come(&name, asked);
                things.push(thing(Some(asked)));
                Ended::Unknown
            }
        })
    }

    fn attach(&self, network: &str, name: &str, ip: Option<Ipv4Addr>) -> Ended<Vec<String>> {
        let namespace = name.len() as u64 % NAMESPACES;
        let request = AttachRequest {
            name: Some(name.to_owned()),
            netns: Some(PathBuf::from(format!("/run/netns/ns{namespace}"))),
            ip,
            ..AttachRequest::new(network)
        };
        let made = self.api.ask(async |api| api.attach(&request).await);
        ended(made.map(|endpoint| held_by_endpoint(&endpoint)))
    }

    fn remove(&self, mut thing: Thing, things: &mut Vec<Thing>) -> Ended<()> {
        let asked = self.history.now();
        let name = &thing.name;
        let gone = match thing.kind {
            Kind::Endpoint(network) => {
                let endpoint = format!("{name}.{network}");
                let gone = self.api.ask(async |api| api.detach(&endpoint, true).await);
                ended(gone.map(|endpoint| held_by_endpoint(&endpoint)))
            }
            Kind::Network => {
                let gone = self.api.ask(async |api| api.network_remove(name).await);
                ended(gone.map(|network| held_by_network(&network)))
            }
            Kind::Service => {
                let gone = self.api.ask(async |api| api.service_remove(name).await);
                ended(gone.map(|service| held_by_service(&service)))
            }
        };
        match gone {
            Ended::Done(keys) => {
                // An earlier request may have removed it already.
                let asked = thing.doubtful.unwrap_or(asked);
                for key in &keys {
                    let said = Said::Freed(name.clone());
                    self.history.answered(key, asked, said);
                }
                Ended::Done(())
            }
            Ended::Refused(code, why) => {
                if thing.doubtful.is_none() {
                    // The object certainly exists; an agent that has just started may not know it yet.
                    things.push(thing);
                }
                Ended::Refused(code, why)
            }
            Ended::Unknown => {
                self.history.may_have_gone(name, asked);
                thing.doubtful.get_or_insert(asked);
                things.push(thing);
                Ended::Unknown
            }
        }
    }
}

/// Extracts the current holder's name from a conflict error.
fn holder_in(why: &str) -> Option<String> {
    let mut words = why.split([' ', ';', ',']);
    words.find(|word| matches!(*word, "endpoint" | "service" | "network"))?;
    words.next().map(str::to_owned)
}

fn ended<T>(answer: Result<T, CliError>) -> Ended<T> {
    match answer {
        Ok(done) => Ended::Done(done),
        Err(CliError::Api(error)) => match error.code {
            ErrorCode::TimedOut | ErrorCode::NoLeader | ErrorCode::Failed => Ended::Unknown,
            code => Ended::Refused(code, error.message),
        },
        Err(_) => Ended::Unknown,
    }
}
