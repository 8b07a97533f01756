//! Messages with which a host tests its paths before it joins.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use weft_model::NodeId;
use weft_model::codec::since::Since;

use super::Issued;

/// Members in one [`ApproachStep::Introduce`].
pub(crate) const INTRODUCTIONS_MAX: usize = 128;

/// See [`Request::Approach`](super::Request::Approach).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ApproachStep {
    /// The first request, which the host has sent from `source` to `entry`.
    Begin {
        source: Option<IpAddr>,
        entry: SocketAddr,
    },
    /// Asks the members that the host does not reach to dial it.
    Introduce {
        members: Vec<NodeId>,
        addresses: Vec<SocketAddr>,
        entry: SocketAddr,
    },
    /// The tests have succeeded.
    Finish,
    /// Asks which of the members that the host has not met can be reached through those that it has.
    FindRelays {
        met: Vec<NodeId>,
        unmet: Vec<NodeId>,
    },
}

/// What a host needs to test its paths. The cluster has not changed yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Invitation {
    /// A worker's certificate for some minutes. Without a membership, it permits only the tests.
    pub(crate) issued: Issued,
    /// The manager that has answered.
    pub(crate) manager: NodeId,
    /// The members that are up.
    pub(crate) members: BTreeMap<NodeId, MemberAddresses>,
    /// Whether the host must meet all of them, unless the cluster remains on one private network.
    pub(crate) protects_sites: bool,
    /// Whether the cluster has several sites already.
    pub(crate) spans_sites: bool,
    /// `None` while some member cannot test the port.
    #[serde(with = "Since::<15>")]
    pub(crate) esp: Option<EspDemand>,
}

/// What a cluster needs for ESP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EspDemand {
    pub(crate) port: u16,
    /// Whether the cluster encrypts all networks even without a host at another site.
    pub(crate) is_wanted: bool,
}

/// A member as a joining host knows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberAddresses {
    pub(crate) name: String,
    pub(crate) advertised: SocketAddr,
    pub(crate) vtep: IpAddr,
    /// Whether the advertised address belongs to a NAT.
    pub(crate) is_forwarded: bool,
    pub(crate) candidates: Vec<SocketAddr>,
}

/// See [`Request::Meet`](super::Request::Meet).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Meeting {
    /// The joining host.
    pub(crate) node: NodeId,
    pub(crate) addresses: Vec<SocketAddr>,
    /// The manager, and the address at which the host has reached it.
    pub(crate) manager: NodeId,
    pub(crate) entry: SocketAddr,
}
