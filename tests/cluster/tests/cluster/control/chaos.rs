//! Injects random faults while clients of every node compete for exclusive resources.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use weft_api::types::Role;
use weft_cluster_tests::api::Api;
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::random::{Random, faults};
use weft_cluster_tests::{disk, slow};

use self::client::{CONTENDED, Client, Count, GIVEN, NAMESPACES, SUBNET};
use self::fault::{Breaker, Fault};
use self::history::{History, Said};
use self::roles::Roles;
use super::crash::{able, with_seed};
use super::witness::Witness;

mod client;
mod deck;
mod fault;
mod history;
mod restore;
mod roles;
mod state;
mod wrong;

cases![
    random_faults_keep_history_linear,
    wrong::invalid_histories_are_detected,
];

const HOSTS: usize = 5;
/// Number of rounds between two restores. A round is one deck of faults and a full check.
const ROUNDS_PER_RESTORE: usize = 3;

/// One run of the test.
struct Chaos<'a> {
    cluster: &'a Cluster,
    /// Answers since the start or the last restore.
    history: Arc<History>,
    /// The steps so far, for the report of a failure.
    steps: &'a mut Vec<String>,
    /// Number of times that clients have started; makes names unique.
    round: usize,
    faults: usize,
    requests: Count,
    /// Longest time until all nodes had the same state.
    slowest: Duration,
}

fn random_faults_keep_history_linear() -> Result<()> {
    with_seed(break_and_compare)
}

fn break_and_compare(random: &mut Random, steps: &mut Vec<String>) -> Result<()> {
    let (wanted, started) = (faults()?.max(1), Instant::now());
    let cluster = Cluster::with(&options(HOSTS)?.without_agents())?;
    slow::start_agents(&cluster, HOSTS)?;
    cluster.form(3, HOSTS)?;
    cluster.weft(1, &format!("network create {CONTENDED} --subnet {SUBNET}"))?;
    cluster.weft(1, &format!("network create {GIVEN}"))?;
    (1..=HOSTS).try_for_each(|host| add_namespaces(&cluster, host))?;
    let breaker = Breaker::new(&cluster)?;
    let mut chaos = Chaos {
        cluster: &cluster,
        history: Arc::new(History::new()),
        steps,
        round: 0,
        faults: 0,
        requests: Count::default(),
        slowest: Duration::ZERO,
    };
    chaos.begin_history()?;
    let (mut rounds, mut restores) = (0, 0);
    while chaos.faults < wanted {
        chaos.temporary_faults(&breaker, random)?;
        if rounds % ROUNDS_PER_RESTORE == 0 {
            chaos.restore(random)?;
            clear(&cluster, &chaos.history)?;
            chaos.faults += 1;
            restores += 1;
        }
        rounds += 1;
    }
    println!(
        "    {} faults, {restores} of them restores, {:?}, slowest to settle {:?}, {:?} in all",
        chaos.faults,
        chaos.requests,
        chaos.slowest,
        started.elapsed()
    );
    Ok(())
}

fn add_namespaces(cluster: &Cluster, host: usize) -> Result<()> {
    (0..NAMESPACES).try_for_each(|number| {
        let add = ["ip", "netns", "add", &format!("ns{number}")];
        cluster.sh(host, &add).map(drop)
    })
}

impl Chaos<'_> {
    fn note(&mut self, step: String) {
        self.steps
            .push(format!("{:.3?}: {step}", self.history.now()));
    }

    /// Forgets all answers, and starts from the current holders.
    fn begin_history(&mut self) -> Result<()> {
        self.history = Arc::new(History::new());
        for (key, holder) in held(&self.cluster.api(1)?)? {
            let now = self.history.now();
            self.history.answered(&key, now, Said::Taken(holder));
        }
        Ok(())
    }

    /// Injects one round of faults, which a container on each host must survive, and checks the result.
    fn temporary_faults(&mut self, breaker: &Breaker<'_>, random: &mut Random) -> Result<()> {
        let witnesses = (1..=HOSTS).map(|host| self.witness(host, GIVEN));
        let mut witnesses = witnesses.collect::<Result<Vec<_>>>()?;
        let done_before = self.requests.done;
        self.while_clients_ask(random, |chaos, random| {
            for kind in deck::shuffled(random) {
                let roles = Roles::reported(chaos.cluster, random)?;
                let faults = fault::choose(kind, random, &roles);
                chaos.note(format!("{faults:?}"));
                if let [Fault::Revert(host)] = faults[..] {
                    Roles::settled(chaos.cluster)?;
                    disk::snapshot(chaos.cluster, host)?;
                    witnesses.push(chaos.witness(host, GIVEN)?);
                }
                breaker.inject(&faults, random)?;
                chaos.faults += faults.len();
            }
            Ok(())
        })?;
        let requests = self.requests;
        ensure!(
            requests.done > done_before,
            "nothing was done: {requests:?}"
        );
        self.check()?;
        for witness in &witnesses {
            witness.check(self.cluster, 1)?;
        }
        clear(self.cluster, &self.history)
    }

    /// Starts a container that no client knows.
    fn witness(&self, host: usize, network: &str) -> Result<Witness> {
        let name = format!("w{host}-{}-{network}", self.steps.len());
        self.history.may_have_come(&name, self.history.now());
        able(&self.cluster.api(host)?)?;
        Witness::run(self.cluster, host, network, &name, "")
    }

    /// Runs a client on each host in parallel with `meanwhile`, and stops the clients after it.
    fn while_clients_ask<T>(
        &mut self,
        random: &mut Random,
        meanwhile: impl FnOnce(&mut Self, &mut Random) -> Result<T>,
    ) -> Result<T> {
        self.round += 1;
        let history = Arc::clone(&self.history);
        let clients = (1..=HOSTS).map(|host| {
            let own = Random::new(random.next());
            Client::of(self.cluster, host, &history, own, self.round)
        });
        let clients = clients.collect::<Result<Vec<_>>>()?;
        let enough = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let asking = { clients.into_iter() }.map(|client| scope.spawn(|| client.run(enough)));
            let asking: Vec<_> = asking.collect();
            let done = meanwhile(self, random);
            enough.store(true, Ordering::Relaxed);
            for client in asking {
                self.requests += client.join().map_err(|_| anyhow!("a client panicked"))??;
            }
            done
        })
    }

    /// Waits until all nodes have the same state, and checks the history that has led to it.
    fn check(&mut self) -> Result<()> {
        self.note("full check".to_owned());
        let mended = Instant::now();
        state::until_equal(self.cluster)?;
        self.slowest = self.slowest.max(mended.elapsed());
        let asked = self.history.now();
        let held = held(&self.cluster.api(1)?)?;
        self.history.looked(asked, &held);
        self.history.check()
    }
}

/// Returns the holder of each resource, as a node reports it. Fails if a resource has two holders.
fn held(api: &Api) -> Result<BTreeMap<String, String>> {
    let mut held = BTreeMap::new();
    let mut hold = |keys: Vec<String>, name: &str| {
        for key in keys {
            if let Some(other) = held.insert(key.clone(), name.to_owned()) {
                return Err(anyhow!("{key} is held by {other} and {name}"));
            }
        }
        Ok(())
    };
    for endpoint in api.endpoints()? {
        hold(client::held_by_endpoint(&endpoint), &endpoint.name)?;
    }
    for network in api.networks()? {
        hold(client::held_by_network(&network), &network.name)?;
    }
    for service in api.ask(async |api| api.services().await)? {
        hold(client::held_by_service(&service), &service.name)?;
    }
    Ok(held)
}

/// Removes everything that clients created, even if no client knows of it.
fn clear(cluster: &Cluster, history: &History) -> Result<()> {
    // Use a manager: a worker may not remove endpoints of other nodes, and roles have changed.
    let nodes = cluster.api(1)?.nodes()?;
    let manager = nodes.iter().find(|node| node.role == Role::Manager);
    let manager = manager.context("no manager")?.name.trim_start_matches('h');
    let api = cluster.api(manager.parse()?)?;
    let freed = |keys: Vec<String>, name: &str, asked: Duration| {
        let said = Said::Freed(name.to_owned());
        { keys.iter() }.for_each(|key| history.answered(key, asked, said.clone()));
    };
    for endpoint in api.endpoints()? {
        let asked = history.now();
        api.ask(async |api| api.detach(&endpoint.id, true).await)?;
        freed(client::held_by_endpoint(&endpoint), &endpoint.name, asked);
    }
    for service in api.ask(async |api| api.services().await)? {
        let asked = history.now();
        api.ask(async |api| api.service_remove(&service.id).await)?;
        freed(client::held_by_service(&service), &service.name, asked);
    }
    for network in api.networks()? {
        if [CONTENDED, GIVEN].contains(&network.name.as_str()) || network.ingress {
            continue;
        }
        let asked = history.now();
        api.ask(async |api| api.network_remove(&network.id).await)?;
        freed(client::held_by_network(&network), &network.name, asked);
    }
    Ok(())
}
