//! RFC 4648 section 6 base32 in lower case and without padding, for byte strings of known length.

use std::sync::LazyLock;

use data_encoding::{Encoding, Specification};

static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = Specification::new();
    specification.symbols += "abcdefghijklmnopqrstuvwxyz234567";
    specification.encoding().expect("32 distinct symbols")
});

/// Length of the text for `len` bytes.
pub const fn text_len(len: usize) -> usize {
    (len * 8).div_ceil(5)
}

/// Encodes bytes.
pub fn encode(bytes: &[u8]) -> String {
    BASE32.encode(bytes)
}

/// Decodes exactly `N` bytes. Accepts only the text that [`encode`] writes for them.
pub fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != text_len(N) {
        return None;
    }
    let mut bytes = [0; N];
    BASE32.decode_mut(text.as_bytes(), &mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_have_one_text() {
        // An example of RFC 4648 section 10.
        assert_eq!(encode(b"foobar"), "mzxw6ytboi");
        assert_eq!(decode("mzxw6ytboi"), Some(*b"foobar"));
        // The first has a bit after the last byte.
        for text in [
            "mzxw6ytboj",
            "MZXW6YTBOI",
            "mzxw6ytbo",
            "mzxw6ytbo=",
            "mzxw6ytbä",
        ] {
            assert_eq!(decode::<6>(text), None, "{text}");
        }
    }
}
