//! An ordered map whose versions share their unchanged parts.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Index;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Maximum number of entries in a page.
const PAGE_MAX: usize = 128;

/// Records of a zone, by key.
///
/// Queries read one version of a zone while the next one is prepared. A copy shares all pages, a change copies one,
/// and a comparison skips shared ones. A new container therefore costs little in a zone with thousands of names.
#[derive(Clone, Debug)]
pub struct Records<K, V> {
    /// In the order of their keys; none is empty.
    pages: Vec<Arc<Vec<(K, V)>>>,
}

impl<K, V> Default for Records<K, V> {
    fn default() -> Self {
        Self { pages: Vec::new() }
    }
}

impl<K: Ord, V> Records<K, V> {
    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (found, value) = self.first_from(key)?;
        (found.borrow() == key).then_some(value)
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Whether a key has a value.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Returns the first entry whose key is not below `key`.
    pub fn first_from<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&(K, V)>
    where
        K: Borrow<Q>,
    {
        let page = self.pages.get(self.page_of(key))?;
        page.get(page.partition_point(|(other, _)| other.borrow() < key))
    }

    /// Returns the entries from this key on.
    pub fn iter_from<Q: Ord + ?Sized>(&self, key: &Q) -> impl Iterator<Item = &(K, V)>
    where
        K: Borrow<Q>,
    {
        let pages = self.pages.iter().skip(self.page_of(key));
        pages.flat_map(move |page| {
            page.iter()
                .skip(page.partition_point(|(other, _)| other.borrow() < key))
        })
    }

    /// Returns the entries in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let entries = self.pages.iter().flat_map(|page| page.iter());
        entries.map(|(key, value)| (key, value))
    }

    /// Returns the entries that may differ from those of `other`, in the order of their keys.
    pub fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a K, &'a V)> {
        let is_shared = |page: &Arc<Vec<(K, V)>>| {
            let there = page.first().map(|(key, _)| other.page_of(key));
            let there = there.and_then(|at| other.pages.get(at));
            there.is_some_and(|there| Arc::ptr_eq(page, there))
        };
        let pages = self.pages.iter().filter(move |page| !is_shared(page));
        let entries = pages.flat_map(|page| page.iter());
        entries.map(|(key, value)| (key, value))
    }

    /// Returns the position of the first page whose last key is not below `key`.
    fn page_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        let is_below = |page: &[(K, V)]| page.last().is_some_and(|(last, _)| last.borrow() < key);
        self.pages.partition_point(|page| is_below(page))
    }
}

impl<K: Ord + Clone, V: Clone> Records<K, V> {
    /// Sets the value of a key.
    pub fn insert(&mut self, key: K, value: V) {
        let at = self.page_of(&key).min(self.pages.len().saturating_sub(1));
        let Some(page) = self.pages.get_mut(at).map(Arc::make_mut) else {
            return self.pages.push(Arc::new(vec![(key, value)]));
        };
        match page.binary_search_by(|(other, _)| other.cmp(&key)) {
            Ok(found) => page[found].1 = value,
            Err(free) => page.insert(free, (key, value)),
        }
        if page.len() > PAGE_MAX {
            let upper = page.split_off(PAGE_MAX / 2);
            page.shrink_to_fit();
            self.pages.insert(at + 1, Arc::new(upper));
        }
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &K) {
        let at = self.page_of(key);
        if let Some(page) = self.pages.get_mut(at) {
            Arc::make_mut(page).retain(|(other, _)| other != key);
            if page.is_empty() {
                self.pages.remove(at);
            }
        }
    }
}

/// Panics if the key is missing.
impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for Records<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("a record with this key")
    }
}

impl<K: Ord, V: PartialEq> PartialEq for Records<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.unshared(other).eq(other.unshared(self))
    }
}

impl<K: Ord, V: Eq> Eq for Records<K, V> {}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for Records<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut records = Self::default();
        for (key, value) in entries {
            records.insert(key, value);
        }
        records
    }
}

/// As a map.
impl<K: Ord + Serialize, V: Serialize> Serialize for Records<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(Vec::from_iter(self.iter()))
    }
}

impl<'de, K, V> Deserialize<'de> for Records<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn records_behave_like_a_map(steps in prop::collection::vec(any::<(u8, Option<u8>)>(), 1_000)) {
            let (mut records, mut map) = (Records::default(), BTreeMap::new());
            for (step, (key, value)) in steps.into_iter().enumerate() {
                let (before, key) = (records.clone(), u16::from(key) * (1 + step as u16 % 3));
                let old = match value {
                    Some(value) => {
                        records.insert(key, value);
                        map.insert(key, value)
                    }
                    None => {
                        records.remove(&key);
                        map.remove(&key)
                    }
                };
                prop_assert_eq!((before.get(&key), before == records), (old.as_ref(), old == value));
                let next = map.range(key..).next().map(|(key, value)| (*key, *value));
                prop_assert_eq!(records.first_from(&key).copied(), next);
            }
            prop_assert!(records.iter().eq(&map));
            let text = serde_json::to_string(&records).unwrap();
            prop_assert_eq!(&text, &serde_json::to_string(&map).unwrap());
            prop_assert_eq!(serde_json::from_str::<Records<u16, u8>>(&text).unwrap(), records);
        }
    }

    #[test]
    fn change_copies_one_page() {
        let old: Records<u32, u32> = (0..20_000).map(|n| (2 * n, n)).collect();
        let mut new = old.clone();
        new.insert(777, 0);
        assert!(new.unshared(&old).count() <= PAGE_MAX + 1);
        assert!(new.unshared(&old).any(|(key, _)| *key == 777));
    }
}
