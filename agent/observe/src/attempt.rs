//! A request that a node tests, and its fate.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use weft_api::types::Cause;
use weft_model::{EndpointId, Revision};
use weft_netns::half_open::Signature;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) way: Way,
    pub(crate) target: SocketAddr,
    /// Client and server, for messages.
    pub(crate) source: String,
    pub(crate) destination: String,
    /// Number of probes, so that a balancer sends one to each backend.
    pub(crate) copies: usize,
    /// Changes with the rows on its path. A failure counts only while they stay the same.
    pub(crate) revision: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Way {
    /// From outside to a published port.
    Port(Entry),
    /// From a container to a service.
    Service(EndpointId),
    /// From a container to the uplink.
    Egress(EndpointId),
    /// A container's query for this name.
    Name(EndpointId, String),
}

/// How a fictitious client enters the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) client: IpAddr,
    /// Index of the link, and the host's own address there.
    pub(crate) link: u32,
    pub(crate) own: IpNet,
    /// Links through which the answer reaches the client.
    pub(crate) exits: Vec<String>,
    /// Whether the port exists only at the target's address.
    pub(crate) is_bound: bool,
    pub(crate) responder: Responder,
}

/// Who answers at a published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Responder {
    Backend,
    /// The data-plane process of a host.
    Relay,
    /// A container on one of Docker's bridges, or Docker's proxy.
    Docker,
}

/// The result of a probe. Of several, the last in this order counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fate {
    Answered,
    /// The container has ended, or has its own way out.
    Skipped,
    /// A backend of this host has no server. The check of its sockets reports that, after a time for its start.
    Refused,
    /// Another node has refused it.
    Reset,
    /// The host, or another program's container, has answered.
    Diverted,
    /// The answer would leave through this other link.
    Astray(String),
    /// It would leave with this source, which is no address of the host.
    Unmasked(IpAddr),
    /// The container has no route.
    Unrouted,
    Silent,
}

impl Way {
    pub(crate) fn container(&self) -> Option<EndpointId> {
        match self {
            Self::Port(_) => None,
            Self::Service(from) | Self::Egress(from) | Self::Name(from, _) => Some(*from),
        }
    }

    pub(crate) fn cause(&self) -> Cause {
        match self {
            Self::Port(_) => Cause::PortFails,
            Self::Service(_) => Cause::ServiceFails,
            Self::Egress(_) => Cause::EgressFails,
            Self::Name(..) => Cause::NameFails,
        }
    }

    /// Whether one of its ends is fictitious.
    pub(crate) fn is_confined(&self) -> bool {
        matches!(self, Self::Port(_) | Self::Egress(_))
    }

    pub(crate) fn signature(&self) -> Signature {
        if self.is_confined() {
            Signature::CONFINED
        } else {
            Signature::ANY
        }
    }
}
