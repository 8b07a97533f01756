//! Model of the requests so far and their known effects.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use weft_api::exit::CliError;
use weft_api::types::ErrorCode;
use weft_cluster_tests::api::Api;
use weft_cluster_tests::random::Random;

use super::{NAMESPACES, STEADY, STEADY_ENDPOINTS};

/// Number of endpoints above which more are removed than added.
const MANY: usize = 14;

/// Options for new networks; `#` is replaced by a unique number.
const KINDS: [&str; 9] = [
    "",
    "",
    "--ipv6",
    "--subnet fd00:77:#::/64",
    "--internal",
    "--multicast",
    "--encrypted",
    "--driver bridge",
    "--mtu 1300",
];

/// Whether an object exists, according to a client that may lose answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    Yes,
    No,
    Maybe,
}

/// A requested endpoint.
#[derive(Clone, Debug)]
struct Made {
    host: usize,
    network: String,
    /// Number of its namespace on the host; `None` for a container.
    namespace: Option<u64>,
    known: Known,
}

/// A request.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Create {
        name: String,
        options: String,
    },
    Attach {
        name: String,
        network: String,
        namespace: u64,
    },
    Run {
        name: String,
        network: String,
    },
    Detach {
        name: String,
        network: String,
    },
    /// Moves an endpoint from another host to a namespace of this one, with its name and addresses.
    Move {
        name: String,
        network: String,
        namespace: u64,
    },
    Remove(String),
    /// Deletes a namespace with its contents, and creates another with the same name.
    End(u64),
}

impl Step {
    /// Returns the endpoint that the step concerns.
    pub(super) fn endpoint(&self) -> Option<&str> {
        match self {
            Self::Attach { name, .. }
            | Self::Run { name, .. }
            | Self::Detach { name, .. }
            | Self::Move { name, .. } => Some(name),
            Self::Create { .. } | Self::Remove(_) | Self::End(_) => None,
        }
    }
}

/// Outcome of a request for its client.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Done,
    /// The request changed nothing.
    Refused(String),
    /// The answer was lost.
    Unknown(String),
}

impl Outcome {
    /// Converts an agent's answer, or the lack of one.
    pub(super) fn of(answer: Result<(), CliError>) -> Self {
        match answer {
            Ok(()) => Self::Done,
            Err(CliError::Api(error)) => match error.code {
                ErrorCode::TimedOut | ErrorCode::NoLeader | ErrorCode::Failed => {
                    Self::Unknown(error.message)
                }
                _ => Self::Refused(error.message),
            },
            Err(error) => Self::Unknown(error.to_string()),
        }
    }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Refused(why) => write!(f, "refused: {why}"),
            Self::Unknown(why) => write!(f, "not known: {}", why.trim()),
        }
    }
}

/// Known objects, apart from the permanent ones.
#[derive(Default)]
pub(super) struct Model {
    networks: BTreeMap<String, Known>,
    endpoints: BTreeMap<String, Made>,
    next: u64,
}

impl Model {
    fn fresh(&mut self, prefix: &str) -> String {
        self.next += 1;
        format!("{prefix}{}", self.next)
    }

    fn there(&self, host: Option<usize>) -> Vec<(&String, &Made)> {
        self.endpoints
            .iter()
            .filter(|(_, made)| made.known != Known::No && host.is_none_or(|h| h == made.host))
            .collect()
    }

    fn networks(&self) -> Vec<String> {
        let there = self
            .networks
            .iter()
            .filter(|(_, known)| **known == Known::Yes);
        there.map(|(name, _)| name.clone()).collect()
    }

    /// Chooses a request for a host, or the requests that remove a network with all its endpoints.
    pub(super) fn choose(&mut self, host: usize, random: &mut Random) -> Vec<Step> {
        let many = self.there(None).len() >= MANY;
        match random.below(100) {
            0..35 if !many => self.attach(host, random),
            35..50 if !many => {
                let network = self.any_network(random);
                let name = self.fresh("r");
                vec![Step::Run { name, network }]
            }
            50..60 => vec![self.create(random)],
            60..70 => self.remove(random),
            70..85 => self.bring(host, random),
            85..90 => vec![Step::End(random.below(NAMESPACES))],
            _ => self.detach(host, random),
        }
    }

    fn create(&mut self, random: &mut Random) -> Step {
        let name = self.fresh("n");
        let kind = random.pick(&KINDS).copied().unwrap_or_default();
        let options = kind.replace('#', &self.next.to_string());
        Step::Create { name, options }
    }

    /// Moves an endpoint from another host to this one.
    fn bring(&mut self, host: usize, random: &mut Random) -> Vec<Step> {
        let mut elsewhere = self.there(None);
        elsewhere.retain(|(_, made)| made.host != host);
        let Some((name, made)) = random.pick(&elsewhere) else {
            return self.attach(host, random);
        };
        let (name, network) = ((*name).clone(), made.network.clone());
        let namespace = random.below(NAMESPACES);
        if self.is_taken(host, &network, namespace) {
            return self.detach(host, random);
        }
        vec![Step::Move {
            name,
            network,
            namespace,
        }]
    }

    fn is_taken(&self, host: usize, network: &str, namespace: u64) -> bool {
        let mut there = self.there(Some(host)).into_iter();
        there.any(|(_, made)| made.network == network && made.namespace == Some(namespace))
    }

    fn any_network(&self, random: &mut Random) -> String {
        let networks = self.networks();
        random
            .pick(&networks)
            .map_or(STEADY, String::as_str)
            .to_owned()
    }

    fn attach(&mut self, host: usize, random: &mut Random) -> Vec<Step> {
        let network = self.any_network(random);
        let namespace = random.below(NAMESPACES);
        if self.is_taken(host, &network, namespace) {
            return self.detach(host, random);
        }
        let name = self.fresh("e");
        vec![Step::Attach {
            name,
            network,
            namespace,
        }]
    }

    fn detach(&mut self, host: usize, random: &mut Random) -> Vec<Step> {
        let there = self.there(Some(host));
        match random.pick(&there) {
            Some((name, made)) => vec![Step::Detach {
                name: (*name).clone(),
                network: made.network.clone(),
            }],
            None => {
                let (name, network) = (self.fresh("e"), STEADY.to_owned());
                vec![Step::Attach {
                    name,
                    network,
                    namespace: random.below(NAMESPACES),
                }]
            }
        }
    }

    fn remove(&mut self, random: &mut Random) -> Vec<Step> {
        let mut networks = self.networks();
        networks.retain(|name| name != STEADY);
        let Some(network) = random.pick(&networks).cloned() else {
            return vec![self.create(random)];
        };
        let there = self.there(None);
        let on_it = there.iter().filter(|(_, made)| made.network == network);
        let mut steps: Vec<Step> = on_it
            .map(|(name, _)| Step::Detach {
                name: (*name).clone(),
                network: network.clone(),
            })
            .collect();
        steps.push(Step::Remove(network));
        steps
    }

    /// Records the outcome of a request.
    pub(super) fn learn(&mut self, host: usize, step: &Step, outcome: &Outcome) {
        let (after, unchanged) = match outcome {
            Outcome::Done => (Known::Yes, false),
            Outcome::Unknown(_) => (Known::Maybe, false),
            Outcome::Refused(_) => (Known::No, true),
        };
        let gone = |known| {
            if known == Known::Yes {
                Known::No
            } else {
                Known::Maybe
            }
        };
        match step {
            Step::Create { name, .. } => {
                self.networks.insert(name.clone(), after);
            }
            Step::Attach {
                name,
                network,
                namespace,
            } => {
                self.insert(name, host, network, Some(*namespace), after);
            }
            // A container that could not be started has no endpoint, even if the answer was lost.
            Step::Run { name, network } => {
                let known = if after == Known::Yes {
                    after
                } else {
                    Known::No
                };
                self.insert(name, host, network, None, known);
            }
            Step::Detach { name, .. } if !unchanged => {
                if let Some(made) = self.endpoints.get_mut(name) {
                    made.known = gone(after);
                }
            }
            Step::Remove(name) if !unchanged => {
                self.networks.insert(name.clone(), gone(after));
            }
            Step::Move {
                name,
                network,
                namespace,
            } if !unchanged => self.insert(name, host, network, Some(*namespace), after),
            Step::End(namespace) => {
                let there = self.endpoints.values_mut();
                let there = there.filter(|made| made.host == host && made.known == Known::Yes);
                for made in there.filter(|made| made.namespace == Some(*namespace)) {
                    made.known = Known::No;
                }
            }
            Step::Detach { .. } | Step::Remove(_) | Step::Move { .. } => {}
        }
    }

    fn insert(
        &mut self,
        name: &str,
        host: usize,
        network: &str,
        namespace: Option<u64>,
        known: Known,
    ) {
        let network = network.to_owned();
        let made = Made {
            host,
            network,
            namespace,
            known,
        };
        self.endpoints.insert(name.to_owned(), made);
    }

    /// Fails if the lists contradict a certain fact; then records uncertain facts as the lists show them.
    pub(super) fn resolve(&mut self, api: &Api) -> Result<()> {
        let endpoints = api.endpoints()?;
        let networks = api.networks()?;
        let listed = |name: &str, made: &Made| {
            let mut on_it = endpoints.iter().filter(|e| e.network == made.network);
            on_it.any(|endpoint| endpoint.name == name)
        };
        for (name, made) in &self.endpoints {
            certain(
                &format!("endpoint {name} of h{}", made.host),
                made.known,
                listed(name, made),
            )?;
        }
        for (name, known) in &self.networks {
            let there = networks.iter().any(|network| network.name == *name);
            certain(&format!("network {name}"), *known, there)?;
        }
        for endpoint in &endpoints {
            let name = endpoint.name.as_str();
            let asked = self.endpoints.contains_key(name) || STEADY_ENDPOINTS.contains(&name);
            ensure!(asked, "{name} was never requested");
        }
        let become_known = |there| if there { Known::Yes } else { Known::No };
        for (name, made) in &mut self.endpoints {
            made.known = become_known(listed(name, made));
            let endpoint = endpoints.iter().find(|endpoint| endpoint.name == *name);
            if let Some(endpoint) = endpoint {
                // A move with a lost answer may have succeeded.
                made.host = endpoint.node.trim_start_matches('h').parse()?;
                made.namespace = super::number_of(&endpoint.netns);
            }
        }
        for (name, known) in &mut self.networks {
            *known = become_known(networks.iter().any(|network| network.name == *name));
        }
        self.endpoints.retain(|_, made| made.known == Known::Yes);
        self.networks.retain(|_, known| *known == Known::Yes);
        Ok(())
    }
}

fn certain(what: &str, known: Known, there: bool) -> Result<()> {
    match (known, there) {
        (Known::Yes, false) => bail!("{what} was confirmed but does not exist"),
        (Known::No, true) => bail!("{what} exists but should not"),
        _ => Ok(()),
    }
}
