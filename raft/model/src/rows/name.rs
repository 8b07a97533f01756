//! Forms of the names of networks, endpoints and services, and of aliases. All of them keep their spelling and are
//! compared without case.

use crate::limits::{DNS_LABEL_BYTES, DNS_NAME_BYTES};

/// Describes valid names, for error messages.
pub const NAME_FORM: &str = "1 to 63 of a-z, A-Z, 0-9, _ and -, not beginning or ending with -";
/// Describes valid aliases, for error messages.
pub const ALIAS_FORM: &str = "parts of 1 to 63 of a-z, A-Z, 0-9, _ and -, joined by dots, at most 253 \
                              characters and not beginning with -";

/// [`is_name`] as a regular expression, without the length.
pub const NAME_PATTERN: &str = "^[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?$";
/// [`is_alias`] as a regular expression, without the total length.
pub const ALIAS_PATTERN: &str = r"^[A-Za-z0-9_][A-Za-z0-9_-]{0,62}(\.[A-Za-z0-9_-]{1,63})*$";

/// Whether a network, endpoint or service can have this name.
pub fn is_name(text: &str) -> bool {
    is_label(text) && !text.starts_with('-') && !text.ends_with('-')
}

/// Whether an endpoint can have this alias.
pub fn is_alias(text: &str) -> bool {
    text.len() <= DNS_NAME_BYTES && !text.starts_with('-') && text.split('.').all(is_label)
}

/// Whether a text is a name that DNS can resolve, with or without the final dot.
pub fn is_dns_name(text: &str) -> bool {
    is_alias(text.strip_suffix('.').unwrap_or(text))
}

/// Whether a name or alias is valid before protocol 12.
pub fn is_plain(text: &str) -> bool {
    is_name(text) && !text.bytes().any(|c| c == b'_' || c.is_ascii_uppercase())
}

fn is_label(text: &str) -> bool {
    let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_');
    (1..=DNS_LABEL_BYTES).contains(&text.len()) && text.bytes().all(allowed)
}

/// Length of the short form of a runtime's random ids.
pub const SHORT_ID: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_include_each_other() {
        let label = "x".repeat(63);
        let longest = format!("{label}.{label}.{label}.{}", &label[..61]);
        let too_long = [format!("{label}x"), format!("{longest}x")];
        let forms = |text: &str| [is_plain(text), is_name(text), is_alias(text)];
        for text in ["a", "0", "web-1", &label] {
            assert_eq!(forms(text), [true, true, true], "{text}");
        }
        for text in ["Web", "shop_db", "_db_"] {
            assert_eq!(forms(text), [false, true, true], "{text}");
        }
        for text in ["db.Shop_1.example", "web-", &longest] {
            assert_eq!(forms(text), [false, false, true], "{text}");
        }
        let invalid = ["", "-a", ".", "a.", ".a", "a..b", "a b", "*.a", "\u{e4}"];
        for text in too_long.iter().map(String::as_str).chain(invalid) {
            assert_eq!(forms(text), [false; 3], "{text}");
        }
    }
}
