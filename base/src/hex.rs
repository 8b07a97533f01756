//! Hexadecimal text, as for hashes.

/// Writes two lower-case digits for each byte.
pub fn encode(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_bytes_keep_their_zero() {
        assert_eq!(encode(&[0, 0x0a, 0xff]), "000aff");
    }
}
