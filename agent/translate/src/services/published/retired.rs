//! Adds the backends of a retired service to ports that a new service may have by now. They keep their flows, and get no
//! new ones.

use std::net::SocketAddr;

use weft_lb::relay::{RelayBackend, RelayListener, RelaySpec};
use weft_lb::spec::Spec;

pub(super) fn add_backends(balance: &mut Spec, draining: Spec) {
    for (key, mut service) in draining {
        let backends = std::mem::take(&mut service.backends);
        let present = &mut balance.entry(key).or_insert(service).backends;
        for backend in backends.into_keys() {
            present.entry(backend).or_insert(0);
        }
    }
}

pub(super) fn add_listener(relay: &mut RelaySpec, draining: Option<(SocketAddr, RelayListener)>) {
    if let Some((at, mut listener)) = draining {
        let backends = std::mem::take(&mut listener.backends);
        let present = &mut relay.entry(at).or_insert(listener).backends;
        for (address, backend) in backends {
            present.entry(address).or_insert(RelayBackend {
                weight: 0,
                ..backend
            });
        }
    }
}
