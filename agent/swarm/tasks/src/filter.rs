//! The parameter `filters` of Docker's lists.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use weft_model::Labels;

use crate::short_line;

/// Accepted values by key. An object passes if each key has a value that matches.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Filters(pub BTreeMap<String, Vec<String>>);

/// Go's client sends sets, Python's lists.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    Set(BTreeMap<String, bool>),
    List(Vec<String>),
}

impl Filters {
    /// Parses the parameter, which may be empty.
    pub fn parse(text: &str) -> Result<Self, String> {
        if matches!(text, "" | "null") {
            return Ok(Self::default());
        }
        let given: BTreeMap<String, Values> = serde_json::from_str(text).map_err(|_| {
            format!(
                r#"invalid filter `{}`; write JSON such as {{"name":["web"]}}"#,
                short_line(text)
            )
        })?;
        let lists = given.into_iter().map(|(key, values)| match values {
            Values::Set(set) => (key, set.into_keys().collect()),
            Values::List(list) => (key, list),
        });
        Ok(Self(lists.collect()))
    }

    /// Returns the parameter in the form that every version of Docker accepts.
    pub fn to_json(&self) -> String {
        let set =
            |values: &'_ [String]| Value::from_iter(values.iter().map(|it| (it.clone(), true)));
        Value::from_iter(self.0.iter().map(|(key, values)| (key, set(values)))).to_string()
    }

    /// Refuses other keys than these.
    pub fn only(self, known: &[&str]) -> Result<Self, String> {
        match self.0.keys().find(|key| !known.contains(&key.as_str())) {
            Some(key) => Err(format!(
                "invalid filter '{}'; use {}",
                short_line(key),
                known.join(", ")
            )),
            None => Ok(self),
        }
    }

    /// Returns the values of a key.
    pub fn values(&self, key: &str) -> &[String] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    /// Whether the key is absent, or has an accepted value.
    pub fn any(&self, key: &str, accepts: impl Fn(&str) -> bool) -> bool {
        let values = self.values(key);
        values.is_empty() || values.iter().any(|value| accepts(value))
    }

    /// Tests for the whole text, without case.
    pub fn exact(&self, key: &str, text: &str) -> bool {
        self.any(key, |value| value.eq_ignore_ascii_case(text))
    }

    /// Tests for the start of the text, without case.
    pub fn prefix(&self, key: &str, text: &str) -> bool {
        self.any(key, |value| {
            text.get(..value.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(value))
        })
    }

    /// Tests for `KEY` or `KEY=VALUE`. Unlike other values, all must match.
    pub fn labels(&self, key: &str, labels: &Labels) -> bool {
        self.values(key)
            .iter()
            .all(|wanted| match wanted.split_once('=') {
                Some((key, value)) => labels.get(key).is_some_and(|present| present == value),
                None => labels.contains_key(wanted),
            })
    }
}
