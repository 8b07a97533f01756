use std::fmt;
use std::net::Ipv6Addr;

use serde::{Deserialize, Serialize};

/// An IEEE 802 MAC address.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// Destination of a VXLAN device's default entry.
    pub const ZERO: Self = Self([0; 6]);

    /// Whether the address can identify one interface: neither multicast (first bit) nor all zeros.
    pub fn is_unicast(self) -> bool {
        self.0[0] & 1 == 0 && self != Self::ZERO
    }

    /// Returns the link-local address that the kernel derives from this one (RFC 4291 appendix A).
    pub fn link_local(self) -> Ipv6Addr {
        const UNIVERSAL: u8 = 0x02;
        let [a, b, c, d, e, f] = self.0;
        let interface = [a ^ UNIVERSAL, b, c, 0xff, 0xfe, d, e, f];
        Ipv6Addr::from_bits(0xfe80 << 112 | u128::from(u64::from_be_bytes(interface)))
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_address_derives_from_mac() {
        let address = Mac([0x02, 0x42, 10, 0, 1, 2]).link_local();
        assert_eq!(address.to_string(), "fe80::42:aff:fe00:102");
    }
}
