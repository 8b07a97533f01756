//! Constructors for tests.

use std::num::NonZeroU16;

use crate::spec::{
    Address, Backend, Protocol, Scheduler, ServiceKey, ServicePorts, VirtualService,
};

pub(crate) fn port(port: u16) -> NonZeroU16 {
    NonZeroU16::new(port).unwrap()
}

pub(crate) fn key(vip: &str, number: u16) -> ServiceKey {
    ServiceKey {
        address: Address::Vip(vip.parse().unwrap()),
        ports: ServicePorts::One(Protocol::Tcp, port(number)),
    }
}

pub(crate) fn all_ports(vip: &str) -> ServiceKey {
    ServiceKey {
        ports: ServicePorts::All,
        ..key(vip, 1)
    }
}

pub(crate) fn local(like: &str, number: u16) -> ServiceKey {
    let key = key(like, number);
    ServiceKey {
        address: Address::Local(key.family()),
        ..key
    }
}

/// Port 0 means no port.
pub(crate) fn backend(address: &str, number: u16) -> Backend {
    Backend {
        address: address.parse().unwrap(),
        port: NonZeroU16::new(number),
    }
}

pub(crate) fn service(scheduler: Scheduler, backends: &[(&str, u16, u16)]) -> VirtualService {
    let backends = backends.iter();
    VirtualService {
        scheduler,
        affinity: None,
        idle: None,
        backends: backends
            .map(|(address, port, weight)| (backend(address, *port), *weight))
            .collect(),
    }
}
