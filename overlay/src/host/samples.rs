//! Facts of imaginary hosts, for the tests of other crates.

use super::{HostAddress, HostFacts};

/// Returns a host with these pairs of interface and address, and with routes to these subnets.
pub fn facts(addresses: &[(&str, &str)], routes: &[&str]) -> HostFacts {
    let address = |(ifname, address): &(&str, &str)| HostAddress {
        ifname: (*ifname).to_owned(),
        ifindex: 1,
        address: address.parse().expect("an address with a prefix length"),
        global: true,
        stable: true,
    };
    HostFacts {
        addresses: addresses.iter().map(address).collect(),
        routes: routes
            .iter()
            .map(|route| route.parse().expect("a subnet"))
            .collect(),
        ..HostFacts::default()
    }
}
