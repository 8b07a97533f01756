//! Index of rows by name.

use std::collections::BTreeMap;

/// A map whose keys are names, compared without case.
#[derive(Clone, Debug)]
pub(super) struct NameMap<T>(BTreeMap<String, T>);

impl<T> Default for NameMap<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> NameMap<T> {
    pub(super) fn get(&self, name: &str) -> Option<&T> {
        self.0.get(&name.to_ascii_lowercase())
    }

    pub(super) fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub(super) fn insert(&mut self, name: &str, value: T) {
        self.0.insert(name.to_ascii_lowercase(), value);
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(&name.to_ascii_lowercase());
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.values()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
