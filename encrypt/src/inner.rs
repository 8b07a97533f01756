//! Payload of encrypted packets: inner UDP header, VXLAN header and Ethernet frame.
//!
//! Encrypted networks have a dedicated UDP port, which kernel policies match. The inner checksum is zero: RFC
//! 7348 section 5 (VXLAN) and RFC 6935 (IPv6) allow it, and the ICV makes a checksum unnecessary. Received
//! checksums are not verified, since NAT may have changed the addresses that they cover (RFC 3948 section
//! 3.1.2).

use std::ops::Range;

use crate::PacketRefusal;

/// Bytes of the inner UDP header (RFC 768).
pub const UDP: usize = 8;
/// Bytes of the VXLAN header (RFC 7348 section 5).
pub const VXLAN: usize = 8;
/// Length of both headers, which precede the Ethernet frame.
pub const HEADERS: usize = UDP + VXLAN;
/// Flag for a valid VNI (RFC 7348 section 5). The other bits are ignored.
const VNI_VALID: u8 = 0x08;

/// VXLAN network identifier: 24 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vni(u32);

impl Vni {
    /// Returns the VNI with this number; `None` above 24 bits.
    pub const fn new(number: u32) -> Option<Self> {
        if number < 1 << 24 {
            Some(Self(number))
        } else {
            None
        }
    }

    /// Returns the number.
    pub const fn get(self) -> u32 {
        self.0
    }
}

/// Headers of the inner datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InnerHeaders {
    /// Source port: a hash of the frame's flow.
    pub source: u16,
    /// Destination port, reserved for encrypted networks.
    pub destination: u16,
    /// Network of the frame.
    pub vni: Vni,
}

impl InnerHeaders {
    /// Returns the headers for a frame of this length; `None` if it exceeds the UDP length field.
    pub fn to_bytes(&self, frame: usize) -> Option<[u8; HEADERS]> {
        let length = u16::try_from(frame.checked_add(HEADERS)?).ok()?;
        let ([s0, s1], [d0, d1]) = (self.source.to_be_bytes(), self.destination.to_be_bytes());
        let [l0, l1] = length.to_be_bytes();
        let [_, v0, v1, v2] = self.vni.0.to_be_bytes();
        Some([
            s0, s1, d0, d1, l0, l1, 0, 0, VNI_VALID, 0, 0, 0, v0, v1, v2, 0,
        ])
    }

    /// Parses the headers of an opened payload. Also returns the range of the frame.
    ///
    /// The UDP length must match the payload: weft neither sends nor accepts traffic flow padding (RFC 4303
    /// section 2.7).
    ///
    /// # Errors
    /// [`PacketRefusal::BadInner`] if the payload is truncated, has another length or port, or has no VNI.
    pub fn parse(payload: &[u8], port: u16) -> Result<(Self, Range<usize>), PacketRefusal> {
        let headers: &[u8; HEADERS] = payload.first_chunk().ok_or(PacketRefusal::BadInner)?;
        let [s0, s1, d0, d1, l0, l1, _, _, flags, _, _, _, v0, v1, v2, _] = *headers;
        let destination = u16::from_be_bytes([d0, d1]);
        let length = usize::from(u16::from_be_bytes([l0, l1]));
        if length != payload.len() || destination != port || flags & VNI_VALID == 0 {
            return Err(PacketRefusal::BadInner);
        }
        let source = u16::from_be_bytes([s0, s1]);
        let vni = Vni(u32::from_be_bytes([0, v0, v1, v2]));
        Ok((
            Self {
                source,
                destination,
                vni,
            },
            HEADERS..payload.len(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const INNER: InnerHeaders = InnerHeaders {
        source: 50_000,
        destination: 4790,
        vni: Vni(0x12_3456),
    };

    fn datagram(frame: &[u8]) -> Vec<u8> {
        [INNER.to_bytes(frame.len()).unwrap().as_slice(), frame].concat()
    }

    #[test]
    fn headers_match_rfcs_and_round_trip() {
        let bytes = datagram(&[1, 2, 3]);
        assert_eq!(
            bytes,
            [
                0xc3, 0x50, 0x12, 0xb6, 0, 19, 0, 0, 8, 0, 0, 0, 0x12, 0x34, 0x56, 0, 1, 2, 3
            ]
        );
        assert_eq!(InnerHeaders::parse(&bytes, 4790), Ok((INNER, 16..19)));
    }

    #[test]
    fn foreign_headers_are_rejected() {
        let bytes = datagram(&[7; 40]);
        assert_eq!(
            InnerHeaders::parse(&bytes, 4789),
            Err(PacketRefusal::BadInner)
        );
        for cut in 0..bytes.len() {
            assert_eq!(
                InnerHeaders::parse(&bytes[..cut], 4790),
                Err(PacketRefusal::BadInner)
            );
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        assert_eq!(
            InnerHeaders::parse(&longer, 4790),
            Err(PacketRefusal::BadInner)
        );
        let mut no_vni = bytes;
        no_vni[8] = 0xf7;
        assert_eq!(
            InnerHeaders::parse(&no_vni, 4790),
            Err(PacketRefusal::BadInner)
        );
    }

    #[test]
    fn oversized_numbers_are_rejected() {
        assert_eq!(Vni::new(1 << 24), None);
        assert_eq!(INNER.to_bytes(65_536 - HEADERS), None);
        assert_eq!(INNER.to_bytes(usize::MAX), None);
        assert!(INNER.to_bytes(65_535 - HEADERS).is_some());
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = InnerHeaders::parse(&bytes, 4790);
        }
    }
}
