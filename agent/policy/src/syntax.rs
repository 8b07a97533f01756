//! Parses selectors and peers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::str::FromStr;

use ipnet::IpNet;
use weft_model::limits::POLICY_ENTRY_BYTES;
use weft_model::name::{ALIAS_FORM, NAME_FORM, is_alias, is_name};
use weft_netns::nft::condition::{TCP, UDP};

use crate::Port;
use crate::connection::ICMP;
use crate::labels::label_hash;

const SELECTORS: &str =
    "service=NAME, stack=NAME, network=NAME, label=KEY[=VALUE], name=NAME or containers";
const PEERS: &str = "a subnet, hosts, outside, internet, own-stack, metadata or none";

/// Addresses of the clouds' metadata services.
pub(crate) const METADATA: [IpNet; 2] = [
    v4([169, 254, 0, 0], 16),
    v6([0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254], 128),
];

/// Addresses that `internet` lacks. They include [`METADATA`].
pub(crate) const PRIVATE: [IpNet; 12] = [
    // RFC 1918.
    v4([10, 0, 0, 0], 8),
    v4([172, 16, 0, 0], 12),
    v4([192, 168, 0, 0], 16),
    // RFC 6598: carriers' NAT, Tailscale, and Alibaba's metadata service.
    v4([100, 64, 0, 0], 10),
    v4([169, 254, 0, 0], 16),
    // Further metadata services: Azure's and Oracle's.
    v4([168, 63, 129, 16], 32),
    v4([192, 0, 0, 192], 32),
    // Unspecified, loopback, multicast and broadcast addresses.
    v4([0, 0, 0, 0], 8),
    v4([127, 0, 0, 0], 8),
    v4([224, 0, 0, 0], 3),
    v6([0, 0, 0, 0, 0, 0, 0, 1], 128),
    // Unique local, link-local and multicast addresses.
    v6([0xfc00, 0, 0, 0, 0, 0, 0, 0], 6),
];

pub(crate) const fn v4([a, b, c, d]: [u8; 4], length: u8) -> IpNet {
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(a, b, c, d)), length)
}

pub(crate) const fn v6([a, b, c, d, e, f, g, h]: [u16; 8], length: u8) -> IpNet {
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(a, b, c, d, e, f, g, h)), length)
}

/// Whether a subnet lies outside the peer `internet`.
pub fn is_private(subnet: IpNet) -> bool {
    PRIVATE.iter().any(|private| private.contains(&subnet))
}

/// One condition on an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Term {
    Service(String),
    Stack(String),
    Network(String),
    Label {
        key: String,
        value: Option<String>,
        hash: String,
    },
    Name(String),
    Containers,
    /// Only in peers.
    OwnStack,
}

/// Selects the endpoints that meet all of its conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    /// As the user wrote it.
    pub text: String,
    pub(crate) terms: Vec<Term>,
}

/// The other end of the connections that a [`PeerEntry`] covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerPattern {
    Endpoints(Selector),
    Subnets(Vec<IpNet>),
    Hosts,
    Outside,
    Internet,
    Nobody,
}

/// One entry of an allow list or a deny list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerEntry {
    /// As the user wrote it.
    pub text: String,
    pub(crate) pattern: PeerPattern,
    /// Protocols with the server's ports; empty for all protocols.
    pub(crate) ports: Vec<(u8, RangeInclusive<u16>)>,
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let term = |part: &str| {
            let unknown = || format!("`{part}` is no selector; use {SELECTORS}");
            parse_term(part).unwrap_or_else(|| Err(unknown()))
        };
        Ok(Self {
            text: text.to_owned(),
            terms: parts(text)?.map(term).collect::<Result<_, _>>()?,
        })
    }
}

impl FromStr for PeerEntry {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (ports, others): (Vec<&str>, Vec<&str>) =
            parts(text)?.partition(|part| part.starts_with("port="));
        let pattern = parse_pattern(&others)?;
        if pattern == PeerPattern::Nobody && !ports.is_empty() {
            return Err("none has no ports; write only none".to_owned());
        }
        let mut ranges = Vec::new();
        for part in ports {
            if part == "port=icmp" {
                ranges.extend(ICMP.map(|protocol| (protocol, 0..=u16::MAX)));
            } else {
                ranges.push(parse_ports(part)?);
            }
        }
        Ok(Self {
            text: text.to_owned(),
            pattern,
            ports: ranges,
        })
    }
}

impl Selector {
    /// Returns the key of which it demands two values, although an endpoint has only one.
    pub(crate) fn contradiction(&self) -> Option<String> {
        let mut pairs = self
            .terms
            .iter()
            .flat_map(|one| self.terms.iter().map(move |other| (one, other)));
        pairs.find_map(|pair| {
            let (key, differs) = match pair {
                (Term::Service(a), Term::Service(b)) => ("service", !a.eq_ignore_ascii_case(b)),
                (Term::Stack(a), Term::Stack(b)) => ("stack", !a.eq_ignore_ascii_case(b)),
                (Term::Network(a), Term::Network(b)) => ("network", !a.eq_ignore_ascii_case(b)),
                (
                    Term::Label {
                        key,
                        value: Some(a),
                        ..
                    },
                    Term::Label {
                        key: other,
                        value: Some(b),
                        ..
                    },
                ) => {
                    return (key == other && a != b).then(|| format!("label {key}"));
                }
                _ => return None,
            };
            differs.then(|| key.to_owned())
        })
    }
}

impl PeerEntry {
    pub(crate) fn names_own_stack(&self) -> bool {
        self.selector()
            .is_some_and(|it| it.terms.contains(&Term::OwnStack))
    }

    pub(crate) fn covers(&self, port: Port) -> bool {
        let has = |(protocol, numbers): &(u8, RangeInclusive<u16>)| {
            *protocol == port.protocol && numbers.contains(&port.number)
        };
        self.ports.is_empty() || self.ports.iter().any(has)
    }

    pub(crate) fn subnets(&self) -> &[IpNet] {
        match &self.pattern {
            PeerPattern::Subnets(subnets) => subnets,
            _ => &[],
        }
    }

    pub(crate) fn selector(&self) -> Option<&Selector> {
        match &self.pattern {
            PeerPattern::Endpoints(selector) => Some(selector),
            _ => None,
        }
    }
}

fn parts(text: &str) -> Result<impl Iterator<Item = &str>, String> {
    if text.len() > POLICY_ENTRY_BYTES {
        return Err(format!(
            "it has {} bytes; at most {POLICY_ENTRY_BYTES} are accepted",
            text.len()
        ));
    }
    let is_blank = |c: char| c.is_whitespace() || c.is_control();
    if text.contains(is_blank) || text.split(',').any(str::is_empty) {
        return Err(
            "it has a space or an empty part; join parts with commas, as in stack=shop,name=api"
                .to_owned(),
        );
    }
    Ok(text.split(','))
}

/// Returns `None` if the part has no selector's key.
fn parse_term(part: &str) -> Option<Result<Term, String>> {
    if part == "containers" {
        return Some(Ok(Term::Containers));
    }
    let (key, value) = part.split_once('=')?;
    let checked = |is_valid: bool, form: &str, term: fn(String) -> Term| {
        let invalid = || format!("`{value}` is no valid {key}; use {form}");
        is_valid.then(|| term(value.to_owned())).ok_or_else(invalid)
    };
    Some(match key {
        "service" => checked(is_name(value), NAME_FORM, Term::Service),
        "stack" => checked(is_name(value), NAME_FORM, Term::Stack),
        "network" => checked(is_name(value), NAME_FORM, Term::Network),
        "name" => checked(is_alias(value), ALIAS_FORM, Term::Name),
        "label" => {
            let has_key = !value.is_empty() && !value.starts_with('=');
            checked(has_key, "KEY or KEY=VALUE", label_term)
        }
        _ => return None,
    })
}

fn label_term(text: String) -> Term {
    let (key, value) = text.split_once('=').unzip();
    let key = key.unwrap_or(&text);
    Term::Label {
        hash: label_hash(key, value),
        key: key.to_owned(),
        value: value.map(str::to_owned),
    }
}

fn parse_pattern(parts: &[&str]) -> Result<PeerPattern, String> {
    let mut terms = Vec::new();
    for part in parts {
        if *part == "own-stack" {
            terms.push(Term::OwnStack);
            continue;
        }
        if let Some(term) = parse_term(part) {
            terms.push(term?);
            continue;
        }
        let pattern = parse_addresses(part)?;
        if parts.len() > 1 {
            return Err(format!(
                "`{part}` can be combined only with port=; write each peer as a separate entry"
            ));
        }
        return Ok(pattern);
    }
    if terms.is_empty() {
        return Err("it has no peer; write one before the port, as in outside,port=443".to_owned());
    }
    let text = parts.join(",");
    Ok(PeerPattern::Endpoints(Selector { text, terms }))
}

fn parse_addresses(part: &str) -> Result<PeerPattern, String> {
    let subnet = match part {
        "hosts" => return Ok(PeerPattern::Hosts),
        "outside" => return Ok(PeerPattern::Outside),
        "internet" => return Ok(PeerPattern::Internet),
        "metadata" => return Ok(PeerPattern::Subnets(METADATA.into())),
        "none" => return Ok(PeerPattern::Nobody),
        _ => (part.parse::<IpNet>().ok()).or(part.parse::<IpAddr>().ok().map(IpNet::from)),
    };
    let subnet = subnet.ok_or_else(|| {
        format!(
            "`{part}` is no peer; use {PEERS}, or {SELECTORS}; each may be followed by ,port=PORT"
        )
    })?;
    if subnet != subnet.trunc() {
        return Err(format!(
            "subnet {subnet} has host bits; use {} or {}",
            subnet.trunc(),
            subnet.addr()
        ));
    }
    Ok(PeerPattern::Subnets(vec![subnet]))
}

fn parse_ports(part: &str) -> Result<(u8, RangeInclusive<u16>), String> {
    let text = part.strip_prefix("port=").unwrap_or(part);
    let parsed = || {
        let (numbers, protocol) = match text.split_once('/').unwrap_or((text, "tcp")) {
            (numbers, "tcp") => (numbers, TCP),
            (numbers, "udp") => (numbers, UDP),
            _ => return None,
        };
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let range = first.parse().ok()?..=last.parse().ok()?;
        (*range.start() > 0 && !range.is_empty()).then_some((protocol, range))
    };
    parsed().ok_or_else(|| {
        format!("`{part}` is invalid; use ports from 1 to 65535, as in port=80, port=53/udp or port=8000-8099, or port=icmp")
    })
}
