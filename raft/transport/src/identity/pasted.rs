/// Invisible characters in copied text: zero-width space and byte order mark.
const INVISIBLE: [char; 2] = ['\u{200b}', '\u{feff}'];
const QUOTES: [char; 7] = [
    '"', '\'', '`', '\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}',
];

/// Removes white space, invisible characters and surrounding quotes from a pasted token or key.
pub fn pasted(text: &str) -> String {
    let is_shown = |c: &char| !c.is_whitespace() && !INVISIBLE.contains(c);
    let text: String = text.chars().filter(is_shown).collect();
    text.trim_matches(QUOTES).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_spaces_are_removed() {
        for text in [
            "WFTKN-1-ab-cd",
            " 'WFTKN-1-ab-cd'\r\n",
            "\u{feff}\u{201c}WFTKN-1-ab-cd\u{201d}",
            "\"WFTKN-1-ab\n   -cd \"",
            "`WFTKN-1-ab-cd`",
        ] {
            assert_eq!(pasted(text), "WFTKN-1-ab-cd", "{text:?}");
        }
        assert_eq!(pasted("WFTKN-1-a'b"), "WFTKN-1-a'b");
        assert_eq!(pasted(" '\n' "), "");
    }
}
