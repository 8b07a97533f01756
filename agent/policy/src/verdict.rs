//! Decides about a connection. Every other module derives its results from this one.

use std::fmt;

pub use weft_api::types::PolicyOutcome as Outcome;
use weft_model::Protocol;
use weft_netns::nft::condition::{TCP, UDP};

use crate::{Guard, Peer, PeerEntry, Policy};

/// The kind of connections that a list covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// From the peer to the selected endpoint.
    From,
    /// From the selected endpoint to the peer.
    To,
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::From => "from",
            Self::To => "to",
        })
    }
}

/// Protocol and port of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// IP protocol.
    pub protocol: u8,
    /// Has no meaning except for TCP and UDP.
    pub number: u16,
}

impl Port {
    /// Returns a port of TCP or UDP.
    pub fn new(protocol: Protocol, number: u16) -> Self {
        let protocol = match protocol {
            Protocol::Tcp => TCP,
            Protocol::Udp => UDP,
        };
        Self { protocol, number }
    }

    /// Returns the name or number of its protocol.
    pub fn protocol_name(self) -> String {
        const ICMP: [u8; 2] = [1, 58];
        match self.protocol {
            TCP => "tcp".to_owned(),
            UDP => "udp".to_owned(),
            other if ICMP.contains(&other) => "icmp".to_owned(),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol_name())
    }
}

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct End<'a> {
    /// Its policies; `None` if it is no container.
    pub guard: Option<&'a Guard>,
    /// The end as the other one sees it.
    pub peer: Peer<'a>,
}

/// The decision about a connection.
#[derive(Clone, Copy, Debug)]
pub struct Verdict<'a> {
    /// The result.
    pub outcome: Outcome,
    /// The deciding policy and the direction of its list; `None` if no list restricts the connection.
    pub policy: Option<(&'a Policy, Direction)>,
    /// The deciding entry; `None` if the allow lists lack one.
    pub entry: Option<&'a PeerEntry>,
}

impl Verdict<'_> {
    /// The verdict without any policy.
    pub const OPEN: Self = Self {
        outcome: Outcome::Allowed,
        policy: None,
        entry: None,
    };

    /// Returns the more restrictive verdict. Among equal ones, the first that names a policy.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let rank = |it: &Self| (it.outcome, it.policy.is_some());
        if rank(&other) > rank(&self) {
            other
        } else {
            self
        }
    }

    /// Returns the name of the deciding policy.
    pub fn policy_name(&self) -> Option<String> {
        self.policy.map(|(policy, _)| policy.name.clone())
    }

    /// Explains the verdict about a connection between two names.
    pub fn reason(&self, source: &str, destination: &str) -> String {
        let Some((Policy { name, .. }, direction)) = self.policy else {
            return "no policy restricts it".to_owned();
        };
        let verb = match self.outcome {
            Outcome::Allowed => "allows",
            Outcome::Audited => "would deny",
            Outcome::Denied => "denies",
        };
        let list = if self.outcome == Outcome::Allowed {
            "allow"
        } else {
            "deny"
        };
        match (self.entry, direction) {
            (Some(entry), _) => format!(
                "policy {name} {verb} it with {list}-{direction} {}",
                entry.text
            ),
            (None, Direction::From) => {
                format!(
                    "policy {name} {verb} it, because no allow-from entry for {destination} covers it"
                )
            }
            (None, Direction::To) => {
                format!("policy {name} {verb} it, because no allow-to entry for {source} covers it")
            }
        }
    }
}

/// Decides about a new connection. Both ends must permit it.
pub fn verdict<'a>(source: End<'a>, destination: End<'a>, port: Port) -> Verdict<'a> {
    let of = |end: End<'a>, direction, peer| {
        let decide = |guard: &'a Guard| guard.towards(direction, peer).decide(port);
        end.guard.map_or(Verdict::OPEN, decide)
    };
    let leaving = of(source, Direction::To, destination.peer);
    let entering = of(destination, Direction::From, source.peer);
    // The rules of the source see the packet first, but the list of the destination explains a success better.
    if leaving.outcome == Outcome::Allowed {
        entering.and(leaving)
    } else {
        leaving.and(entering)
    }
}
