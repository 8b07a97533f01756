//! Differences between ordered maps.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeMap;

/// New values by key; `None` removes a key.
pub type MapChanges<K, V> = BTreeMap<K, Option<V>>;

/// Returns the changes that turn `old` into `new`, in one pass over both.
/// Both list their entries in the order of their keys.
pub fn between<'a, K: Ord + Clone + 'a, V: PartialEq + Clone + 'a>(
    old: impl IntoIterator<Item = (&'a K, &'a V)>,
    new: impl IntoIterator<Item = (&'a K, &'a V)>,
) -> MapChanges<K, V> {
    let mut changes = MapChanges::new();
    let mut old = old.into_iter().peekable();
    for (key, value) in new {
        while let Some((gone, _)) = old.next_if(|(other, _)| *other < key) {
            changes.insert(gone.clone(), None);
        }
        let before = old.next_if(|(other, _)| *other == key);
        if before.is_none_or(|(_, before)| before != value) {
            changes.insert(key.clone(), Some(value.clone()));
        }
    }
    changes.extend(old.map(|(gone, _)| (gone.clone(), None)));
    changes
}

/// Applies changes to a map.
pub fn apply<K: Ord, V>(map: &mut BTreeMap<K, V>, changes: MapChanges<K, V>) {
    for (key, value) in changes {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_complete_and_minimal() {
        let mut old = BTreeMap::from([(1, 'a'), (2, 'b'), (4, 'd'), (9, 'z')]);
        let new = BTreeMap::from([(2, 'b'), (3, 'c'), (4, 'e')]);
        let changes = between(&old, &new);
        assert_eq!(
            changes,
            [(1, None), (3, Some('c')), (4, Some('e')), (9, None)].into()
        );
        apply(&mut old, changes);
        assert_eq!(old, new);
    }
}
