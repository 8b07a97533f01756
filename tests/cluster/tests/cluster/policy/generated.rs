//! Random policies and changes: real packets on all paths must agree with the verdict function.

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::random::{Random, SEED_VARIABLE, faults};

use super::world::{CONTAINERS, HOST_PORT, World};

cases![packets_follow_the_verdict];

const SELECTORS: [&str; 12] = [
    "containers",
    "service=web",
    "service=shop",
    "network=front",
    "network=back",
    "label=tier",
    "label=tier=a",
    "label=tier=b,network=front",
    "name=api",
    "name=api,network=back",
    "name=db",
    "name=batch",
];
const ADDRESSES: [&str; 5] = [
    "hosts",
    "outside",
    "outside",
    "10.70.0.0/30",
    "10.71.0.0/24",
];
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
    /// Names the outside client of a port with `source=preserve`.
    Subnet,
    Label,
    Replace,
    Restart,
}

struct Generator {
    random: Random,
    world: World,
    policies: Vec<String>,
}

fn packets_follow_the_verdict() -> Result<()> {
    let seed = Random::seed()?;
    let mut generator = Generator {
        random: Random::new(seed),
        world: World::up()?,
        policies: Vec::new(),
    };
    let expectations = generator.world.expectations()?;
    ensure!(expectations.values().flatten().all(|it| it.is_open));
    generator
        .world
        .verify(&expectations)
        .context("without policies")?;
    let mut closed = 0;
    for (round, step) in STEPS
        .iter()
        .cycle()
        .take(STEPS.len().max(faults()?))
        .enumerate()
    {
        closed += generator.round(*step, round).with_context(|| {
            let policies = generator
                .world
                .cluster
                .json(1, "policy ls")
                .unwrap_or_default();
            format!("{SEED_VARIABLE}={seed}, round {round}, {step:?}: {policies}")
        })?;
    }
    ensure!(closed > 0, "{SEED_VARIABLE}={seed} has closed nothing");
    while !generator.policies.is_empty() {
        generator.remove_oldest()?;
        generator.verify().context("while the policies go")?;
    }
    Ok(())
}

impl Generator {
    fn weft(&self, command: &str) -> Result<()> {
        self.world.cluster.weft(1, command).map(drop)
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.random.index(from.len())]
    }

    fn peer(&mut self, list: &str) -> String {
        let outside = self.world.addresses[2];
        match self.random.below(10) {
            0 if list.starts_with("allow") => "none".to_owned(),
            1 if list.ends_with("to") => format!("{outside},port={HOST_PORT}"),
            2..=4 => format!("{}{}", self.pick(&ADDRESSES), self.pick(&PORTS)),
            _ => format!("{}{}", self.pick(&SELECTORS), self.pick(&PORTS)),
        }
    }

    fn rules(&mut self) -> String {
        let mut flags = format!("--for {}", self.pick(&SELECTORS));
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
        let container = self.random.index(CONTAINERS.len());
        let (name, host, networks, _) = CONTAINERS[container];
        match step {
            Step::Create | Step::Subnet => {
                let client = self.world.addresses[2];
                let subnet = format!(
                    "--for service=shop --{}-from {client}",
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
                self.weft(&format!(
                    "endpoint update {name}.{} --label-add tier={tier}",
                    networks[0]
                ))?;
                self.world.cluster.settle(1)?;
            }
            Step::Replace => self.world.replace(container)?,
            Step::Restart => {
                let expectations = self.world.expectations()?;
                self.world.cluster.host(host)?.kill_agent()?;
                self.world
                    .verify(&expectations)
                    .context("without the agent")?;
                self.world.cluster.start_agent(host)?;
                self.world.cluster.settle(host)?;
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
        self.world.verify(&expectations)?;
        Ok(expectations
            .values()
            .flatten()
            .filter(|it| !it.is_open)
            .count())
    }
}
