//! Edits a JSON object and leaves its other fields as they are, with their order and their numbers.

use std::fmt;

use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

/// Keys ignore case, as in Docker.
#[derive(Debug, Default)]
pub(super) struct Fields(Vec<(String, Box<RawValue>)>);

impl Fields {
    /// Returns a field, unless it is absent or has another type.
    pub(super) fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        let (_, value) = &self.0[self.position(key)?];
        serde_json::from_str(value.get()).ok()
    }

    /// Returns a field that is an object; an empty one otherwise.
    pub(super) fn child(&self, key: &str) -> Self {
        self.get(key).unwrap_or_default()
    }

    /// Returns a field that is a string; an empty one otherwise.
    pub(super) fn text(&self, key: &str) -> String {
        self.get(key).unwrap_or_default()
    }

    pub(super) fn set(&mut self, key: &str, value: &impl Serialize) {
        let Ok(value) = to_raw_value(value) else {
            return;
        };
        match self.position(key) {
            Some(at) => self.0[at].1 = value,
            None => self.0.push((key.to_owned(), value)),
        }
    }

    /// Like [`Self::get`], for a field of nested objects.
    pub(super) fn get_at<T: DeserializeOwned>(&self, path: &[&str]) -> Option<T> {
        match path.split_first()? {
            (key, []) => self.get(key),
            (key, rest) => self.child(key).get_at(rest),
        }
    }

    /// Like [`Self::set`], for a field of nested objects.
    pub(super) fn set_at(&mut self, path: &[&str], value: &impl Serialize) {
        match path {
            [] => {}
            [key] => self.set(key, value),
            [key, rest @ ..] => self.edit_child(key, |child| child.set_at(rest, value)),
        }
    }

    pub(super) fn remove(&mut self, key: &str) {
        self.0.retain(|(name, _)| !name.eq_ignore_ascii_case(key));
    }

    /// Changes a field, unless it is absent or has another type.
    pub(super) fn edit<T: DeserializeOwned + Serialize>(
        &mut self,
        key: &str,
        change: impl FnOnce(&mut T),
    ) {
        if let Some(mut value) = self.get(key) {
            change(&mut value);
            self.set(key, &value);
        }
    }

    /// Changes a field that is an object. It is created if necessary.
    pub(super) fn edit_child(&mut self, key: &str, change: impl FnOnce(&mut Self)) {
        let mut child = self.child(key);
        change(&mut child);
        self.set(key, &child);
    }

    pub(super) fn encode(&self) -> bytes::Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// The last of equal keys counts.
    fn position(&self, key: &str) -> Option<usize> {
        let is_wanted = |(name, _): &(String, _)| name.eq_ignore_ascii_case(key);
        self.0.iter().rposition(is_wanted)
    }
}

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, value)| (key, value)))
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_fields_stay_unchanged() {
        let text = r#"{"Z":1e400,"host":{"b":"\u003c","mode":"a"},"Null":null}"#;
        let mut fields: Fields = serde_json::from_str(text).unwrap();
        fields.edit("Host", |host: &mut Fields| host.set("Mode", &"c"));
        fields.edit("Null", |_: &mut Fields| panic!());
        assert_eq!(fields.encode(), text.replace(r#""a""#, r#""c""#));
    }
}
