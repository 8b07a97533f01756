//! The addresses that stand for machines behind the router. Some firewalls drop those for documentation as bogons.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::attempt::{Attempt, Way};

/// RFC 5737, RFC 3849.
const DOCUMENTATION: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 213)),
    IpAddr::V4(Ipv4Addr::new(198, 51, 100, 213)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0x7765, 0, 0, 0, 0, 0x213)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xf765, 0, 0, 0, 0, 0x213)),
];
/// Public ranges without clients: the former relays of 6to4 (RFC 7526), and a sink for stray queries (RFC 7535).
const UNUSED: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 88, 99, 213)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 4, 0x112, 0, 0, 0, 0, 0x213)),
];

pub(super) fn addresses(filters_bogons: bool) -> &'static [IpAddr] {
    if filters_bogons {
        &UNUSED
    } else {
        &DOCUMENTATION
    }
}

/// Two variants of a failed attempt. Only a filter of bogons stops the first and passes the second.
pub(super) struct BogonTest {
    pub(super) bogon: Attempt,
    pub(super) public: Attempt,
}

impl BogonTest {
    /// Returns `None` unless the attempt has an address for documentation.
    pub(super) fn of(attempt: &Attempt) -> Option<Self> {
        let used = match &attempt.way {
            Way::Port(entry) => entry.client,
            Way::Egress(_) => attempt.target.ip(),
            Way::Service(_) | Way::Name(..) => return None,
        };
        if !DOCUMENTATION.contains(&used) {
            return None;
        }
        let variant = |addresses: &[IpAddr]| {
            let other = *addresses
                .iter()
                .find(|it| it.is_ipv4() == used.is_ipv4() && **it != used)?;
            let mut attempt = attempt.clone();
            match &mut attempt.way {
                Way::Port(entry) => entry.client = other,
                _ => attempt.target.set_ip(other),
            }
            Some(attempt)
        };
        Some(Self {
            bogon: variant(&DOCUMENTATION)?,
            public: variant(&UNUSED)?,
        })
    }
}
