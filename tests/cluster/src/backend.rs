//! Servers that answer with their name and the client's address, and clients that count the answers.

mod client;
mod flows;
mod proxied;
mod report;
mod server;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};

use crate::cluster::{Cluster, OUTSIDE};
use crate::talk::Talk;

pub(crate) use client::{ask, ask_until_told, hold, hold_many, hold_udp, knock};
pub(crate) use flows::{ask_from, load};
pub(crate) use proxied::{bulk, destination, flood, serve as serve_proxied};
pub use report::{Loading, Report};
pub use server::Server;
pub use weft_lab::WebAnswer;

/// Result of continuous requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of answers by server.
    pub answers: BTreeMap<String, u64>,
    /// Reasons of the first ten failures, one line each.
    pub failures: Vec<String>,
    /// Number of failed requests.
    pub failed: u64,
}

/// Source addresses and ports of flows, one pair each.
#[derive(Clone, Copy, Debug)]
pub struct Sources {
    first: Ipv4Addr,
    addresses: u32,
    first_port: u16,
}

/// Client addresses that [`Cluster::crowd`] routes to the outside host.
const LARGE_CLUSTER: &str = "198.18.16.0/20";

impl Sources {
    /// First client address of [`Cluster::crowd`].
    pub const FIRST: Ipv4Addr = Ipv4Addr::new(198, 18, 16, 1);

    /// Cycles through `count` client addresses of [`Cluster::crowd`]; each cycle uses the next port.
    pub fn addresses(count: u32, first_port: u16) -> Self {
        Self {
            first: Self::FIRST,
            addresses: count,
            first_port,
        }
    }

    /// Uses the client's own address and consecutive ports.
    pub fn ports(first: u16) -> Self {
        Self {
            first: Ipv4Addr::UNSPECIFIED,
            addresses: 1,
            first_port: first,
        }
    }
}

impl Cluster {
    /// Gives the outside host several thousand client addresses.
    pub fn crowd(&self) -> Result<()> {
        // A route of type local makes the host accept and bind every address in the range (ip-route(8)).
        let own = ["ip", "route", "add", "local", LARGE_CLUSTER, "dev", "lo"];
        self.sh(OUTSIDE, &own)?;
        let outside = self.host(OUTSIDE)?.address().to_string();
        for host in 1..=self.hosts()?.len() {
            self.sh(
                host,
                &["ip", "route", "add", LARGE_CLUSTER, "via", &outside],
            )?;
        }
        Ok(())
    }

    /// Starts a detached container that serves as `name` on `port` (TCP and UDP, both families);
    /// `options` are further options of `weft run`. Returns once the server listens and its service,
    /// if any, knows whether it is ready.
    pub fn backend(
        &self,
        host: usize,
        network: &str,
        name: &str,
        port: u16,
        options: &str,
    ) -> Result<()> {
        let probe = crate::weft::probe_exe()?;
        let probe = probe.to_str().context("a path that is not UTF-8")?;
        self.weft(
            host,
            &format!(
                "run --network {network} --name {name} {options} --detach -- {probe} serve {name} \
                 {port}"
            ),
        )?;
        crate::eventually(&format!("{name} listens"), || {
            let itself = self.client_in(host, &format!("{name}.{network}"));
            let answers = itself.tcp("127.0.0.1", port, 1)?;
            ensure!(
                answers.iter().all(|answer| answer.name == name),
                "{answers:?}"
            );
            Ok(())
        })?;
        crate::eventually(&format!("{name} has started"), || {
            let endpoint = self.json(host, &format!("endpoint inspect {name}.{network}"))?;
            ensure!(endpoint["backend"] != "starting", "{endpoint}");
            Ok(())
        })
    }

    /// Returns a client in a host's own namespace.
    pub fn client(&self, host: usize) -> Client<'_> {
        Client {
            cluster: self,
            host,
            through: Vec::new(),
        }
    }

    /// Returns a client in the namespace of an endpoint on the host.
    pub fn client_in(&self, host: usize, endpoint: &str) -> Client<'_> {
        let through = ["weft", "exec", endpoint, "--"].map(str::to_owned).into();
        Client {
            cluster: self,
            host,
            through,
        }
    }
}

/// A client that sends requests to backends.
pub struct Client<'a> {
    cluster: &'a Cluster,
    host: usize,
    through: Vec<String>,
}

impl Client<'_> {
    /// Sends `times` TCP requests in sequence, each over a new connection. Fails at the first one
    /// without an answer.
    pub fn tcp(&self, to: &str, port: u16, times: usize) -> Result<Vec<WebAnswer>> {
        self.ask("tcp", to, port, times)
    }

    /// Sends `times` UDP requests, each from a new socket.
    pub fn udp(&self, to: &str, port: u16, times: usize) -> Result<Vec<WebAnswer>> {
        self.ask("udp", to, port, times)
    }

    /// Reports whether a TCP handshake times out, is refused or finds no route; `false` if a backend answers.
    ///
    /// # Errors
    /// Any other outcome, such as a probe that does not start or a connection without an answer.
    pub fn is_blocked(&self, to: &str, port: u16) -> Result<bool> {
        match self.probe(&["knock", to, &port.to_string()])?.trim_end() {
            "blocked" => Ok(true),
            answer => parse(answer).map(|_| false),
        }
    }

    fn ask(&self, protocol: &str, to: &str, port: u16, times: usize) -> Result<Vec<WebAnswer>> {
        let (port, times) = (port.to_string(), times.to_string());
        self.answers(&["ask", protocol, to, &port, &times])
    }

    fn answers(&self, args: &[&str]) -> Result<Vec<WebAnswer>> {
        let said = self.probe(args)?;
        said.lines().map(parse).collect()
    }

    /// Runs the probe where the client is and returns its output.
    pub(crate) fn probe(&self, args: &[&str]) -> Result<String> {
        let probe = crate::weft::probe_exe()?;
        let probe = probe.to_str().context("a path that is not UTF-8")?;
        let argv = [&self.through()[..], &[probe], args].concat();
        self.cluster.sh(self.host, &argv)
    }

    /// Sends `times` TCP requests in parallel, each over a connection from its own source, and
    /// returns the answers in the order of sources. Fails at the first request without an answer.
    pub fn tcp_from(
        &self,
        sources: Sources,
        to: &str,
        port: u16,
        times: usize,
    ) -> Result<Vec<WebAnswer>> {
        let words = [
            port.to_string(),
            times.to_string(),
            sources.first.to_string(),
            sources.addresses.to_string(),
            sources.first_port.to_string(),
        ];
        let words = words.iter().map(String::as_str);
        let args: Vec<&str> = ["ask-from", to].into_iter().chain(words).collect();
        self.answers(&args)
    }

    /// Sends `per_second` requests a second over `tcp` or `udp` until [`Loading::finish`], each from a new
    /// socket (bound to `from`, if given). Does not wait for earlier answers.
    pub fn load(
        &self,
        protocol: &str,
        to: &str,
        port: u16,
        per_second: u32,
        from: Option<Ipv4Addr>,
    ) -> Result<Loading> {
        let (port, per_second) = (port.to_string(), per_second.to_string());
        let from = from.unwrap_or(Ipv4Addr::UNSPECIFIED).to_string();
        let args = ["load", protocol, to, &port, &per_second, &from];
        // On a busy machine, all threads of the load are runnable and would leave the agents no processor time.
        let through = [self.through(), vec!["nice", "-n", "15"]].concat();
        let talk = Talk::start(self.cluster, self.host, &through, &args)?;
        Ok(Loading::of(talk))
    }

    /// Sends TCP requests in sequence, `interval_us` apart, until [`Asking::finish`].
    pub fn start(&self, to: &str, port: u16, interval_us: u64) -> Result<Asking> {
        let (port, interval) = (port.to_string(), interval_us.to_string());
        let args = ["ask-until-told", to, &port, &interval];
        let talk = Talk::start(self.cluster, self.host, &self.through(), &args)?;
        Ok(Asking { talk })
    }

    /// Opens a persistent connection: [`Talk::tell`] sends a request, [`Talk::line`] returns the
    /// answer or `failed: ` and the reason.
    pub fn hold(&self, to: &str, port: u16) -> Result<Talk> {
        let port = port.to_string();
        let args = ["hold", to, &port];
        Talk::start(self.cluster, self.host, &self.through(), &args)
    }

    /// Opens `count` connections, sends one request over each, and keeps them open until [`Talk::tell`].
    pub fn hold_many(&self, to: &str, port: u16, count: usize) -> Result<Talk> {
        let (port, count) = (port.to_string(), count.to_string());
        let args = ["hold-many", to, &port, &count];
        Talk::start(self.cluster, self.host, &self.through(), &args)
    }

    /// As [`hold`](Self::hold), with datagrams from one socket.
    pub fn hold_udp(&self, to: &str, port: u16) -> Result<Talk> {
        let port = port.to_string();
        let args = ["hold-udp", to, &port];
        Talk::start(self.cluster, self.host, &self.through(), &args)
    }

    fn through(&self) -> Vec<&str> {
        self.through.iter().map(String::as_str).collect()
    }
}

/// Continuous requests in progress.
pub struct Asking {
    talk: Talk,
}

impl Asking {
    /// Stops the requests and returns their result.
    pub fn finish(mut self) -> Result<Tally> {
        self.talk.tell()?;
        let mut tally = Tally::default();
        loop {
            let line = self.talk.line()?;
            match line.split_once(' ') {
                Some(("answers", rest)) => {
                    let (name, count) = rest.rsplit_once(' ').context("no count")?;
                    tally.answers.insert(name.to_owned(), count.parse()?);
                }
                Some(("failed", count)) => tally.failed = count.parse()?,
                Some(("failure", why)) => tally.failures.push(why.to_owned()),
                _ if line == "done" => return Ok(tally),
                _ => anyhow::bail!("unexpected output of a client: {line:?}"),
            }
        }
    }
}

/// Counts the answers of each server.
pub fn spread(answers: &[WebAnswer]) -> BTreeMap<String, usize> {
    let mut spread = BTreeMap::new();
    for answer in answers {
        *spread.entry(answer.name.clone()).or_default() += 1;
    }
    spread
}

fn parse(line: &str) -> Result<WebAnswer> {
    let (name, peer) = line
        .split_once(' ')
        .with_context(|| format!("an answer {line:?}"))?;
    Ok(WebAnswer {
        name: name.to_owned(),
        peer: peer.parse()?,
    })
}
