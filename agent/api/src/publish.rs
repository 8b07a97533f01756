//! Parses values of `--publish`.
//!
//! ```text
//! short:  [PUBLISHED:]TARGET[/tcp|/udp]       a port or a range of ports each: 8080:80, 80, 53:53/udp
//! long:   KEY=VALUE,..                        target=80,published=8080-8081,..
//! ```
//!
//! If the published port is omitted, the cluster chooses one. Ranges are paired in order and must have the
//! same length.

use std::net::IpAddr;

use clap::ValueEnum;
use ipnet::IpNet;

use crate::types::{Port, PortKey, Protocol, PublishMode, SourceMode};

/// Maximum number of ports in a range; a service cannot have more.
const MAX_RANGE: usize = weft_model::limits::PORTS_PER_SERVICE;

/// Parses a `--publish` value into one port, or one for each port of a range. The error describes the
/// accepted form.
pub fn parse(text: &str) -> Result<Vec<Port>, String> {
    if text.contains('=') {
        Long::parse(text)?.ports()
    } else {
        short(text)
    }
}

/// Combines the ports of several `--publish` options. `force` also publishes ports that programs on the hosts
/// use.
pub fn ports(specs: impl IntoIterator<Item = Vec<Port>>, force: bool) -> Vec<Port> {
    let ports = specs.into_iter().flatten();
    ports.map(|port| Port { force, ..port }).collect()
}

/// Parses a `--publish-rm` value, `PUBLISHED[/tcp|/udp]`: a port or a range of ports.
pub fn parse_key(text: &str) -> Result<Vec<PortKey>, String> {
    if text.contains([':', '=']) {
        return Err("give only the published port, such as 8080 or 53/udp".to_owned());
    }
    let (ports, protocol) = protocol_of(text)?;
    let keys = span(ports)?.into_iter().map(|published| PortKey {
        published,
        protocol,
    });
    Ok(keys.collect())
}

fn short(text: &str) -> Result<Vec<Port>, String> {
    let (ports, protocol) = protocol_of(text)?;
    let parts: Vec<&str> = ports.split(':').collect();
    let (published, target) = match parts.as_slice() {
        [target] => (None, span(target)?),
        [published, target] => (Some(span(published)?), span(target)?),
        _ => {
            return Err(
                "too many ':'; use the long form for an address: ip=192.0.2.1,published=8080,\
                 target=80"
                    .to_owned(),
            );
        }
    };
    pairs(published, target, |published, target| Port {
        published,
        target,
        protocol,
        mode: PublishMode::default(),
        ip: None,
        source: SourceMode::default(),
        allow_from: Vec::new(),
        force: false,
    })
}

/// Fields of the long form.
#[derive(Default)]
struct Long {
    published: Option<Vec<u16>>,
    target: Option<Vec<u16>>,
    protocol: Option<Protocol>,
    mode: Option<PublishMode>,
    ip: Option<IpAddr>,
    source: Option<SourceMode>,
    allow_from: Vec<IpNet>,
}

impl Long {
    fn parse(text: &str) -> Result<Self, String> {
        let mut long = Self::default();
        for field in text.split(',') {
            let (key, value) = field.split_once('=').ok_or_else(|| {
                format!("`{field}` is not KEY=VALUE; write it like published=8080,target=80")
            })?;
            long.field(key, value)?;
        }
        Ok(long)
    }

    fn field(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "published" => set_once(&mut self.published, key, span(value)?),
            "target" => set_once(&mut self.target, key, span(value)?),
            "protocol" => set_once(&mut self.protocol, key, choice(key, value)?),
            "mode" => set_once(&mut self.mode, key, choice(key, value)?),
            "ip" => set_once(&mut self.ip, key, address(value)?),
            "source" => set_once(&mut self.source, key, choice(key, value)?),
            "allow-from" => {
                self.allow_from.push(prefix(value)?);
                Ok(())
            }
            _ => Err(format!(
                "unknown key `{key}`; use published, target, protocol, mode, ip, source or allow-from"
            )),
        }
    }

    fn ports(self) -> Result<Vec<Port>, String> {
        let protocol = self.protocol.unwrap_or_default();
        let source = self.source.unwrap_or_default();
        if (protocol, source) == (Protocol::Udp, SourceMode::ProxyV2) {
            return Err(
                "source=proxy-v2 supports only TCP; use preserve or snat for UDP".to_owned(),
            );
        }
        let target = self.target.ok_or(
            "target= is missing; give the port that the endpoints listen on, such as target=80",
        )?;
        pairs(self.published, target, |published, target| Port {
            published,
            target,
            protocol,
            mode: self.mode.unwrap_or_default(),
            ip: self.ip,
            source,
            allow_from: self.allow_from.clone(),
            force: false,
        })
    }
}

fn pairs(
    published: Option<Vec<u16>>,
    target: Vec<u16>,
    port: impl Fn(u16, u16) -> Port,
) -> Result<Vec<Port>, String> {
    // Zero lets the cluster choose the port.
    let published = published.unwrap_or_else(|| vec![0; target.len()]);
    if published.len() != target.len() {
        return Err(format!(
            "published ports: {}, target ports: {}; the numbers must be equal",
            published.len(),
            target.len()
        ));
    }
    let pairs = published.into_iter().zip(target);
    Ok(pairs
        .map(|(published, target)| port(published, target))
        .collect())
}

fn protocol_of(text: &str) -> Result<(&str, Protocol), String> {
    match text.split_once('/') {
        None => Ok((text, Protocol::default())),
        Some((ports, protocol)) => Ok((ports, choice("protocol", protocol)?)),
    }
}

/// Parses a port, or a range such as `80-89` with both ends included.
fn span(text: &str) -> Result<Vec<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (port(first)?, port(last)?);
    if last < first {
        return Err(format!(
            "the range {text} is reversed; write {last}-{first}"
        ));
    }
    let ports: Vec<u16> = (first..=last).collect();
    if ports.len() > MAX_RANGE {
        return Err(format!(
            "the range {text} has {} ports; the maximum is {MAX_RANGE}",
            ports.len()
        ));
    }
    Ok(ports)
}

fn port(text: &str) -> Result<u16, String> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match text.parse() {
        Ok(port) if digits && port > 0 => Ok(port),
        _ => Err(format!(
            "`{text}` is not a port; use 1 to 65535, and write a port as 8080:80 and a range as \
             8080-8081:80-81"
        )),
    }
}

fn address(text: &str) -> Result<IpAddr, String> {
    match text.parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => {
            Err("omit ip= to publish on every address".to_owned())
        }
        Ok(address) => Ok(address),
        Err(_) => Err(format!(
            "`{text}` is not an address; write ip=192.0.2.1 or ip=2001:db8::1"
        )),
    }
}

fn prefix(text: &str) -> Result<IpNet, String> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Err(format!(
            "allow-from takes prefixes; write allow-from={}",
            IpNet::from(address)
        ));
    }
    let net: IpNet = text.parse().map_err(|_| {
        format!("`{text}` is not a prefix; write allow-from=10.0.0.0/8 or allow-from=2001:db8::/32")
    })?;
    if net.trunc() == net {
        Ok(net)
    } else {
        Err(format!(
            "host bits are set in {text}; did you mean {}?",
            net.trunc()
        ))
    }
}

fn set_once<T>(slot: &mut Option<T>, key: &str, value: T) -> Result<(), String> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(format!("`{key}` is given twice; use it once")),
    }
}

fn choice<T: ValueEnum>(key: &str, text: &str) -> Result<T, String> {
    T::from_str(text, false).map_err(|_| {
        let known: Vec<String> = T::value_variants()
            .iter()
            .filter_map(ValueEnum::to_possible_value)
            .map(|value| value.get_name().to_owned())
            .collect();
        format!("unknown {key} `{text}`; use {}", known.join(" or "))
    })
}

#[cfg(test)]
mod tests;
