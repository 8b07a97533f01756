//! Reads and removes the iptables-nft rules of the CNI plugin `portmap`. All functions block.

use std::net::{IpAddr, SocketAddr};

use weft_netns::from_octets;
use weft_netns::nft::{Expr, NftBatch, NftError, NftSocket, RuleStep, TableFamily, Verdict};

const TABLE: &str = "nat";
/// Chain that jumps to the chain of each container.
const ENTRY: &str = "CNI-HOSTPORT-DNAT";
/// Most rules of a chain: three for each port of both protocols.
const RULES_MAX: usize = 6 << 16;

/// The rules of one container for one address family.
#[derive(Debug)]
pub struct PortmapChain {
    /// The runtime's id of the container.
    pub container: String,
    /// Its host ports.
    pub mappings: Vec<Mapping>,
    family: TableFamily,
    name: String,
}

/// One host port.
#[derive(Clone, Copy, Debug)]
pub struct Mapping {
    /// Number of the transport protocol.
    pub protocol: u8,
    /// Address of the host; `None` for all of the target's family.
    pub ip: Option<IpAddr>,
    /// Port of the host.
    pub port: u16,
    /// Address and port of the container.
    pub target: SocketAddr,
}

impl PortmapChain {
    /// Reads the rules of all containers.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn read_all() -> Result<Vec<Self>, NftError> {
        let mut socket = NftSocket::open()?;
        let mut chains: Vec<Self> = Vec::new();
        for (family, length) in [(TableFamily::Ip, 4), (TableFamily::Ip6, 16)] {
            for steps in socket.steps_of(family, TABLE, ENTRY, RULES_MAX)? {
                let Some((name, container)) = jump(&steps).zip(steps.iter().find_map(container))
                else {
                    continue;
                };
                if chains
                    .iter()
                    .all(|known| (known.family, &known.name) != (family, name))
                {
                    let rules = socket.steps_of(family, TABLE, name, RULES_MAX)?;
                    let mappings = rules
                        .iter()
                        .filter_map(|steps| mapping(steps, length))
                        .collect();
                    chains.push(Self {
                        container,
                        mappings,
                        family,
                        name: name.clone(),
                    });
                }
            }
        }
        Ok(chains)
    }

    /// Removes the chain and the jumps to it.
    ///
    /// # Errors
    /// [`NftError`], also if another program changes rules meanwhile.
    pub fn remove(&self) -> Result<(), NftError> {
        let mut socket = NftSocket::open()?;
        let mut batch = NftBatch::foreign(self.family, socket.generation()?);
        for rule in socket.rules_of(self.family, TABLE, ENTRY, RULES_MAX)? {
            if jump(&rule.steps) == Some(&self.name) {
                batch.delete_rule(TABLE, ENTRY, rule.handle);
            }
        }
        batch.flush_chain(TABLE, &self.name);
        batch.delete_chain(TABLE, &self.name);
        socket.commit(batch)
    }
}

fn jump(steps: &[RuleStep]) -> Option<&String> {
    match steps.last()? {
        RuleStep::Native(Expr::Verdict(Verdict::Jump(chain))) => Some(chain),
        _ => None,
    }
}

/// Parses the comment `dnat name: "NETWORK" id: "CONTAINER"`.
fn container(step: &RuleStep) -> Option<String> {
    let RuleStep::Match { name, info } = step else {
        return None;
    };
    let id = info
        .split(|byte| *byte == b'"')
        .nth(3)
        .filter(|_| name == "comment")?;
    String::from_utf8(id.to_vec()).ok()
}

/// Parses `[-d IP] -p PROTOCOL --dport PORT -j DNAT --to TARGET`. Addresses have `length` bytes.
fn mapping(steps: &[RuleStep], length: usize) -> Option<Mapping> {
    // The three conditions differ in their length.
    let compared = |length: usize| {
        steps.iter().find_map(|step| match step {
            RuleStep::Native(Expr::Compare { value, .. }) if value.len() == length => Some(value),
            _ => None,
        })
    };
    let pair = |bytes: &[u8], at: usize| bytes.get(at..)?.first_chunk().copied();
    // Before version 1.8.8, iptables keeps the port in `struct xt_tcp` or `xt_udp`.
    let matched = steps.iter().find_map(|step| match step {
        RuleStep::Match { info, .. } => pair(info, 4).map(u16::from_ne_bytes),
        _ => None,
    });
    // `struct nf_nat_range2`: flags, two addresses of 16 bytes, ports.
    let range = match steps.last()? {
        RuleStep::Target(name, range) if name == "DNAT" => range,
        _ => return None,
    };
    Some(Mapping {
        protocol: *compared(1)?.first()?,
        ip: compared(length).and_then(|value| from_octets(value)),
        port: matched.or_else(|| pair(compared(2)?, 0).map(u16::from_be_bytes))?,
        target: SocketAddr::new(
            from_octets(range.get(4..4 + length)?)?,
            u16::from_be_bytes(pair(range, 36)?),
        ),
    })
}
