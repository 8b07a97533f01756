//! The addresses by which hosts name each other's tunnels.
//!
//! That is usually the VTEP. An alias replaces one that is ambiguous or of the other IP version. ESP's transport mode
//! does not carry the IP header, so no alias appears on the wire.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::Node;

/// The aliases of the number 0: in the reserved range (RFC 1112 section 4), and among weft's unique local addresses.
const FIRST4: Ipv4Addr = Ipv4Addr::new(240, 119, 0, 0);
const FIRST6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0x6566, 0x74ff, 0, 0, 0, 1, 0);

impl Node {
    /// Returns the alias of its number with the IP version of `like`.
    pub(crate) fn alias_like(&self, like: IpAddr) -> Option<IpAddr> {
        let number = self.site.number?;
        Some(match like {
            IpAddr::V4(_) => Ipv4Addr::from_bits(FIRST4.to_bits() + u32::from(number)).into(),
            IpAddr::V6(_) => Ipv6Addr::from_bits(FIRST6.to_bits() + u128::from(number)).into(),
        })
    }

    /// Returns its address inside the tunnel that carries tests. All hosts use the same one.
    pub fn test_addr(&self) -> IpAddr {
        self.site.alias.unwrap_or(self.data_path_addr)
    }

    /// Whether other hosts name its tunnels by this address. Every host has the loopback addresses.
    pub(crate) fn is_named(&self, end: IpAddr) -> bool {
        !end.is_loopback() && self.test_addr().to_canonical() == end
    }

    /// Whether it has reported that no interface has its VTEP any more.
    pub fn has_lost_vtep(&self) -> bool {
        self.interfaces.contains_key(&self.data_path_addr)
            && !self.addresses.contains(&self.data_path_addr)
    }

    /// Returns the address that this host's forwarding entries, associations and guards have for a node.
    pub fn vtep_of(&self, peer: &Self) -> IpAddr {
        let (own, real) = (self.data_path_addr, peer.data_path_addr);
        let has_other_version = self.site.alias.is_some() && own.is_ipv4() != real.is_ipv4();
        // The kernel would deliver its packets to this host.
        let is_here = (self.is_remote() || peer.is_remote())
            && !real.is_loopback()
            && self.has_on_interface(real);
        if peer.id != self.id && (peer.site.alias.is_some() || has_other_version || is_here) {
            return peer.alias_like(own).unwrap_or(real);
        }
        real
    }
}
