//! The extended records that precede a header: `LENGTH KEY=VALUE\n`.

use std::collections::BTreeMap;

use super::acl;
use crate::entry::{Attributes, Time, TreePath, Xattrs};
use crate::error::{Result, invalid, unsupported};

const XATTR: &[u8] = b"SCHILY.xattr.";
/// The key of each ACL, and its extended attribute.
const ACLS: [(&str, &[u8]); 2] = [
    ("SCHILY.acl.access", acl::ACCESS),
    ("SCHILY.acl.default", b"system.posix_acl_default"),
];
/// Linux stores no other attributes, such as those that macOS adds to every file.
const NAMESPACES: [&[u8]; 5] = [b"user.", b"trusted.", b"security.", b"system.", b"btrfs."];
const NANOSECONDS: i128 = 1_000_000_000;

#[derive(Default)]
pub(super) struct PaxRecords(BTreeMap<Vec<u8>, Vec<u8>>);

impl PaxRecords {
    /// Returns the attributes that a header cannot hold. Without the time of access, equal data gives equal archives.
    pub(super) fn of(attributes: &Attributes) -> Self {
        let mut records = Self::default();
        if attributes.modified.nanoseconds > 0 || attributes.modified.seconds < 0 {
            records.set("mtime", format_time(attributes.modified).as_bytes());
        }
        for (name, value) in &attributes.xattrs {
            let escaped = replace(&replace(name, b"%", b"%25"), b"=", b"%3D");
            records.0.insert([XATTR, &escaped].concat(), value.clone());
        }
        for (key, name) in ACLS {
            if let Some(text) = attributes.xattrs.get(name).and_then(|it| acl::to_text(it)) {
                records.set(key, text.as_bytes());
            }
        }
        records
    }

    pub(super) fn set(&mut self, key: &str, value: &[u8]) {
        self.0.insert(key.into(), value.into());
    }

    pub(super) fn get(&self, key: &str) -> Option<&[u8]> {
        self.0.get(key.as_bytes()).map(Vec::as_slice)
    }

    pub(super) fn number(&self, key: &str) -> Result<Option<u64>> {
        self.get(key).map(parse_number).transpose()
    }

    pub(super) fn time(&self, key: &str) -> Result<Option<Time>> {
        let parse = |text| {
            parse_time(text).ok_or_else(|| invalid(format!("{key} is no number of seconds")))
        };
        self.get(key).map(parse).transpose()
    }

    pub(super) fn xattrs(&self, path: &TreePath) -> Result<Xattrs> {
        let mut all = Xattrs::new();
        for (key, value) in &self.0 {
            if let Some(name) = key.strip_prefix(XATTR)
                && NAMESPACES.iter().any(|it| name.starts_with(it))
            {
                all.insert(
                    replace(&replace(name, b"%3D", b"="), b"%25", b"%"),
                    value.clone(),
                );
            }
        }
        for (key, name) in ACLS {
            if let Some(text) = self.get(key)
                && !text.is_empty()
                && !all.contains_key(name)
            {
                let reason = "has an ACL without numeric IDs; create the archive with --xattrs instead of --acls";
                all.insert(
                    name.into(),
                    acl::from_text(text).ok_or_else(|| unsupported(path, reason))?,
                );
            }
        }
        Ok(all)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (key, value) in &self.0 {
            let record = [b" ", &key[..], b"=", value, b"\n"].concat();
            // The length includes its own digits.
            let digits = |number: usize| number.to_string().len();
            let length = record.len() + digits(record.len() + digits(record.len()));
            bytes.extend(length.to_string().bytes().chain(record));
        }
        bytes
    }

    pub(super) fn decode(&mut self, mut bytes: &[u8]) -> Result {
        while !bytes.is_empty() {
            bytes = self
                .decode_first(bytes)
                .ok_or_else(|| invalid("an extended header is damaged"))?;
        }
        Ok(())
    }

    /// Returns the rest.
    fn decode_first<'b>(&mut self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        let digits = bytes.split(|byte| *byte == b' ').next()?;
        let (record, rest) = bytes.split_at_checked(parse_number(digits).ok()?.try_into().ok()?)?;
        let mut parts = record
            .get(digits.len() + 1..)?
            .strip_suffix(b"\n")?
            .splitn(2, |byte| *byte == b'=');
        self.0.insert(parts.next()?.into(), parts.next()?.into());
        Some(rest)
    }
}

pub(super) fn parse_number(text: &[u8]) -> Result<u64> {
    let number = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
    number.ok_or_else(|| invalid("a number in an extended header is damaged"))
}

fn format_time(time: Time) -> String {
    let total = i128::from(time.seconds) * NANOSECONDS + i128::from(time.nanoseconds);
    let sign = if total < 0 { "-" } else { "" };
    format!(
        "{sign}{}.{:09}",
        total.abs() / NANOSECONDS,
        total.abs() % NANOSECONDS
    )
}

fn parse_time(text: &[u8]) -> Option<Time> {
    let text = str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let total: i128 = format!("{seconds}{fraction:0<9.9}").parse().ok()?;
    Some(Time {
        seconds: total.div_euclid(NANOSECONDS).try_into().ok()?,
        nanoseconds: total.rem_euclid(NANOSECONDS).try_into().ok()?,
    })
}

fn replace(mut text: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let mut replaced = Vec::new();
    while let Some(start) = text.windows(from.len()).position(|it| it == from) {
        replaced.extend([&text[..start], to].concat());
        text = &text[start + from.len()..];
    }
    replaced.extend(text);
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::ROOT;

    #[test]
    fn records_of_any_length_and_content_return() {
        for length in 0..1100 {
            let attributes = Attributes {
                modified: Time {
                    seconds: length as i64 - 5,
                    nanoseconds: 250,
                },
                xattrs: [(b"user.a=%3D".to_vec(), vec![b'\n'; length])].into(),
                ..Attributes::default()
            };
            let mut records = PaxRecords::default();
            records
                .decode(&PaxRecords::of(&attributes).encode())
                .unwrap();
            assert_eq!(records.xattrs(ROOT).unwrap(), attributes.xattrs);
            assert_eq!(records.time("mtime").unwrap(), Some(attributes.modified));
        }
    }
}
