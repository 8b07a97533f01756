//! Validation that does not depend on the state.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::refuse::{Quoted, conflict, invalid};
use crate::command::Refusal;
use crate::limits;
use crate::rows::name::{ALIAS_FORM, NAME_FORM, is_alias, is_name};
use crate::rows::{Attachment, Cluster, EndpointKind, Labels, MacAddr};

/// Checks the name of a network, endpoint or service, which DNS must be able to resolve.
pub(super) fn dns_label(field: &str, name: &str) -> Result<(), Refusal> {
    if is_name(name) {
        return Ok(());
    }
    Err(invalid(format_args!(
        "{field} {} is not a DNS label; use {NAME_FORM}",
        Quoted(name)
    )))
}

/// Checks that all nodes support the protocol version that a feature needs.
pub(super) fn known(cluster: &Cluster, needed: u16) -> Result<(), Refusal> {
    match cluster.protocol >= needed {
        true => Ok(()),
        false => Err(conflict(format_args!(
            "some nodes do not support this yet (it requires protocol {needed}, the cluster is at \
             protocol {}); upgrade them first, `weft node ls` shows their versions",
            cluster.protocol
        ))),
    }
}

/// Checks a node name, which is usually the host name.
pub(super) fn node_name(name: &str) -> Result<(), Refusal> {
    let fits = (1..=limits::NODE_NAME_BYTES).contains(&name.len())
        && name
            .bytes()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'-' | b'_'))
        && name
            .bytes()
            .next()
            .is_some_and(|c| c.is_ascii_alphanumeric());
    if fits {
        Ok(())
    } else {
        Err(invalid(format_args!(
            "node name {} is not a host name; use 1 to {} characters of a-z, A-Z, 0-9, dot, - and \
             _, starting with a letter or digit",
            Quoted(name),
            limits::NODE_NAME_BYTES
        )))
    }
}

/// Checks the name of an interface inside a container: a valid device name for the kernel (`dev_valid_name`),
/// without `%`, which makes it a template, and a valid directory in `net.ipv4.conf`.
pub(super) fn ifname(name: &str) -> Result<(), Refusal> {
    let fits = (1..=limits::IFNAME_BYTES).contains(&name.len())
        && name
            .bytes()
            .all(|c| c.is_ascii_graphic() && !matches!(c, b'/' | b':' | b'%'))
        && !matches!(name, "." | ".." | "all" | "default");
    if !fits {
        return Err(invalid(format_args!(
            "invalid interface name {}; use 1 to {} characters without spaces, /, : and %",
            Quoted(name),
            limits::IFNAME_BYTES
        )));
    }
    if name == "lo" {
        return Err(invalid(
            "interface name `lo` is reserved for the loopback device; choose another, such as eth0",
        ));
    }
    Ok(())
}

pub(super) fn mac(mac: MacAddr) -> Result<(), Refusal> {
    if mac.is_unicast() {
        Ok(())
    } else {
        Err(invalid(format_args!(
            "MAC address {mac} is not a unicast address; use one such as 02:42:0a:00:01:02"
        )))
    }
}

pub(super) fn mtu(mtu: u32) -> Result<(), Refusal> {
    in_range("MTU", mtu, &limits::MTUS, " bytes")
}

pub(super) fn underlay_mtu(mtu: u32) -> Result<(), Refusal> {
    in_range("underlay MTU", mtu, &limits::UNDERLAY_MTUS, " bytes")
}

pub(super) fn in_range<T: PartialOrd + std::fmt::Display>(
    field: &str,
    value: T,
    range: &RangeInclusive<T>,
    unit: &str,
) -> Result<(), Refusal> {
    if range.contains(&value) {
        Ok(())
    } else {
        Err(invalid(format_args!(
            "{field} {value} is out of range; {} to {}{unit} are accepted",
            range.start(),
            range.end()
        )))
    }
}

/// Rejects a port of ESP that is out of range, or that the VXLAN devices use.
pub(super) fn esp_port(cluster: &Cluster) -> Result<(), Refusal> {
    let esp = cluster.esp_port();
    in_range("ESP port", esp, &limits::DATA_PATH_PORTS, "")?;
    let port = cluster.data_path_port;
    let which = match esp.checked_sub(port) {
        Some(0) => "it",
        Some(1) => "the next port, which encrypted networks use,",
        _ => return Ok(()),
    };
    if cluster.custom_esp_port.is_some() {
        return Err(invalid(format_args!(
            "ESP port {esp} is refused: VXLAN uses the data path port {port} and the next one; choose another, \
             such as 4501"
        )));
    }
    Err(invalid(format_args!(
        "data path port {port} is refused: {which} is reserved for ESP in UDP; choose another, \
         such as 4789"
    )))
}

/// Rejects a control port that the tunnels use, where control packets would be dropped or taken for frames.
pub(super) fn apart_from_tunnels(addr: SocketAddr, cluster: &Cluster) -> Result<(), Refusal> {
    let data_path = cluster.data_path_port;
    let inner = cluster.inner_port();
    let esp = cluster.esp_port();
    if ![data_path, inner, esp].contains(&addr.port()) {
        return Ok(());
    }
    Err(invalid(format_args!(
        "control address {addr} is refused: ports {data_path}, {inner} and {esp} are reserved for \
         tunnels; use another port, or choose another data path port at init, such as 4789"
    )))
}

/// Checks the control address that peers dial.
pub(super) fn control_addr(addr: SocketAddr) -> Result<(), Refusal> {
    if addr.port() == 0 {
        return Err(invalid(format_args!(
            "control address {addr} has no port; add one, such as 2377"
        )));
    }
    host_addr("control address", addr.ip())
}

pub(super) fn data_path_addr(addr: IpAddr) -> Result<(), Refusal> {
    host_addr("data path address", addr)
}

fn host_addr(field: &str, addr: IpAddr) -> Result<(), Refusal> {
    if !names_a_host(addr) {
        Err(invalid(format_args!(
            "{field} {addr} is not a host address; use an address at which the other nodes reach \
             this host"
        )))
    } else {
        Ok(())
    }
}

fn names_a_host(addr: IpAddr) -> bool {
    let broadcast = matches!(addr, IpAddr::V4(v4) if v4.is_broadcast());
    !addr.is_unspecified() && !addr.is_multicast() && !broadcast
}

/// Checks the only node address of a published port.
pub(super) fn publish_ip(ip: IpAddr) -> Result<(), Refusal> {
    if !names_a_host(ip) {
        return Err(invalid(format_args!(
            "publish address {ip} is not a host address; use a node's address, or omit it to \
             publish on all addresses"
        )));
    }
    if ip.to_canonical() != ip {
        return Err(invalid(format_args!(
            "publish address {ip} is an IPv4-mapped address; use {}",
            ip.to_canonical()
        )));
    }
    Ok(())
}

pub(super) fn version(version: &str) -> Result<(), Refusal> {
    if version.len() <= limits::VERSION_BYTES && version.bytes().all(|c| c.is_ascii_graphic()) {
        Ok(())
    } else {
        Err(invalid(format_args!(
            "invalid agent version {}; use at most {} printable characters",
            Quoted(version),
            limits::VERSION_BYTES
        )))
    }
}

pub(super) fn labels(labels: &Labels) -> Result<(), Refusal> {
    if labels.len() > limits::LABELS {
        return Err(too_many("labels", labels.len(), limits::LABELS));
    }
    let bytes = labels.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>();
    if bytes > limits::LABELS_BYTES {
        return Err(invalid(format_args!(
            "labels of {bytes} bytes are too long; keys and values together can have at most {} \
             bytes",
            limits::LABELS_BYTES
        )));
    }
    for (key, value) in labels {
        if key.is_empty() || !key.bytes().all(|c| c.is_ascii_graphic() && c != b'=') {
            return Err(invalid(format_args!(
                "invalid label key {}; use printable characters without spaces and =",
                Quoted(key)
            )));
        }
        if value.chars().any(char::is_control) {
            return Err(invalid(format_args!(
                "invalid value of label {}; remove the control characters",
                Quoted(key)
            )));
        }
    }
    Ok(())
}

/// Checks the names of reserved addresses, which are only informative.
pub(super) fn aux_addresses(addresses: &BTreeMap<String, IpAddr>) -> Result<(), Refusal> {
    if addresses.len() > limits::AUX_ADDRESSES {
        return Err(too_many(
            "auxiliary addresses",
            addresses.len(),
            limits::AUX_ADDRESSES,
        ));
    }
    let fits = |name: &&String| {
        (1..=limits::DNS_LABEL_BYTES).contains(&name.len())
            && name.bytes().all(|c| c.is_ascii_graphic() && c != b'=')
    };
    match addresses.keys().find(|name| !fits(name)) {
        None => Ok(()),
        Some(name) => Err(invalid(format_args!(
            "invalid name {} of an auxiliary address; use 1 to {} printable characters without \
             spaces and =",
            Quoted(name),
            limits::DNS_LABEL_BYTES
        ))),
    }
}

pub(super) fn aliases(aliases: &[String]) -> Result<(), Refusal> {
    if aliases.len() > limits::ALIASES {
        return Err(too_many("aliases", aliases.len(), limits::ALIASES));
    }
    match aliases.iter().find(|alias| !is_alias(alias)) {
        None => Ok(()),
        Some(alias) => Err(invalid(format_args!(
            "alias {} is not a DNS name; use {ALIAS_FORM}",
            Quoted(alias)
        ))),
    }
}

pub(super) fn attachment(attachment: &Attachment) -> Result<(), Refusal> {
    let path = &attachment.path;
    if !path.starts_with('/') || path.len() > limits::PATH_BYTES || path.contains('\0') {
        return Err(invalid(format_args!(
            "invalid namespace path {}; use an absolute path of at most {} bytes",
            Quoted(path),
            limits::PATH_BYTES
        )));
    }
    let boot_id = &attachment.boot_id;
    let fits = (1..=limits::BOOT_ID_BYTES).contains(&boot_id.len())
        && boot_id.bytes().all(|c| c.is_ascii_graphic());
    if fits {
        Ok(())
    } else {
        Err(invalid(format_args!(
            "invalid boot id {}; use 1 to {} printable characters",
            Quoted(boot_id),
            limits::BOOT_ID_BYTES
        )))
    }
}

pub(super) fn kind(kind: &EndpointKind) -> Result<(), Refusal> {
    match kind {
        EndpointKind::Attached => Ok(()),
        EndpointKind::Host => Err(invalid(
            "host endpoints are created automatically; attach a container, or the host's namespace \
             by its path",
        )),
        EndpointKind::Run { command: line, .. } => command(line),
        EndpointKind::Docker { endpoint } => runtime_id(endpoint),
    }
}

fn runtime_id(id: &str) -> Result<(), Refusal> {
    let fits = (1..=limits::RUNTIME_ID_BYTES).contains(&id.len())
        && id.bytes().all(|c| c.is_ascii_alphanumeric());
    match fits {
        true => Ok(()),
        false => Err(invalid(format_args!(
            "invalid endpoint ID {} of Docker; use 1 to {} letters and digits",
            Quoted(id),
            limits::RUNTIME_ID_BYTES
        ))),
    }
}

/// Checks a program and its arguments.
pub(super) fn command(command: &[String]) -> Result<(), Refusal> {
    if command.is_empty() {
        return Err(invalid("command is empty; specify a program to run"));
    }
    if command.len() > limits::COMMAND_ARGUMENTS {
        return Err(too_many(
            "arguments",
            command.len(),
            limits::COMMAND_ARGUMENTS,
        ));
    }
    let bytes = command.iter().map(String::len).sum::<usize>();
    if bytes > limits::COMMAND_BYTES || command.iter().any(|argument| argument.contains('\0')) {
        return Err(invalid(format_args!(
            "invalid command of {bytes} bytes; use at most {} bytes without zero bytes",
            limits::COMMAND_BYTES
        )));
    }
    Ok(())
}

pub(super) fn probe_port(port: u16) -> Result<(), Refusal> {
    if port == 0 {
        Err(invalid(
            "health check port 0 is invalid; use a port on which the service listens",
        ))
    } else {
        Ok(())
    }
}

/// Checks the path of an HTTP request (RFC 9112 section 3.2.1).
pub(super) fn http_path(path: &str) -> Result<(), Refusal> {
    let fits = path.starts_with('/')
        && path.len() <= limits::PATH_BYTES
        && path.bytes().all(|c| c.is_ascii_graphic());
    if fits {
        Ok(())
    } else {
        Err(invalid(format_args!(
            "invalid health check path {}; use a path that starts with / and has at most {} \
             printable characters",
            Quoted(path),
            limits::PATH_BYTES
        )))
    }
}

pub(super) fn too_many(items: &str, count: usize, limit: usize) -> Refusal {
    invalid(format_args!(
        "too many {items}: {count}; at most {limit} are accepted"
    ))
}
