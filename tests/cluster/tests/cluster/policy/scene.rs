//! What the generated cases need from a lab: clients, and the verdict on each of their paths.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use weft_api::types::{PolicyCheckRequest, PolicyOutcome};
use weft_cluster_tests::api::Api;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::random::Random;
use weft_cluster_tests::reach::Target;
use weft_cluster_tests::talk::Talk;

/// Port of the servers on the hosts and outside.
pub(super) const HOST_PORT: u16 = 7000;

/// The targets of each client.
pub(super) type Expectations = BTreeMap<&'static str, Vec<Target>>;

/// A manager, a worker and their containers.
pub(super) trait Scene: Sized {
    const SELECTORS: &[&str];
    /// The peers that are no selectors, and that every list may have.
    const PEERS: &[&str];
    /// Selects containers whose published ports see their clients.
    const PUBLISHED: &str;

    fn up() -> Result<Self>;
    fn cluster(&self) -> &Cluster;
    /// Starts the probe `reach` for each client.
    fn clients(&self) -> Result<Clients>;
    /// Asks `weft policy check` about every path.
    fn expectations(&self) -> Result<Expectations>;
    /// Sets the label `tier` of any container.
    fn relabel(&self, random: &mut Random, tier: &str) -> Result<()>;
    /// Replaces any container. No client may run.
    fn replace(&mut self, random: &mut Random) -> Result<()>;
}

#[derive(Default)]
pub(super) struct Clients(pub(super) BTreeMap<&'static str, Talk>);

impl Clients {
    /// Lets a client start more flows than can have a lease on the fast path.
    pub(super) fn flood(&mut self, name: &str, to: IpAddr) -> Result<()> {
        let client = self.0.get_mut(name).context("no such client")?;
        client.send(&to.to_string())?;
        client.line().map(drop)
    }

    /// Sends real packets on all paths, also through the sockets that have worked in the last round.
    pub(super) fn verify(&mut self, expectations: &Expectations) -> Result<()> {
        for (name, client) in &mut self.0 {
            client.send(&serde_json::to_string(&expectations[name])?)?;
        }
        let mut surprises = Vec::new();
        for (name, client) in &mut self.0 {
            let found: Vec<String> = serde_json::from_str(&client.line()?)?;
            surprises.extend(found.iter().map(|it| format!("{name}: {it}")));
        }
        ensure!(surprises.is_empty(), "{}", surprises.join("\n"));
        Ok(())
    }
}

/// Returns `None` if the verdicts on the possible servers differ. Traffic that is not enforced must pass.
pub(super) fn target(
    api: &Api,
    source: &str,
    (address, is_udp): (SocketAddr, bool),
    servers: &[String],
) -> Result<Option<Target>> {
    let mut verdicts = BTreeSet::new();
    for server in servers {
        let request = PolicyCheckRequest {
            source: source.to_owned(),
            destination: format!("{server}{}", if is_udp { "/udp" } else { "" }),
            ipv6: false,
        };
        let check = api.ask(async |client| client.policy_check(&request).await);
        verdicts.insert(
            check.with_context(|| format!("{request:?}"))?.outcome != PolicyOutcome::Denied,
        );
    }
    let is_open = verdicts.pop_first().filter(|_| verdicts.is_empty());
    Ok(is_open.map(|is_open| Target {
        address,
        is_udp,
        is_open,
    }))
}
