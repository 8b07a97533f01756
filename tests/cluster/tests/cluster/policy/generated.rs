//! Random policies and changes: real packets on all paths must agree with the verdict function. Random traffic:
//! its suggestion must break none of it.

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::random::{Random, SEED_VARIABLE, faults};
use weft_cluster_tests::reach::Target;

use super::docker_world::DockerWorld;
use super::scene::{Clients, Expectations, HOST_PORT, Scene};
use super::world::World;

cases![
    packets_follow_the_verdict,
    docker_packets_follow_the_verdict
];

const OUTSIDE_ADDRESS: &str = "198.18.0.254";
/// Clients of published ports: outside, each host, and all of them.
const CLIENTS: [&str; 4] = [OUTSIDE_ADDRESS, "198.18.0.1", "198.18.0.2", "198.18.0.0/24"];
const PORTS: [&str; 7] = [
    "",
    "",
    "",
    ",port=80",
    ",port=80/udp",
    ",port=81-82",
    ",port=80,port=80-81/udp",
];
/// Each run has all of these, in this order.
const STEPS: [Step; 11] = {
    use Step::*;
    [
        Create, Create, Label, Create, Update, Replace, Restart, Audit, Subnet, Remove, Update,
    ]
};

#[derive(Clone, Copy, Debug)]
enum Step {
    Create,
    Update,
    Audit,
    Remove,
    /// Names a client of a port with `source=preserve`.
    Subnet,
    Label,
    Replace,
    Restart,
}

struct Generator<S> {
    random: Random,
    clients: Clients,
    world: S,
    policies: Vec<String>,
}

fn packets_follow_the_verdict() -> Result<()> {
    generate::<World>()
}

fn docker_packets_follow_the_verdict() -> Result<()> {
    generate::<DockerWorld>()
}

fn generate<S: Scene>() -> Result<()> {
    let (seed, world) = (Random::seed()?, S::up()?);
    let mut generator = Generator {
        random: Random::new(seed),
        clients: world.clients()?,
        world,
        policies: Vec::new(),
    };
    let result = generator
        .change_policies()
        .and_then(|()| generator.follow_suggestion().context("with the suggestion"));
    result.with_context(|| {
        let policies = generator
            .world
            .cluster()
            .weft(1, "policy ls")
            .unwrap_or_default();
        format!("{SEED_VARIABLE}={seed}: {policies}")
    })
}

impl<S: Scene> Generator<S> {
    fn change_policies(&mut self) -> Result<()> {
        self.world.cluster().settle(1)?;
        ensure!(self.verify().context("without policies")? == 0);
        self.fill_the_leases().context("with a full map")?;
        let mut closed = 0;
        for (round, step) in STEPS
            .iter()
            .cycle()
            .take(STEPS.len().max(faults()?))
            .enumerate()
        {
            closed += self
                .round(*step, round)
                .with_context(|| format!("round {round}, {step:?}"))?;
        }
        ensure!(closed > 0, "nothing was closed");
        while !self.policies.is_empty() {
            self.remove_oldest()?;
            self.verify().context("while the policies go")?;
        }
        Ok(())
    }

    /// Restricts all containers without closing a path, and displaces the leases of their open connections.
    fn fill_the_leases(&mut self) -> Result<()> {
        self.weft("policy create all --for containers --deny-from containers,port=9")?;
        self.verify()?;
        let expectations = self.world.expectations()?;
        let is_on_front = |it: &&Target| it.address.to_string().starts_with("10.70.");
        let mut paths = expectations.iter();
        let path =
            paths.find_map(|(name, targets)| Some((name, targets.iter().find(is_on_front)?)));
        let (name, target) = path.context("no client on the network front")?;
        self.clients.flood(name, target.address.ip())?;
        ensure!(self.verify()? == 0);
        self.weft("policy rm all")
    }

    /// Records idle and short-lived connections, applies the suggestion, and verifies both.
    fn follow_suggestion(&mut self) -> Result<()> {
        let (idle, brief) = (
            self.some_paths(|it| !it.is_udp)?,
            self.some_paths(|_| true)?,
        );
        self.clients.verify(&idle)?;
        for network in ["front", "back"] {
            self.weft(&format!("network update {network} --flows"))?;
        }
        let cluster = self.world.cluster();
        cluster.settle(1)?;
        self.weft("flows --duration 1ms")?;
        self.world.clients()?.verify(&brief)?;
        let suggested = cluster.weft(1, "policy suggest --duration 1ms")?;
        cluster.sh(1, &["sh", "-ec", &suggested])?;
        self.clients.verify(&idle).context("idle connections")?;
        self.clients.verify(&brief).context("brief connections")?;
        ensure!(self.verify()? > 0, "it has closed nothing");
        Ok(())
    }

    fn some_paths(&mut self, is_eligible: fn(&Target) -> bool) -> Result<Expectations> {
        let mut paths = self.world.expectations()?;
        for targets in paths.values_mut() {
            targets.retain(|it| is_eligible(it) && self.random.below(6) == 0);
        }
        Ok(paths)
    }

    fn weft(&self, command: &str) -> Result<()> {
        self.world.cluster().weft(1, command).map(drop)
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.random.index(from.len())]
    }

    fn peer(&mut self, list: &str) -> String {
        match self.random.below(10) {
            0 if list.starts_with("allow") => "none".to_owned(),
            1 if list.ends_with("to") => format!("{OUTSIDE_ADDRESS},port={HOST_PORT}"),
            2..=4 => format!("{}{}", self.pick(S::PEERS), self.pick(&PORTS)),
            _ => format!("{}{}", self.pick(S::SELECTORS), self.pick(&PORTS)),
        }
    }

    fn rules(&mut self) -> String {
        let mut flags = format!("--for {}", self.pick(S::SELECTORS));
        for _ in 0..=self.random.below(2) {
            let list = self.pick(&[
                "allow-from",
                "allow-from",
                "allow-to",
                "allow-to",
                "deny-from",
                "deny-to",
            ]);
            for _ in 0..=self.random.below(3) {
                flags += &format!(" --{list} {}", self.peer(list));
            }
        }
        flags
    }

    /// Returns the number of closed paths.
    fn round(&mut self, step: Step, round: usize) -> Result<usize> {
        let (rules, known) = (self.rules(), self.random.index(self.policies.len().max(1)));

        match step {
            Step::Create | Step::Subnet => {
                let client = self.pick(&CLIENTS);
                let subnet = format!(
                    "--for {} --{}-from {client}",
                    S::PUBLISHED,
                    self.pick(&["allow", "deny"])
                );
                let rules = if matches!(step, Step::Subnet) {
                    subnet
                } else {
                    rules
                };
                self.weft(&format!("policy create p{round} {rules}"))?;
                self.policies.push(format!("p{round}"));
            }
            Step::Update => {
                let all = "--clear allow-from --clear allow-to --clear deny-from --clear deny-to";
                self.weft(&format!(
                    "policy update {} {all} {rules}",
                    self.policies[known]
                ))?;
            }
            Step::Audit => self.weft(&format!("policy update {} --audit", self.policies[known]))?,
            Step::Remove => {
                // Old ones would soon close everything.
                while self.policies.len() > 3 {
                    self.remove_oldest()?;
                    self.verify()?;
                }
                self.remove_oldest()?;
            }
            Step::Label => {
                let tier = self.pick(&["a", "b", "c"]);
                self.world.relabel(&mut self.random, tier)?;
                self.world.cluster().settle(1)?;
            }
            Step::Replace => {
                self.clients = Clients::default();
                self.world.replace(&mut self.random)?;
                self.clients = self.world.clients()?;
                self.world.cluster().settle(1)?;
            }
            Step::Restart => {
                let host = self.pick(&[1, 2]);
                let expectations = self.world.expectations()?;
                self.world.cluster().host(host)?.kill_agent()?;
                self.clients
                    .verify(&expectations)
                    .context("without the agent")?;
                self.world.cluster().start_agent(host)?;
                self.world.cluster().settle(host)?;
            }
        }
        self.verify()
    }

    /// Each removal needs its own check: it can close paths that the next one opens, and that ends their connections.
    fn remove_oldest(&mut self) -> Result<()> {
        let oldest = self.policies.remove(0);
        self.weft(&format!("policy rm {oldest}"))
    }

    /// Returns the number of closed paths.
    fn verify(&mut self) -> Result<usize> {
        let expectations = self.world.expectations()?;
        self.clients.verify(&expectations)?;
        Ok(expectations
            .values()
            .flatten()
            .filter(|it| !it.is_open)
            .count())
    }
}
