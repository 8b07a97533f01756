//! Maps of the table, and the encoding of their elements.

use std::net::IpAddr;
use std::num::NonZeroU16;

use weft_netns::nft::{self, KeyType, MapData, MapElement, MapTarget, Verdict};
use weft_netns::{from_octets, octets};

use crate::chain_pool::NumberedClass;
use crate::idle::{Idle, usual_key};
use crate::spec::{
    Address, Backend, CLIENTS_MAX, Family, Protocol, ServiceKey, ServicePorts, protocol_number,
};

/// A map of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TableMap {
    /// The chain of each class.
    Classes,
    /// The class of each service.
    Services(Family),
    /// Backend of each slot of each service; with affinity, of each backend number.
    Backends(Family),
    /// With affinity, the backend number of each slot of each service.
    Picks(Family),
    /// Backend number of each client, by client and service.
    Clients(Family),
    /// Timeout policy of each service that has its own, and the [usual](crate::idle::usual_key) ones.
    Idles(Family),
}

impl TableMap {
    pub(crate) const ALL: [Self; 11] = [
        Self::Classes,
        Self::Services(Family::V4),
        Self::Services(Family::V6),
        Self::Backends(Family::V4),
        Self::Backends(Family::V6),
        Self::Picks(Family::V4),
        Self::Picks(Family::V6),
        Self::Clients(Family::V4),
        Self::Clients(Family::V6),
        Self::Idles(Family::V4),
        Self::Idles(Family::V6),
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Classes => "classes",
            Self::Services(Family::V4) => "services4",
            Self::Services(Family::V6) => "services6",
            Self::Backends(Family::V4) => "backends4",
            Self::Backends(Family::V6) => "backends6",
            Self::Picks(Family::V4) => "picks4",
            Self::Picks(Family::V6) => "picks6",
            Self::Clients(Family::V4) => "clients4",
            Self::Clients(Family::V6) => "clients6",
            Self::Idles(Family::V4) => "idle4",
            Self::Idles(Family::V6) => "idle6",
        }
    }

    /// Whether rules add the elements.
    pub(crate) const fn is_learned(self) -> bool {
        matches!(self, Self::Clients(_))
    }

    const fn family(self) -> Family {
        match self {
            Self::Classes => Family::V4,
            Self::Services(family)
            | Self::Backends(family)
            | Self::Picks(family)
            | Self::Clients(family)
            | Self::Idles(family) => family,
        }
    }

    pub(crate) fn object(self, table: &str) -> nft::Map {
        let address = KeyType::address(self.family());
        let service = [address, KeyType::PROTOCOL, KeyType::PORT];
        let slot = [&service[..], &[KeyType::MARK]].concat();
        let (key, target) = match self {
            Self::Classes => (vec![KeyType::CLASS_ID], MapTarget::Verdict),
            Self::Services(_) => (service.into(), MapTarget::value(&[KeyType::CLASS_ID])),
            Self::Backends(_) => (slot, MapTarget::value(&[address, KeyType::PORT])),
            Self::Idles(_) => (service.into(), MapTarget::Timeout),
            Self::Picks(_) => (slot, MapTarget::value(&[KeyType::MARK])),
            Self::Clients(_) => {
                let target = MapTarget::Learned {
                    kind: KeyType::MARK,
                    len: 4,
                    size: CLIENTS_MAX,
                };
                (vec![address, address], target)
            }
        };
        nft::Map::new(table, self.name(), &key, target)
    }
}

/// Returns the element of a class.
pub(crate) fn class_element(class: NumberedClass) -> MapElement {
    MapElement {
        key: class.number.to_ne_bytes().to_vec(),
        data: MapData::Verdict(Verdict::Goto(class.class.to_string())),
    }
}

/// Returns the element of a service, which contains the number of its class.
pub(crate) fn service_element(key: &ServiceKey, class: u32) -> MapElement {
    MapElement {
        key: service_key(key),
        data: MapData::Value(class.to_ne_bytes().to_vec()),
    }
}

/// Returns the element of a service's slot.
pub(crate) fn slot_element(key: &ServiceKey, slot: u32, backend: &Backend) -> MapElement {
    let mut data = octets(backend.address);
    data.extend(port_bytes(backend.port));
    MapElement {
        key: slot_key(key, slot),
        data: MapData::Value(data),
    }
}

/// Returns the element that maps a service's slot to a backend number.
pub(crate) fn pick_element(key: &ServiceKey, slot: u32, number: u32) -> MapElement {
    MapElement {
        key: slot_key(key, slot),
        data: MapData::Value(number.to_ne_bytes().to_vec()),
    }
}

/// Returns the element that assigns a timeout policy to a service's flows of one protocol.
pub(crate) fn idle_element(key: &ServiceKey, idle: Idle) -> MapElement {
    MapElement {
        key: idle_key(key, idle.protocol),
        data: MapData::Object(idle.to_string()),
    }
}

/// Encodes address, protocol and port, each padded to four bytes. Port 0 stands for all ports.
pub(crate) fn idle_key(key: &ServiceKey, protocol: Protocol) -> Vec<u8> {
    let port = match key.ports {
        ServicePorts::All => None,
        ServicePorts::One(_, port) => Some(port),
    };
    destination_key(key.address, protocol_number(protocol), port)
}

/// Encodes address, protocol and port, each padded to four bytes. Protocol 0 and port 0 stand for all ports.
pub(crate) fn service_key(key: &ServiceKey) -> Vec<u8> {
    let (protocol, port) = match key.ports {
        ServicePorts::All => (0, None),
        ServicePorts::One(protocol, port) => (protocol_number(protocol), Some(port)),
    };
    destination_key(key.address, protocol, port)
}

fn destination_key(address: Address, protocol: u8, port: Option<NonZeroU16>) -> Vec<u8> {
    let address = match address {
        Address::Vip(address) => address,
        Address::Local(family) => family.unspecified(),
    };
    let mut bytes = octets(address);
    bytes.extend(padded(&[protocol]));
    bytes.extend(port_bytes(port));
    bytes
}

/// Encodes protocol and port, each padded to four bytes.
pub(crate) fn port_key((protocol, port): &(Protocol, NonZeroU16)) -> Vec<u8> {
    [
        padded(&[protocol_number(*protocol)]),
        port_bytes(Some(*port)),
    ]
    .concat()
}

/// Decodes protocol and port.
pub(crate) fn read_port_key(key: &[u8]) -> Option<(Protocol, NonZeroU16)> {
    let (protocol, port) = key.split_first_chunk::<4>()?;
    Some((read_protocol(*protocol)?, read_port(port)??))
}

pub(crate) fn slot_key(key: &ServiceKey, slot: u32) -> Vec<u8> {
    let mut bytes = service_key(key);
    bytes.extend(slot.to_ne_bytes());
    bytes
}

/// Decodes a class.
pub(crate) fn read_class(element: &MapElement) -> Option<NumberedClass> {
    let number = read_number(&element.key)?;
    let MapData::Verdict(Verdict::Goto(chain)) = &element.data else {
        return None;
    };
    let class = chain.parse().ok()?;
    Some(NumberedClass { class, number })
}

/// Decodes the number of a class or backend.
pub(crate) fn read_number(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.try_into().ok()?))
}

pub(crate) fn read_service_key(family: Family, bytes: &[u8]) -> Option<ServiceKey> {
    let (address, rest) = read_address(family, bytes)?;
    let (protocol, rest) = rest.split_first_chunk::<4>()?;
    let ports = match (*protocol, read_port(rest)?) {
        ([0, 0, 0, 0], None) => ServicePorts::All,
        (number, Some(port)) => ServicePorts::One(read_protocol(number)?, port),
        _ => return None,
    };
    let address = read_destination(family, address, ports)?;
    Some(ServiceKey { address, ports })
}

/// Decodes a service and the protocol of the affected flows.
pub(crate) fn read_idle_key(family: Family, bytes: &[u8]) -> Option<(ServiceKey, Protocol)> {
    let (address, rest) = read_address(family, bytes)?;
    let (protocol, rest) = rest.split_first_chunk::<4>()?;
    let protocol = read_protocol(*protocol)?;
    let ports = match read_port(rest)? {
        None => ServicePorts::All,
        Some(port) => ServicePorts::One(protocol, port),
    };
    if address.is_unspecified() && ports == ServicePorts::All {
        return Some((usual_key(family), protocol));
    }
    let address = read_destination(family, address, ports)?;
    Some((ServiceKey { address, ports }, protocol))
}

fn read_protocol(number: [u8; 4]) -> Option<Protocol> {
    let is_it = |p: &Protocol| number == padded(&[protocol_number(*p)]);
    [Protocol::Tcp, Protocol::Udp].into_iter().find(is_it)
}

fn read_destination(family: Family, address: IpAddr, ports: ServicePorts) -> Option<Address> {
    match (address.is_unspecified(), ports) {
        (true, ServicePorts::All) => None,
        (true, ServicePorts::One(..)) => Some(Address::Local(family)),
        (false, _) => Some(Address::Vip(address)),
    }
}

pub(crate) fn read_slot_key(family: Family, bytes: &[u8]) -> Option<(ServiceKey, u32)> {
    let (service, slot) = bytes.split_last_chunk::<4>()?;
    let slot = u32::from_ne_bytes(*slot);
    Some((read_service_key(family, service)?, slot))
}

pub(crate) fn read_backend(family: Family, bytes: &[u8]) -> Option<Backend> {
    let (address, rest) = read_address(family, bytes)?;
    let port = read_port(rest)?;
    Some(Backend { address, port })
}

fn read_address(family: Family, bytes: &[u8]) -> Option<(IpAddr, &[u8])> {
    let (address, rest) = bytes.split_at_checked(family.address_len() as usize)?;
    Some((from_octets(address)?, rest))
}

/// Decodes a padded port; 0 means none. Rejects additional bytes.
fn read_port(bytes: &[u8]) -> Option<Option<NonZeroU16>> {
    let [high, low, 0, 0] = *bytes else {
        return None;
    };
    Some(NonZeroU16::new(u16::from_be_bytes([high, low])))
}

fn port_bytes(port: Option<NonZeroU16>) -> [u8; 4] {
    padded(&port.map_or(0, NonZeroU16::get).to_be_bytes())
}

pub(crate) fn padded(bytes: &[u8]) -> [u8; 4] {
    let mut slot = [0; 4];
    for (to, from) in slot.iter_mut().zip(bytes) {
        *to = *from;
    }
    slot
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::testing::{all_ports, backend, key, port};

    #[test]
    fn elements_round_trip() {
        for (vip, address) in [("10.0.9.9", "10.0.0.2"), ("2001:db8::9", "2001:db8::2")] {
            let (all, vip) = (all_ports(vip), key(vip, 80));
            let family = vip.family();
            let local = ServiceKey {
                address: Address::Local(family),
                ports: ServicePorts::One(Protocol::Udp, port(53)),
            };
            for (key, port) in [(vip, 8080), (local, 8080), (all, 0)] {
                let backend = backend(address, port);
                let element = slot_element(&key, 7, &backend);
                assert_eq!(read_slot_key(family, &element.key), Some((key, 7)));
                let MapData::Value(data) = element.data else {
                    panic!("no value");
                };
                assert_eq!(read_backend(family, &data), Some(backend));
                let map = TableMap::Backends(family).object("weft");
                assert_eq!(map.key_len as usize, element.key.len());
                let len = data.len() as u32;
                assert!(matches!(map.target, MapTarget::Value { len: l, .. } if l == len));
                let map = TableMap::Services(family).object("weft");
                assert_eq!(map.key_len as usize, service_key(&key).len());
                let idle: Idle = "udp-30s".parse().unwrap();
                let element = idle_element(&key, idle);
                let protocol = match key.ports {
                    ServicePorts::All => idle.protocol,
                    ServicePorts::One(protocol, _) => protocol,
                };
                let bytes = idle_key(&key, protocol);
                assert_eq!(read_idle_key(family, &bytes), Some((key, protocol)));
                let map = TableMap::Idles(family).object("weft");
                assert_eq!(map.key_len as usize, element.key.len());
            }
        }
    }

    #[test]
    fn invalid_elements_are_rejected() {
        let good = service_key(&key("10.0.9.9", 80));
        assert!(read_service_key(Family::V4, &good).is_some());
        for (index, value) in [(4, 0), (4, 1), (5, 1), (9, 0), (11, 1)] {
            let mut bytes = good.clone();
            bytes[index] = value;
            assert_eq!(read_service_key(Family::V4, &bytes), None);
        }
        assert_eq!(read_service_key(Family::V6, &good), None);
        assert_eq!(read_service_key(Family::V4, &[0; 12]), None);
        assert_eq!(read_backend(Family::V4, &[10, 0, 0, 1, 0, 80]), None);
        assert_eq!(read_number(&[1]), None);
    }
}
