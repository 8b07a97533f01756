//! DNS zones of a container, and name lookup in them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::Records;

/// Name prefix for all endpoints of a service.
const TASKS: &str = "tasks.";

/// Names of one network at one revision. Names are in lower case, with labels separated by `.`, and without
/// the network's name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zone {
    /// The network's name, a single label. Every name in the zone may be followed by it.
    pub name: String,
    /// Subnets whose reverse names belong to this network alone. Excludes those of a segment shared with
    /// other machines.
    pub subnets: Vec<IpNet>,
    /// Unique addresses of each name. A name without addresses exists as well.
    pub names: Records<String, Vec<IpAddr>>,
    /// Like `names`, for aliases with dots. They never hide another name of the container's networks.
    #[serde(default)]
    pub dotted: Records<String, Vec<IpAddr>>,
    /// Substitute spellings, each with the sorted names and aliases that it stands for. The first one answers,
    /// unless a network of the container has a name with this spelling.
    #[serde(default)]
    pub converted: Records<String, Vec<String>>,
    /// Name of each address.
    pub reverse: Records<IpAddr, String>,
    /// Targets of SRV records, by `_port._protocol.name` (RFC 2782).
    pub services: Records<String, Vec<SrvTarget>>,
}

/// Target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SrvTarget {
    /// Port.
    pub port: u16,
    /// Relative weight among the targets.
    pub weight: u16,
    /// Host name in the same zone.
    pub name: String,
}

/// DNS data of one container.
#[derive(Clone, Debug, Default)]
pub struct ContainerZones {
    /// The container's networks. If several have a name, the first one answers.
    pub zones: Vec<Arc<Zone>>,
    /// Names that these networks had recently, without the network's. They are never forwarded.
    pub recent: Vec<Arc<BTreeSet<String>>>,
    /// Whether unknown names are forwarded to the host's resolvers.
    pub forwards: bool,
    /// Whether the container has another DNS server, Docker's. It gets all unknown names instead.
    pub has_other_server: bool,
    /// Kubernetes namespace of a pod, in lower case.
    pub namespace: Option<String>,
}

/// Result of looking up a name in a [`ContainerZones`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LookupResult<'a> {
    /// The name exists.
    Known(NameRecords<'a>),
    /// The name belongs to one of these networks and does not exist.
    Missing,
    /// An unknown name of a form that containers also use, such as `api` or `api.dev`. It may exist
    /// externally, but clients also look up containers by such names before these exist.
    Ambiguous,
    /// An external name.
    Foreign,
}

/// Data of an existing name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct NameRecords<'a> {
    pub(super) addresses: &'a [IpAddr],
    /// SRV targets and their zone.
    pub(super) services: Option<(&'a Zone, &'a [SrvTarget])>,
    /// For a reverse name, the name of the address and its zone.
    pub(super) owner: Option<(&'a str, &'a str)>,
    /// Whether the name is only a network's. It exists because of the names below it (RFC 8020).
    pub(super) is_network: bool,
}

/// Looks up one kind of name in a zone.
type ZoneLookup = for<'a> fn(&'a Zone, &str) -> Option<NameRecords<'a>>;

impl ContainerZones {
    /// Looks up a name, given in lower case and without the final dot.
    pub(super) fn meaning(&self, name: &str) -> LookupResult<'_> {
        let found = self.find(name);
        if let Some(result) = self.in_namespace(name, found.as_ref()) {
            return result;
        }
        if let Some(known) = found {
            return LookupResult::Known(known);
        }
        if let Some(address) = reverse_address(name) {
            return self.owner(address);
        }
        if self.is_above_services(name) {
            return LookupResult::Known(NameRecords::default());
        }
        let dotted = self.find_qualified(name, Zone::get_dotted);
        if let Some(known) = dotted.or_else(|| self.find_plain(name, Zone::get_dotted)) {
            return LookupResult::Known(known);
        }
        // A name below a network's may also be external: `dev` is a top-level domain as well as a popular
        // name for a network.
        let inner = self.split(name).map_or(name, |(_, inner)| inner);
        if self.had(inner) || self.had(name) || self.is_of_a_service(name) {
            return LookupResult::Missing;
        }
        match is_short(inner) {
            true => LookupResult::Ambiguous,
            false => LookupResult::Foreign,
        }
    }

    /// Looks up the name of an endpoint, service or network. Ignores aliases with dots: the names below them
    /// belong to an external domain.
    fn find(&self, name: &str) -> Option<NameRecords<'_>> {
        let network = || {
            let is_network = self.zones.iter().any(|zone| zone.name == name);
            is_network.then(|| NameRecords {
                is_network,
                ..NameRecords::default()
            })
        };
        self.find_plain(name, Zone::get)
            .or_else(|| self.find_qualified(name, Zone::qualified))
            .or_else(|| self.find_plain(name, Zone::get_converted))
            .or_else(|| self.find_qualified(name, Zone::get_converted))
            .or_else(network)
    }

    /// Whether a name stands for endpoints or a service, without selecting a network or `tasks`.
    pub(super) fn has_unqualified(&self, name: &str) -> bool {
        match self.find(name) {
            Some(known) => !known.is_network && !name.contains('.'),
            None => self.find_plain(name, Zone::get_dotted).is_some(),
        }
    }

    fn find_plain(&self, name: &str, get: ZoneLookup) -> Option<NameRecords<'_>> {
        self.zones.iter().find_map(|zone| get(zone, name))
    }

    fn find_qualified(&self, name: &str, get: ZoneLookup) -> Option<NameRecords<'_>> {
        let (zone, inner) = self.split(name)?;
        get(zone, inner)
    }

    /// Splits a name that ends with a network's into that network's zone and the rest.
    fn split<'a>(&self, name: &'a str) -> Option<(&Zone, &'a str)> {
        let (inner, last) = name.rsplit_once('.')?;
        let zone = self.zones.iter().find(|zone| zone.name == last)?;
        Some((zone, inner))
    }

    fn had(&self, name: &str) -> bool {
        self.recent.iter().any(|names| names.contains(name))
    }

    /// Returns the top-level label of a name if it is a network's. This is the zone of negative responses.
    pub(super) fn origin<'a>(&self, name: &'a str) -> Option<&'a str> {
        let last = name.rsplit('.').next()?;
        self.zones
            .iter()
            .any(|zone| zone.name == last)
            .then_some(last)
    }

    /// Whether a name is `_tcp` or `_udp` below an existing name. It may have ports below it, so it must
    /// exist: below a nonexistent name nothing exists (RFC 8020).
    fn is_above_services(&self, name: &str) -> bool {
        let of = { name.strip_prefix("_tcp.") }.or_else(|| name.strip_prefix("_udp."));
        of.is_some_and(|of| !self.is_of_a_service(of) && self.find(of).is_some())
    }

    fn owner(&self, address: IpAddr) -> LookupResult<'_> {
        let named = |zone: &'_ Arc<Zone>| zone.reverse.contains_key(&address);
        if let Some(zone) = self.zones.iter().find(|zone| named(zone))
            && let Some(name) = zone.reverse.get(&address)
        {
            return LookupResult::Known(NameRecords {
                owner: Some((name, &zone.name)),
                ..NameRecords::default()
            });
        }
        let mut subnets = self.zones.iter().flat_map(|zone| &zone.subnets);
        match subnets.any(|subnet| subnet.contains(&address)) {
            true => LookupResult::Missing,
            false => LookupResult::Foreign,
        }
    }

    /// Whether a name has the form `_port._protocol.name`, and `name` exists.
    fn is_of_a_service(&self, name: &str) -> bool {
        let mut labels = name.splitn(3, '.');
        let (Some(port), Some(protocol), Some(rest)) =
            (labels.next(), labels.next(), labels.next())
        else {
            return false;
        };
        port.starts_with('_') && matches!(protocol, "_tcp" | "_udp") && self.find(rest).is_some()
    }
}

impl Zone {
    /// Whether there are names below `tasks`, which itself has no records.
    fn has_tasks(&self) -> bool {
        let first = self.names.first_from(TASKS);
        first.is_some_and(|(name, _)| name.starts_with(TASKS))
    }

    /// Looks up a name that was followed by the network's name. `tasks` exists if a service does.
    fn qualified(&self, name: &str) -> Option<NameRecords<'_>> {
        let has_more = Some(name) == TASKS.strip_suffix('.') && self.has_tasks();
        self.get(name)
            .or_else(|| has_more.then(NameRecords::default))
    }

    fn get_dotted(&self, name: &str) -> Option<NameRecords<'_>> {
        Some(NameRecords {
            addresses: self.dotted.get(name)?,
            ..NameRecords::default()
        })
    }

    /// Looks up a name whose last label is a substitute spelling.
    fn get_converted(&self, name: &str) -> Option<NameRecords<'_>> {
        let (prefix, label) = name.split_at(name.rfind('.').map_or(0, |dot| dot + 1));
        let original = self.converted.get(label)?.first()?;
        if !original.contains('.') {
            return self.get(&format!("{prefix}{original}"));
        }
        self.get_dotted(original).filter(|_| prefix.is_empty())
    }

    fn get(&self, name: &str) -> Option<NameRecords<'_>> {
        let addresses = self.names.get(name);
        let services = self.services.get(name);
        (addresses.is_some() || services.is_some()).then(|| NameRecords {
            addresses: addresses.map(Vec::as_slice).unwrap_or_default(),
            services: services.map(|targets| (self, targets.as_slice())),
            ..NameRecords::default()
        })
    }
}

/// Whether a name without its network's name has the form of an endpoint, a service or `tasks.SERVICE`.
fn is_short(name: &str) -> bool {
    let name = name.strip_prefix(TASKS).unwrap_or(name);
    !name.is_empty() && !name.contains('.')
}

/// Returns the address of a reverse name (RFC 1035 section 3.5, RFC 3596 section 2.5).
fn reverse_address(name: &str) -> Option<IpAddr> {
    if let Some(digits) = name.strip_suffix(".in-addr.arpa") {
        let mut octets = [0; 4];
        let mut labels = digits.split('.');
        for octet in octets.iter_mut().rev() {
            let label = labels.next()?;
            *octet = label.parse().ok()?;
            // Alternative spellings of an octet are different names.
            if label != octet.to_string() {
                return None;
            }
        }
        return labels
            .next()
            .is_none()
            .then(|| Ipv4Addr::from(octets).into());
    }
    let digits = name.strip_suffix(".ip6.arpa")?;
    let mut bits = 0_u128;
    let mut count = 0;
    for label in digits.split('.').rev() {
        let [digit] = *label.as_bytes() else {
            return None;
        };
        count += 1;
        if count > 32 {
            return None;
        }
        bits = bits << 4 | u128::from(char::from(digit).to_digit(16)?);
    }
    (count == 32).then(|| Ipv6Addr::from(bits).into())
}
