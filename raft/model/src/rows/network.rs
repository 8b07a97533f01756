use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use super::{Driver, Labels, NetworkId, NetworkSettings, Revision, Route};
use crate::codec::since::Since;
use crate::limits;

/// IPAM option of Docker's API that sets [`Network::grows`].
pub const GROWS_OPTION: &str = "weft.grows";

/// The network of services that publish ports and have no other. In Swarm, the ingress network has that role.
pub const TASK_NETWORK: &str = "weft-tasks";

/// An isolated layer-2 segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Chosen by the proposer.
    pub id: NetworkId,
    /// Unique in the cluster.
    pub name: String,
    /// How endpoints on different nodes are connected.
    pub driver: Driver,
    /// VXLAN network identifier; only with a driver that uses tunnels.
    pub vni: Option<Vni>,
    /// Subnets of one IP family or both. Only ever appended.
    pub subnets: Vec<Subnet>,
    /// Static routes of the endpoints, sorted by destination.
    pub routes: Vec<Route>,
    /// Reserved addresses by name; never allocated to endpoints.
    pub aux_addresses: BTreeMap<String, IpAddr>,
    /// MTU of endpoints in bytes; `None` derives it from the underlay.
    pub mtu: Option<u32>,
    /// Options that an operator chose.
    pub settings: NetworkSettings,
    /// Whether this is the ingress network, which carries published ports; at most one.
    pub ingress: bool,
    /// Created although its subnets overlap with another network's.
    pub allow_overlap: bool,
    /// Operator annotations.
    pub labels: Labels,
    /// Last change.
    pub revision: Revision,
    /// Creation in milliseconds since the Unix epoch; 0 if it is unknown.
    #[serde(with = "Since::<13>")]
    pub created_ms: u64,
    /// Whether it gets further IPv4 subnets from the pools; `None` for a network of an earlier release. It does not
    /// apply to the ingress network.
    #[serde(with = "Since::<13>")]
    pub grows: Option<bool>,
}

/// One address range of a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    /// CIDR prefix; host bits are zero.
    pub cidr: IpNet,
    /// Address of the gateway; never allocated to an endpoint.
    pub gateway: IpAddr,
    /// Part of the subnet for automatic allocation; `None`: all of it. Explicit requests may use the rest.
    pub range: Option<IpNet>,
}

/// Version of IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IpFamily {
    /// RFC 791.
    V4,
    /// RFC 8200.
    V6,
}

impl Network {
    /// Whether a client has removed it, and it remains only for stopping tasks.
    pub fn is_retired(&self) -> bool {
        super::retired::is_retired(&self.name, self.id.0, &self.labels)
    }

    /// Returns its name, or its former name if it is retired.
    pub fn given_name(&self) -> &str {
        let former = self.labels.get(super::LABEL_RETIRED);
        former.filter(|_| self.is_retired()).unwrap_or(&self.name)
    }

    /// Whether it is [`TASK_NETWORK`]. Its services are unrelated, so they neither reach nor resolve each other on it.
    pub fn isolates_endpoints(&self) -> bool {
        self.given_name().eq_ignore_ascii_case(TASK_NETWORK)
    }

    /// Compares two networks by the order in which DNS searches them: by name, without case.
    pub fn search_order(&self, other: &Self) -> Ordering {
        let [own, other] =
            [self, other].map(|row| row.name.bytes().map(|c| c.to_ascii_lowercase()));
        own.cmp(other)
    }

    /// Whether it has a subnet of the family. If so, each endpoint has an address of that family.
    pub fn has(&self, family: IpFamily) -> bool {
        self.subnets.iter().any(|subnet| subnet.family() == family)
    }

    /// Returns the number that packet marks use for the node with this address on the ingress network; `None` if it
    /// exceeds [`limits::NODE_NUMBER`].
    ///
    /// The number is the address's position in the subnets, taken in order. Subnets are only appended, so open
    /// connections keep their marks when the network grows.
    pub fn node_number(&self, address: Ipv4Addr) -> Option<u16> {
        let mut first = 0;
        for subnet in self.subnets4() {
            if subnet.contains(&address) {
                let offset = address.to_bits() - subnet.network().to_bits();
                let number = u16::try_from(first + u64::from(offset)).ok()?;
                return (1..=limits::NODE_NUMBER)
                    .contains(&number)
                    .then_some(number);
            }
            first += size(subnet);
        }
        None
    }

    /// Whether addresses of a further subnet would have [node numbers](Self::node_number).
    pub(crate) fn has_spare_numbers(&self) -> bool {
        self.subnets4().map(size).sum::<u64>() < limits::NODE_NUMBER.into()
    }

    fn subnets4(&self) -> impl Iterator<Item = Ipv4Net> {
        self.subnets.iter().filter_map(|subnet| match subnet.cidr {
            IpNet::V4(cidr) => Some(cidr),
            IpNet::V6(_) => None,
        })
    }

    /// Returns the subnet that contains an address.
    pub fn subnet_of(&self, address: IpAddr) -> Option<&Subnet> {
        self.subnets
            .iter()
            .find(|subnet| subnet.cidr.contains(&address))
    }
}

/// Returns the number of addresses in a subnet, including the reserved ones.
fn size(subnet: Ipv4Net) -> u64 {
    u64::from(subnet.hostmask().to_bits()) + 1
}

impl Subnet {
    /// IP version of the subnet.
    pub fn family(&self) -> IpFamily {
        IpFamily::of(self.gateway)
    }
}

impl IpFamily {
    /// IP version of an address.
    pub const fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }
}

impl fmt::Display for IpFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        })
    }
}

/// VXLAN network identifier: 24 bits, zero excluded (RFC 7348 section 5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Vni(u32);

impl Vni {
    /// Default VNI of the ingress network; never allocated to other networks.
    pub const INGRESS: Self = Self(4096);
    /// First VNI that is allocated to other networks.
    pub const FIRST: Self = Self(4097);
    /// Largest value of the 24-bit header field.
    pub const MAX: Self = Self((1 << 24) - 1);

    /// `None` if `value` is zero or exceeds the header field.
    pub const fn new(value: u32) -> Option<Self> {
        if value == 0 || value > Self::MAX.0 {
            None
        } else {
            Some(Self(value))
        }
    }

    /// The number.
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for Vni {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}
