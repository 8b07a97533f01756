//! The Internet checksum (RFC 1071).
//!
//! Sums are folded to 16 bits, from words in network byte order, and not complemented. Zero and 0xffff
//! represent the same number; a sum is zero only if everything added is zero.

use crate::sys;

/// Shorter inputs do not justify the choice between CPU-specific functions.
const SHORT: usize = 64;

/// Returns the sum of these bytes; an odd last byte is the high half of a word (RFC 1071 section 4.1).
pub fn sum(bytes: &[u8]) -> u16 {
    // Summed in the machine's byte order, which is then also the order of the sum's bytes (RFC 1071 section 2
    // B).
    let total = if bytes.len() < SHORT {
        words(bytes)
    } else {
        // A third less time.
        sys::with_wide_vectors(
            #[inline(always)]
            || words(bytes),
        )
    };
    u16::from_be_bytes(fold(total).to_ne_bytes())
}

/// Returns the sum of the 32-bit words in the machine's byte order, with the last one padded by zeros.
/// Inlined into functions that are compiled for different CPUs.
#[inline(always)]
fn words(bytes: &[u8]) -> u64 {
    let (blocks, rest) = bytes.as_chunks::<64>();
    let (quarters, rest) = rest.as_chunks::<16>();
    let (words, tail) = rest.as_chunks::<4>();
    // 32-bit words in 64-bit lanes: neither a lane nor the total overflows below 2^32 words.
    let mut total = if blocks.is_empty() {
        0
    } else {
        lanes::<16, 64>(blocks)
    };
    total += lanes::<4, 16>(quarters);
    for word in words {
        total += u64::from(u32::from_ne_bytes(*word));
    }
    let mut last = [0u8; 4];
    for (to, from) in last.iter_mut().zip(tail) {
        *to = *from;
    }
    total + u64::from(u32::from_ne_bytes(last))
}

/// Returns the sum of the words in blocks of `BYTES`, with one lane for each of the `LANES` words of a block.
#[inline(always)]
fn lanes<const LANES: usize, const BYTES: usize>(blocks: &[[u8; BYTES]]) -> u64 {
    let mut lanes = [0u64; LANES];
    for block in blocks {
        let (words, _) = block.as_chunks::<4>();
        for (lane, word) in lanes.iter_mut().zip(words) {
            *lane += u64::from(u32::from_ne_bytes(*word));
        }
    }
    lanes.iter().sum()
}

/// Adds two sums.
pub const fn add(a: u16, b: u16) -> u16 {
    let (sum, carry) = a.overflowing_add(b);
    // No second carry: with one, the sum is at most 0xfffe.
    sum + carry as u16
}

/// Returns the sum of the pseudo-header (RFC 9293 section 3.1, RFC 768, RFC 8200 section 8.1): source and
/// destination address, which are adjacent in the IP header, protocol, and length of transport header and
/// payload.
pub fn pseudo(addresses: &[u8], protocol: u8, length: usize) -> u16 {
    let length = fold(length as u64);
    add(add(sum(addresses), u16::from(protocol)), length)
}

/// Returns the value for a UDP checksum field: the complement, but never zero, which means no checksum (RFC
/// 768). For protocols without this rule, the complement alone is correct.
pub const fn finish(sum: u16) -> u16 {
    match !sum {
        0 => 0xffff,
        checksum => checksum,
    }
}

/// Whether a sum over a range, including its checksum field, proves this checksum correct.
pub const fn is_right(sum: u16) -> bool {
    sum == 0xffff
}

const fn fold(sum: u64) -> u16 {
    let sum = (sum >> 32) + (sum & 0xffff_ffff);
    let sum = (sum >> 32) + (sum & 0xffff_ffff);
    let sum = (sum >> 16) + (sum & 0xffff);
    let sum = (sum >> 16) + (sum & 0xffff);
    let sum = (sum >> 16) + (sum & 0xffff);
    sum as u16
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn naive(bytes: &[u8]) -> u16 {
        bytes.chunks(2).fold(0, |sum, pair| {
            let low = pair.get(1).copied().unwrap_or(0);
            let wide = u32::from(sum) + u32::from(u16::from_be_bytes([pair[0], low]));
            u16::try_from(wide % 0x1_0000 + wide / 0x1_0000).unwrap()
        })
    }

    #[test]
    fn checksum_matches_rfc_example() {
        // RFC 1071 section 3.
        assert_eq!(
            sum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]),
            0xddf2
        );
        assert_eq!(sum(&[]), 0);
        assert_eq!(sum(&[0xab]), 0xab00);
        assert_eq!(finish(0xffff), 0xffff);
        assert_eq!(finish(0), 0xffff);
        assert_eq!(finish(0xddf2), 0x220d);
    }

    #[test]
    fn longest_input_does_not_overflow() {
        for length in [65_535, 65_536, 1 << 20, (1 << 20) + 3] {
            let bytes = vec![0xff; length];
            assert_eq!(sum(&bytes), naive(&bytes), "{length}");
        }
        assert_eq!(fold(u64::MAX), 0xffff);
        assert_eq!(add(0xffff, 0xffff), 0xffff);
        assert_eq!(add(0xffff, 1), 1);
        assert_eq!(pseudo(&[], 0, 0x1_0001), 2);
    }

    proptest! {
        #[test]
        fn checksum_matches_naive_sum(
            bytes in prop::collection::vec(any::<u8>(), 0..3000), from in 0usize..8,
        ) {
            let bytes = bytes.get(from..).unwrap_or(&[]);
            prop_assert_eq!(sum(bytes), naive(bytes));
        }

        #[test]
        fn partial_sums_add_up(
            bytes in prop::collection::vec(any::<u8>(), 0..300), at in 0usize..150,
        ) {
            let (a, b) = bytes.split_at((at * 2).min(bytes.len() / 2 * 2));
            prop_assert_eq!(add(sum(a), sum(b)), sum(&bytes));
        }
    }
}
