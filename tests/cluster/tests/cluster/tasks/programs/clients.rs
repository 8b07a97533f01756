//! The servers of the case, and their clients in the background.

use std::fmt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;

use crate::tasks::swarm::{ENGINE, Swarm};

/// The script of servers and clients, on h1, outside and in the image.
pub(super) const SCRIPT: &str = "/run/programs.sh";
/// Their files, on h1, outside and in the container [`CONTAINER`].
pub(super) const FILES: &str = "/run/clients";
/// A container of h1 on both networks.
pub(super) const CONTAINER: &str = "clients";
pub(super) const NETWORKS: [&str; 2] = ["plain", "secret"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Http,
    Redis,
    Mqtt,
    Syslog,
}

/// A service of one program on one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) program: Program,
    pub(super) network: &'static str,
    /// Its own and its published port.
    pub(super) port: u16,
}

/// How a client reaches its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// From [`CONTAINER`] to the virtual IP.
    Name,
    /// From outside to the published port of h1.
    Port,
}

/// What a client does.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    /// It makes one request after the other, each on a new connection.
    Ask,
    /// It subscribes, or blocks in a pop.
    Listen,
    /// It sends numbered datagrams from one socket.
    Send,
}

/// One client in the background.
pub(super) struct Client {
    /// Also the tag of its datagrams.
    pub(super) name: String,
    pub(super) server: Server,
    pub(super) way: Way,
    output: PathBuf,
}

impl Program {
    pub(super) const ALL: [Self; 4] = [Self::Http, Self::Redis, Self::Mqtt, Self::Syslog];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Redis => "redis",
            Self::Mqtt => "mqtt",
            Self::Syslog => "syslog",
        }
    }
}

impl Server {
    pub(super) fn all() -> Vec<Self> {
        let mut servers = Vec::new();
        for network in NETWORKS {
            for program in Program::ALL {
                let port = 8000 + servers.len() as u16;
                servers.push(Self {
                    program,
                    network,
                    port,
                });
            }
        }
        servers
    }

    /// Returns the script's word for it.
    pub(super) fn address(self, way: Way) -> String {
        let host = match way {
            Way::Name => self.to_string(),
            Way::Port => "198.18.0.1".to_owned(),
        };
        format!("{}:{host}:{}", self.program.name(), self.port)
    }
}

/// The name of its service.
impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.network, self.program.name())
    }
}

impl Way {
    pub(super) const ALL: [Self; 2] = [Self::Name, Self::Port];

    fn host(self) -> usize {
        match self {
            Self::Name => 1,
            Self::Port => OUTSIDE,
        }
    }

    /// Runs the script where its clients are.
    pub(super) fn run(self, swarm: &Swarm, arguments: &str) -> Result<String> {
        let launcher = match self {
            Self::Name => format!("{ENGINE} exec {CONTAINER}"),
            Self::Port => String::new(),
        };
        swarm.on(
            self.host(),
            &format!("{launcher} bash {SCRIPT} {arguments}"),
        )
    }
}

impl Role {
    fn verb(self) -> &'static str {
        match self {
            Self::Ask => "ask",
            Self::Listen => "listen",
            Self::Send => "send",
        }
    }

    fn suits(self, program: Program) -> bool {
        match self {
            Self::Ask => program != Program::Syslog,
            Self::Listen => matches!(program, Program::Redis | Program::Mqtt),
            Self::Send => program == Program::Syslog,
        }
    }

    /// Starts `count` clients for each suitable server and each way, and waits for their first output.
    pub(super) fn start(self, swarm: &Swarm, step: &str, count: usize) -> Result<Vec<Client>> {
        let verb = self.verb();
        let dir = format!("{FILES}/{step}-{verb}");
        let mut servers = Server::all();
        servers.retain(|server| self.suits(server.program));
        let mut clients = Vec::new();
        for way in Way::ALL {
            let group = format!("{step}-{way:?}");
            let addresses = Vec::from_iter(servers.iter().map(|server| server.address(way)));
            way.run(
                swarm,
                &format!("{verb} {dir} {group} {count} {}", addresses.join(" ")),
            )?;
            for &server in &servers {
                for number in 1..=count {
                    let name = format!("{group}-{}-{verb}-{number}", server.port);
                    let output = swarm.file(way.host(), &format!("{dir}/{name}"))?;
                    clients.push(Client {
                        name,
                        server,
                        way,
                        output,
                    });
                }
            }
        }
        for client in &clients {
            eventually(&format!("{client} begins"), || client.last_line())?;
        }
        Ok(clients)
    }
}

impl Client {
    pub(super) fn output(&self) -> Result<String> {
        Ok(std::fs::read_to_string(&self.output)?)
    }

    pub(super) fn last_line(&self) -> Result<String> {
        let output = self.output()?;
        let last = output.lines().last();
        last.map(str::to_owned).context("no output")
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} of {}", self.name, self.server)
    }
}

/// Ends clients that ask or send, and waits for that.
pub(super) fn stop(clients: &[Client]) -> Result<()> {
    for client in clients {
        std::fs::write(client.output.with_file_name("stop"), "")?;
    }
    for client in clients {
        let ended = client.output.with_added_extension("ended");
        eventually(&format!("{client} ends"), || Ok(ended.metadata()?))?;
    }
    Ok(())
}
