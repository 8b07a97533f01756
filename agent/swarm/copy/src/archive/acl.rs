//! Converts ACLs between the kernel's extended attributes and the text that `tar --acls` uses (acl(5)).

const VERSION: [u8; 4] = 2_u32.to_le_bytes();
pub(super) const ACCESS: &[u8] = b"system.posix_acl_access";
const MASK: u8 = 0x10;
const NO_ID: u32 = u32::MAX;
const RIGHTS: [(u8, char); 3] = [(4, 'r'), (2, 'w'), (1, 'x')];

struct Tag {
    number: u8,
    name: &'static str,
    has_id: bool,
}

#[rustfmt::skip]
const TAGS: [Tag; 6] = [
    Tag { number: 0x01, name: "user", has_id: false },
    Tag { number: 0x02, name: "user", has_id: true },
    Tag { number: 0x04, name: "group", has_id: false },
    Tag { number: 0x08, name: "group", has_id: true },
    Tag { number: MASK, name: "mask", has_id: false },
    Tag { number: 0x20, name: "other", has_id: false },
];

/// Sorts in the order that the kernel demands.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rule {
    tag: u8,
    id: u32,
    rights: u8,
}

pub(super) fn to_text(value: &[u8]) -> Option<String> {
    let (rules, _) = value.strip_prefix(&VERSION)?.as_chunks::<8>();
    let lines = rules.iter().map(|[number, _, rights, _, id @ ..]| {
        let tag = TAGS.iter().find(|it| it.number == *number)?;
        let id = if tag.has_id {
            u32::from_le_bytes(*id).to_string()
        } else {
            String::new()
        };
        let letters = RIGHTS.map(|(bit, letter)| if rights & bit == 0 { '-' } else { letter });
        Some(format!(
            "{}:{id}:{}\n",
            tag.name,
            String::from_iter(letters)
        ))
    });
    lines.collect()
}

/// Returns `None` if a rule has a name without its number. Names mean other users on each host.
pub(super) fn from_text(text: &[u8]) -> Option<Vec<u8>> {
    let lines = str::from_utf8(text)
        .ok()?
        .split(['\n', ','])
        .filter(|line| !line.is_empty());
    let mut rules: Vec<Rule> = lines.map(parse_rule).collect::<Option<_>>()?;
    rules.sort();
    let mut value = VERSION.to_vec();
    for Rule { tag, id, rights } in rules {
        value.extend([tag, 0, rights, 0]);
        value.extend(id.to_le_bytes());
    }
    Some(value)
}

fn parse_rule(line: &str) -> Option<Rule> {
    let fields = Vec::from_iter(line.split('#').next()?.trim().split(':'));
    // bsdtar appends the number to a rule with a name.
    let ([name, id, letters] | [name, _, letters, id]) = fields[..] else {
        return None;
    };
    let tag = TAGS
        .iter()
        .find(|it| it.name == name && it.has_id != id.is_empty())?;
    Some(Rule {
        tag: tag.number,
        id: if tag.has_id { id.parse().ok()? } else { NO_ID },
        rights: RIGHTS
            .iter()
            .filter(|(_, letter)| letters.contains(*letter))
            .map(|(bit, _)| bit)
            .sum(),
    })
}

/// Returns the mode that keeps an ACL's mask. bsdtar stores the owning group's rights in its place.
pub(super) fn with_mask(mode: u32, value: &[u8]) -> u32 {
    let (rules, _) = value
        .strip_prefix(&VERSION)
        .unwrap_or_default()
        .as_chunks::<8>();
    let mask = rules.iter().find(|[tag, ..]| *tag == MASK);
    mask.map_or(mode, |[_, _, rights, ..]| {
        mode & !0o070 | u32::from(rights & 7) << 3
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_sorted_and_need_numbers() {
        let value = from_text(
            b"other::---,user:www:rw-:33,user::rwx\ngroup::r-x\t#effective:r--\nmask::r--\n",
        )
        .unwrap();
        assert_eq!(
            to_text(&value).unwrap(),
            "user::rwx\nuser:33:rw-\ngroup::r-x\nmask::r--\nother::---\n"
        );
        assert_eq!(with_mask(0o2750, &value), 0o2740);
        assert_eq!(from_text(b"user:www:rw-"), None);
    }
}
