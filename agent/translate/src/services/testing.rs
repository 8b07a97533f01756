//! Views with services, for tests.
#![allow(missing_docs, clippy::unwrap_used, reason = "test fixtures")]

use std::net::IpAddr;
use std::sync::Arc;

use weft_model::samples::{BOOT, address, network, node};
use weft_model::*;

use super::*;

pub const HERE: LocalNode<'static> = LocalNode {
    node: NodeId::new([1; 10]),
    boot_id: BOOT,
    host: NamespaceIdentity {
        device: 4,
        inode: 999,
    },
    ipv6: true,
};

pub fn vip(network: u8, service: u8) -> Vip {
    let address = address(network, service).into();
    (NetworkId::new([network; 10]), address)
}

pub fn place(number: u8) -> NamespaceIdentity {
    NamespaceIdentity {
        device: 4,
        inode: number.into(),
    }
}

/// A view with its index.
pub struct IndexedView {
    pub view: View,
    pub index: ServiceIndex,
}

impl IndexedView {
    /// Creates three nodes, networks 1 and 2, and the given services and endpoints.
    pub fn of(services: &[Service], endpoints: &[Endpoint]) -> Self {
        let mut known = Self {
            view: View::default(),
            index: ServiceIndex::default(),
        };
        let rows = [1, 2].map(|n| Change::Network(Arc::new(network(n))));
        known.apply(&rows);
        let rows = [1, 2, 3].map(|n| Change::Node(Arc::new(node(n, 1500))));
        known.apply(&rows);
        for service in services {
            known.apply(&[Change::Service(Arc::new(service.clone()))]);
        }
        for endpoint in endpoints {
            known.put(endpoint.clone());
        }
        known
    }

    pub fn put(&mut self, endpoint: Endpoint) -> ServicesDirty {
        self.apply(&[Change::Endpoint(Arc::new(endpoint))])
    }

    pub fn mark_down(&mut self, node: u8) -> ServicesDirty {
        let row = Node {
            status: NodeStatus::Down,
            ..(*self.view.nodes[&NodeId::new([node; 10])]).clone()
        };
        self.apply(&[Change::Node(Arc::new(row))])
    }

    pub fn apply(&mut self, changes: &[Change]) -> ServicesDirty {
        let dirty = self.index.apply(&self.view, changes);
        self.view.apply(self.view.revision + 1, changes);
        dirty
    }

    pub fn spec(&self, number: u8) -> Spec {
        let container = container(&self.index, HERE, place(number)).unwrap();
        container_services(&self.view, &self.index, &container)
    }

    /// Returns the last byte of each backend's address, and its weight.
    pub fn backends(&self, number: u8, vip: Vip) -> Vec<(u8, u16)> {
        let backends = &self.spec(number)[&key(vip)].backends;
        let last = |address: IpAddr| match address {
            IpAddr::V4(ip) => ip.octets()[3],
            IpAddr::V6(ip) => ip.octets()[15],
        };
        backends
            .iter()
            .map(|(backend, weight)| (last(backend.address), *weight))
            .collect()
    }
}

pub fn dirty(vips: &[Vip], places: &[(u8, u8)]) -> ServicesDirty {
    ServicesDirty {
        all: false,
        departed: BTreeSet::new(),
        grown: BTreeSet::new(),
        loads: BTreeSet::new(),
        vips: vips.iter().copied().collect(),
        places: places
            .iter()
            .map(|(on, number)| (NodeId::new([*on; 10]), place(*number)))
            .collect(),
    }
}
