//! Kills agents at random times, and reboots hosts.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use weft_api::exit::CliError;
use weft_api::types::AttachRequest;
use weft_cluster_tests::api::Api;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::random::{Random, SEED_VARIABLE};
use weft_cluster_tests::{PATIENCE, conform, eventually, kernel, power};
use weft_lab::PingSpec;

use self::model::{Model, Outcome, Step};

mod churn;
mod model;

cases![
    killed_agent_leaves_no_partial_change,
    churn::nodes_converge_after_kills,
    reboot_removes_endpoints,
    reused_namespace_is_distinguished,
];

const HOSTS: usize = 3;
/// Number of kills.
const KILLS: usize = 40;
/// Number of kills between two comparisons with the kernels.
const KILLS_PER_LOOK: usize = 10;
/// Number of attachable namespaces on each host.
const NAMESPACES: u64 = 4;
/// Prefix of their paths, without the number.
const NAMESPACE: &str = "/run/netns/ns";
/// Maximum delay between a request and the kill, in microseconds.
const KILL_WITHIN_US: u64 = 40_000;
/// Additional delay for `weft run`, which takes longer to send its request, in microseconds.
const RUN_STARTS_WITHIN_US: u64 = 30_000;
/// Number of steps reported with a failure.
const TOLD: usize = 40;
/// Network of the containers that ping; it is never removed.
const STEADY: &str = "steady";
/// Names of these containers.
const STEADY_ENDPOINTS: [&str; 2] = ["a", "b"];

/// Sends requests in sequence until an answer is lost; returns the outcomes.
fn carry_out(cluster: &Cluster, host: usize, steps: &[Step]) -> Result<Vec<Outcome>> {
    let api = cluster.api(host)?;
    let mut outcomes = Vec::new();
    for step in steps {
        let outcome = one(cluster, &api, host, step)?;
        let lost = matches!(outcome, Outcome::Unknown(_));
        outcomes.push(outcome);
        if lost {
            break;
        }
    }
    Ok(outcomes)
}

fn one(cluster: &Cluster, api: &Api, host: usize, step: &Step) -> Result<Outcome> {
    let typed = |command: String| -> Result<Outcome> {
        let ran = cluster.try_weft(host, &command)?;
        Ok(match ran.status {
            0 => Outcome::Done,
            _ => Outcome::Unknown(ran.stderr),
        })
    };
    let answer = match step {
        Step::Create { name, options } => {
            return typed(format!("network create {name} {options}"));
        }
        Step::Run { name, network } => {
            return typed(format!(
                "run --network {network} --name {name} --detach -- sleep inf"
            ));
        }
        Step::End(namespace) => {
            let another = format!("ip netns del ns{namespace}; ip netns add ns{namespace}");
            cluster.sh(host, &["sh", "-c", &another])?;
            return Ok(Outcome::Done);
        }
        Step::Attach {
            name,
            network,
            namespace,
        } => attach(api, &request(name, network, *namespace)),
        Step::Detach { name, network } => detach(api, name, network),
        Step::Move {
            name,
            network,
            namespace,
        } => return move_here(api, request(name, network, *namespace)),
        Step::Remove(name) => api
            .ask(async |client| client.network_remove(name).await)
            .map(drop),
    };
    Ok(Outcome::of(answer))
}

/// Builds a request that attaches a namespace of the host.
fn request(name: &str, network: &str, namespace: u64) -> AttachRequest {
    AttachRequest {
        name: Some(name.to_owned()),
        netns: Some(PathBuf::from(format!("{NAMESPACE}{namespace}"))),
        ..AttachRequest::new(network)
    }
}

fn attach(api: &Api, request: &AttachRequest) -> Result<(), CliError> {
    api.ask(async |client| client.attach(request).await)
        .map(drop)
}

fn detach(api: &Api, name: &str, network: &str) -> Result<(), CliError> {
    let endpoint = format!("{name}.{network}");
    api.ask(async |client| client.detach(&endpoint, true).await)
        .map(drop)
}

/// Detaches an endpoint from any host and attaches a new one here with its name and addresses.
fn move_here(api: &Api, mut request: AttachRequest) -> Result<Outcome> {
    let (name, network) = (request.name.clone(), request.network.clone());
    let name = name.context("no name")?;
    let there = match api.endpoints() {
        Ok(there) => there,
        Err(error) => return Ok(Outcome::of(Err(error))),
    };
    let mut there = there.into_iter();
    let Some(old) = there.find(|old| old.name == name && old.network == network) else {
        return Ok(Outcome::Refused("it does not exist".to_owned()));
    };
    if let Err(error) = detach(api, &name, &network) {
        return Ok(Outcome::of(Err(error)));
    }
    (request.ip, request.ip6) = (old.ipv4, old.ipv6);
    Ok(match attach(api, &request) {
        Ok(()) => Outcome::Done,
        // The endpoint may not exist at all now.
        Err(error) => Outcome::Unknown(error.to_string()),
    })
}

/// Returns the number of the namespace at a path, if it is one of the test's own.
fn number_of(netns: &str) -> Option<u64> {
    netns.strip_prefix(NAMESPACE)?.parse().ok()
}

/// Waits until an agent has a leader and a quorum, so that writes succeed.
pub(crate) fn able(api: &Api) -> Result<()> {
    eventually("the agent has a leader", || {
        let status = api.status()?;
        ensure!(status.leader.is_some(), "none");
        ensure!(
            status.managers.reachable >= status.managers.needed,
            "{:?}",
            status.managers
        );
        Ok(())
    })
}

/// Waits until every kernel matches the cluster state, then checks all certain facts of the model.
/// Returns the time until the kernels matched.
fn settled(cluster: &Cluster, hosts: usize, model: &mut Model) -> Result<Duration> {
    let started = Instant::now();
    able(&cluster.api(1)?)?;
    eventually("every kernel matches the cluster state", || {
        cluster.settle(1)?;
        (1..=hosts).try_for_each(|host| conform::check(cluster, host))
    })?;
    let took = started.elapsed();
    for host in 1..=hosts {
        let api = cluster.api(host)?;
        // The first host resolves uncertain facts; the others must agree.
        model
            .resolve(&api)
            .with_context(|| format!("as h{host} sees it"))?;
    }
    Ok(took)
}

fn killed_agent_leaves_no_partial_change() -> Result<()> {
    with_seed(kill_and_compare)
}

/// Runs a case with reproducible random choices; a failure reports the seed and the last steps.
pub(crate) fn with_seed(case: fn(&mut Random, &mut Vec<String>) -> Result<()>) -> Result<()> {
    let seed = Random::seed()?;
    println!("    {SEED_VARIABLE}={seed}");
    let mut random = Random::new(seed);
    let mut said = Vec::new();
    let done = case(&mut random, &mut said);
    done.with_context(|| format!("{SEED_VARIABLE}={seed}; the last steps: {}", last(&said)))
}

fn last(said: &[String]) -> String {
    let from = said.len().saturating_sub(TOLD);
    format!("\n  {}", said[from..].join("\n  "))
}

fn kill_and_compare(random: &mut Random, said: &mut Vec<String>) -> Result<()> {
    let started = Instant::now();
    let cluster = Cluster::up(HOSTS)?;
    let ping = steady_ping(&cluster, HOSTS)?;
    let mut model = Model::default();
    let (mut slowest, mut longest, mut lost) = (Duration::ZERO, Duration::ZERO, 0);
    for kill in 1..=KILLS {
        let host = usize::try_from(1 + random.below(HOSTS as u64))?;
        able(&cluster.api(host)?)?;
        let steps = model.choose(host, random);
        let mut delay = random.below(KILL_WITHIN_US);
        if matches!(steps.first(), Some(Step::Run { .. })) {
            delay += random.below(RUN_STARTS_WITHIN_US);
        }
        let delay = Duration::from_micros(delay);
        let (outcomes, down) = interrupted(&cluster, host, &steps, delay)?;
        slowest = slowest.max(down);
        lost += usize::from(matches!(outcomes.last(), Some(Outcome::Unknown(_))));
        for (step, outcome) in steps.iter().zip(&outcomes) {
            said.push(format!(
                "h{host} killed after {delay:?}: {step:?}: {outcome}"
            ));
            model.learn(host, step, outcome);
        }
        if kill % 2 == 0 {
            undisturbed(&cluster, &mut model, random, said)?;
        }
        if kill % KILLS_PER_LOOK == 0 {
            longest = longest.max(settled(&cluster, HOSTS, &mut model)?);
        }
    }
    let report = ping.finish()?;
    println!(
        "    {KILLS} kills, {lost} answers lost, slowest restart {slowest:?}, slowest to settle \
         {longest:?}, {} pings, longest gap {} us, {:?} in all",
        report.sent,
        report.longest_gap_us,
        started.elapsed()
    );
    steady(&report, 0)
}

/// Starts a ping between two permanent containers, and creates namespaces to attach.
fn steady_ping(cluster: &Cluster, hosts: usize) -> Result<weft_lab::Pinger> {
    cluster.weft(1, &format!("network create {STEADY}"))?;
    let [first, second] = STEADY_ENDPOINTS;
    cluster.container(1, STEADY, first)?;
    let second = cluster.container(2, STEADY, second)?;
    for host in 1..=hosts {
        for number in 0..NAMESPACES {
            cluster.sh(host, &["ip", "netns", "add", &format!("ns{number}")])?;
        }
    }
    cluster.settle(1)?;
    let spec = PingSpec::once(second.parse::<std::net::IpAddr>()?).endless(10_000);
    let ping = cluster
        .host(1)?
        .start_ping(Some(&format!("{first}.{STEADY}")), &spec)?;
    kernel::flowing(cluster, 1, STEADY)?;
    Ok(ping)
}

/// Kills the agent while it handles requests, and restarts it. Returns the outcomes, and the time
/// from the kill until the agent answered again.
fn interrupted(
    cluster: &Cluster,
    number: usize,
    steps: &[Step],
    delay: Duration,
) -> Result<(Vec<Outcome>, Duration)> {
    let host = cluster.host(number)?;
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| carry_out(cluster, number, steps));
        std::thread::sleep(delay);
        host.kill_agent()?;
        let killed = Instant::now();
        host.start_agent()?;
        host.wait_ready(PATIENCE)?;
        let down = killed.elapsed();
        let asked = asking
            .join()
            .map_err(|_| anyhow::anyhow!("the client panicked"))?;
        Ok((asked?, down))
    })
}

/// Sends requests to a random host without a kill.
fn undisturbed(
    cluster: &Cluster,
    model: &mut Model,
    random: &mut Random,
    said: &mut Vec<String>,
) -> Result<()> {
    let host = usize::try_from(1 + random.below(HOSTS as u64))?;
    able(&cluster.api(host)?)?;
    let steps = model.choose(host, random);
    let outcomes = carry_out(cluster, host, &steps)?;
    for (step, outcome) in steps.iter().zip(&outcomes) {
        said.push(format!("h{host} undisturbed: {step:?}: {outcome}"));
        model.learn(host, step, outcome);
    }
    Ok(())
}

fn reboot_removes_endpoints() -> Result<()> {
    let cluster = Cluster::up(HOSTS)?;
    cluster.weft(1, "network create web")?;
    for host in 1..=HOSTS {
        cluster.container(host, "web", &format!("c{host}"))?;
        cluster.sh(host, &["ip", "netns", "add", "blue"])?;
        cluster.weft(
            host,
            &format!("attach web --netns /run/netns/blue --name b{host}"),
        )?;
    }
    cluster.settle(1)?;
    let endpoints = cluster.api(1)?.endpoints()?;
    ensure!(endpoints.len() == 2 * HOSTS, "{endpoints:?}");
    for host in 1..=HOSTS {
        cluster.host(host)?.kill_agent()?;
    }
    for host in 1..=HOSTS {
        let name = format!("h{host}");
        let here = endpoints
            .iter()
            .filter(|e| e.node == name && e.netns.starts_with("/proc"));
        power::off(&cluster, host, here.map(|endpoint| endpoint.netns.as_str()))?;
    }
    for host in 1..=HOSTS {
        cluster.host(host)?.start_agent()?;
    }
    for host in 1..=HOSTS {
        cluster.host(host)?.wait_ready(PATIENCE)?;
    }
    eventually("the endpoints of the previous boot are removed", || {
        (1..=HOSTS).try_for_each(|host| {
            let endpoints = cluster.api(host)?.endpoints()?;
            ensure!(endpoints.is_empty(), "h{host}: {endpoints:?}");
            conform::check(&cluster, host)
        })
    })?;
    let networks = cluster.api(2)?.networks()?;
    ensure!(
        networks.iter().any(|network| network.name == "web"),
        "{networks:?}"
    );
    works_again(&cluster)
}

/// Checks that new containers start and reach each other.
fn works_again(cluster: &Cluster) -> Result<()> {
    cluster.container(1, "web", "c1")?;
    let third = cluster.container(3, "web", "c3")?;
    cluster.settle(1)?;
    let spec = PingSpec::once(third.parse::<std::net::IpAddr>()?);
    let report = cluster.host(1)?.ping(Some("c1.web"), &spec)?;
    ensure!(report.lost == 0, "{report:?}");
    conforms(cluster)
}

/// Waits until every kernel matches the cluster state.
fn conforms(cluster: &Cluster) -> Result<()> {
    eventually("every kernel matches the cluster state", || {
        (1..=HOSTS).try_for_each(|host| conform::check(cluster, host))
    })
}

/// After a reboot, a new namespace may have the path, device and inode of an old one.
fn reused_namespace_is_distinguished() -> Result<()> {
    let cluster = Cluster::up(HOSTS)?;
    cluster.weft(1, "network create web")?;
    cluster.container(1, "web", "a")?;
    cluster.sh(2, &["ip", "netns", "add", "blue"])?;
    cluster.weft(2, "attach web --netns /run/netns/blue --name b")?;
    cluster.settle(1)?;
    cluster.host(2)?.kill_agent()?;
    let other = "echo 00000000-0000-4000-8000-000000000000 > /run/boot_id && \
                 mount --bind /run/boot_id /proc/sys/kernel/random/boot_id";
    cluster.sh(2, &["sh", "-c", other])?;
    cluster.start_agent(2)?;
    eventually("the endpoint and its interface are removed", || {
        let endpoints = cluster.api(1)?.endpoints()?;
        ensure!(
            endpoints.iter().all(|endpoint| endpoint.name == "a"),
            "{endpoints:?}"
        );
        (1..=HOSTS).try_for_each(|host| conform::check(&cluster, host))
    })?;
    // The namespace may be attached again, with its new identity.
    cluster.weft(2, "attach web --netns /run/netns/blue --name b")?;
    cluster.settle(1)?;
    conforms(&cluster)
}
