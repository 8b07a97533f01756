//! Manages the classes that have a chain, and counts their services.

use std::collections::{BTreeMap, BTreeSet};

use crate::class::{AffinityKey, Class};

/// Limit for chains kept without a service: a service that returns to an earlier number of slots reuses its
/// chain. The number of services is a limit as well.
pub(crate) const UNUSED_MAX: usize = 64;

/// Number of chains up to which services get their own chains. The kernel processes all chains in every
/// transaction that adds one: a millisecond per thousand.
pub(crate) const CHAINS_MAX: usize = 256;

/// A class with its number in the maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NumberedClass {
    pub(crate) class: Class,
    pub(crate) number: u32,
}

/// Classes that have a chain, with their numbers and their number of services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Classes {
    held: BTreeMap<Class, PooledChain>,
    numbers: BTreeMap<u32, Class>,
    /// Classes without a service, except permanent ones.
    unused: BTreeSet<Class>,
    /// Number of classes per affinity.
    affinities: BTreeMap<AffinityKey, usize>,
}

/// A class to add or remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClassChange {
    pub(crate) class: NumberedClass,
    /// Affinity chains to add or remove with it, if this is their first or last class.
    pub(crate) affinity: Option<AffinityKey>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PooledChain {
    number: u32,
    users: usize,
}

/// Contains the permanent classes.
impl Default for Classes {
    fn default() -> Self {
        let mut classes = Self {
            held: BTreeMap::new(),
            numbers: BTreeMap::new(),
            unused: BTreeSet::new(),
            affinities: BTreeMap::new(),
        };
        for class in Class::PERMANENT {
            let number = class.first_number();
            classes.add(NumberedClass { class, number });
        }
        classes
    }
}

impl Classes {
    /// Builds the classes from a table's content; `None` if the content is inconsistent.
    pub(crate) fn read(found: impl IntoIterator<Item = NumberedClass>) -> Option<Self> {
        let mut classes = Self::default();
        let mut permanent: BTreeSet<Class> = Class::PERMANENT.into();
        for numbered in found {
            if permanent.remove(&numbered.class) {
                if classes.number(numbered.class) != Some(numbered.number) {
                    return None;
                }
            } else if !classes.add(numbered) {
                return None;
            }
        }
        permanent.is_empty().then_some(classes)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Class> {
        self.held.keys().copied()
    }

    pub(crate) fn numbered(&self) -> impl Iterator<Item = NumberedClass> {
        let held = self.held.iter();
        held.map(|(&class, &PooledChain { number, .. })| NumberedClass { class, number })
    }

    pub(crate) fn affinities(&self) -> impl Iterator<Item = AffinityKey> {
        self.affinities.keys().copied()
    }

    pub(crate) fn with_number(&self, number: u32) -> Option<Class> {
        self.numbers.get(&number).copied()
    }

    pub(crate) fn number(&self, class: Class) -> Option<u32> {
        self.held.get(&class).map(|held| held.number)
    }

    /// Adds a class. Returns false if the class or its number exists already.
    pub(crate) fn add(&mut self, NumberedClass { class, number }: NumberedClass) -> bool {
        if self.held.contains_key(&class) || self.numbers.contains_key(&number) {
            return false;
        }
        self.held.insert(class, PooledChain { number, users: 0 });
        self.numbers.insert(number, class);
        if !class.is_permanent() {
            self.unused.insert(class);
        }
        if let Some(affinity) = class.affinity() {
            *self.affinities.entry(affinity).or_default() += 1;
        }
        true
    }

    pub(crate) fn remove(&mut self, class: Class) {
        let Some(held) = self.held.remove(&class) else {
            return;
        };
        self.numbers.remove(&held.number);
        self.unused.remove(&class);
        if let Some(affinity) = class.affinity() {
            let classes = self.affinities.entry(affinity).or_default();
            *classes = classes.saturating_sub(1);
            if *classes == 0 {
                self.affinities.remove(&affinity);
            }
        }
    }

    /// Adds a service to a class.
    pub(crate) fn enter(&mut self, class: Class) {
        if let Some(held) = self.held.get_mut(&class) {
            held.users += 1;
            self.unused.remove(&class);
        }
    }

    /// Removes a service from a class.
    pub(crate) fn leave(&mut self, class: Class) {
        if let Some(held) = self.held.get_mut(&class) {
            held.users = held.users.saturating_sub(1);
            if held.users == 0 && !class.is_permanent() {
                self.unused.insert(class);
            }
        }
    }

    fn users(&self, class: Class) -> usize {
        self.held.get(&class).map_or(0, |held| held.users)
    }
}

/// Classes and their services after a change. Takes time in proportion to the change.
pub(crate) struct ClassDraft<'a> {
    present: &'a Classes,
    users: BTreeMap<Class, usize>,
    added: BTreeMap<Class, u32>,
    numbers: BTreeSet<u32>,
}

impl<'a> ClassDraft<'a> {
    pub(crate) fn new(present: &'a Classes) -> Self {
        Self {
            present,
            users: BTreeMap::new(),
            added: BTreeMap::new(),
            numbers: BTreeSet::new(),
        }
    }

    /// Moves a service to a class. Under round robin, the service gets its own instance of the class: its
    /// current one, one that was unused before the change, or a new one with the wanted first turn. If there are too
    /// many chains, random selection replaces round robin: with a shared counter, services whose requests alternate would each
    /// use only some of their backends.
    pub(crate) fn move_to(
        &mut self,
        old: Option<Class>,
        wanted: Option<Class>,
    ) -> Option<NumberedClass> {
        let new = wanted.map(|class| match old {
            Some(old) if class.with_instance(old.instance()) == old => old,
            _ if class.is_exclusive() => self.instance(class).unwrap_or(class.by_chance()),
            _ => class,
        });
        if new != old {
            if let Some(old) = old {
                let users = self.users(old);
                self.users.insert(old, users.saturating_sub(1));
            }
            if let Some(new) = new {
                let users = self.users(new);
                self.users.insert(new, users + 1);
            }
        }
        new.map(|class| {
            let number = self.number(class);
            NumberedClass { class, number }
        })
    }

    /// Returns the classes to add.
    pub(crate) fn added(&self) -> Vec<ClassChange> {
        let mut there: BTreeSet<AffinityKey> = BTreeSet::new();
        let is_new = |affinity: &AffinityKey| !self.present.affinities.contains_key(affinity);
        let added = self.added.iter().map(|(&class, &number)| ClassChange {
            class: NumberedClass { class, number },
            affinity: class.affinity().filter(is_new).filter(|a| there.insert(*a)),
        });
        added.collect()
    }

    /// Returns the classes to remove: unused ones that exceed the limit, starting with those that were unused
    /// before. `services` is the number of services after the change.
    pub(crate) fn removed(&self, services: usize) -> Vec<ClassChange> {
        let still = |class: &&Class| !self.users.contains_key(class);
        let before = self.present.unused.iter().filter(still);
        let left = self.users.iter().filter(|(_, users)| **users == 0);
        let left = left.map(|(class, _)| class);
        let unused = before.chain(left.filter(|class| !class.is_permanent()));
        let kept = services.min(UNUSED_MAX);
        let count = unused.clone().count().saturating_sub(kept);
        let mut gone: BTreeMap<AffinityKey, usize> = BTreeMap::new();
        let mut is_last = |affinity: &AffinityKey| {
            let gone = gone.entry(*affinity).or_default();
            *gone += 1;
            let added = self
                .added
                .keys()
                .filter(|c| c.affinity() == Some(*affinity));
            *gone == self.present.affinities.get(affinity).unwrap_or(&0) + added.count()
        };
        let removed = unused.take(count).filter_map(|&class| {
            let number = self.present.number(class)?;
            Some(ClassChange {
                class: NumberedClass { class, number },
                affinity: class.affinity().filter(&mut is_last),
            })
        });
        removed.collect()
    }

    fn users(&self, class: Class) -> usize {
        let changed = self.users.get(&class).copied();
        changed.unwrap_or_else(|| self.present.users(class))
    }

    fn instance(&self, class: Class) -> Option<Class> {
        let all = class.with_instance(0)..=class.with_instance(u32::MAX);
        let unused = self.present.unused.range(all.clone());
        let mut unused = unused.filter(|class| !self.users.contains_key(class));
        if let Some(unused) = unused.next() {
            return Some(*unused);
        }
        if self.present.held.len() + self.added.len() >= CHAINS_MAX {
            return None;
        }
        let present = self.present.held.range(all.clone()).next_back();
        let added = self.added.range(all).next_back();
        let last = present.map(|(c, _)| *c).max(added.map(|(c, _)| *c));
        let next = last.map_or(0, |last| last.instance().wrapping_add(1));
        let instances = (next..=u32::MAX).chain(0..next);
        instances
            .map(|number| class.with_instance(number))
            .find(|new| {
                let exists = self.present.held.contains_key(new) || self.added.contains_key(new);
                new.first_turn() == class.first_turn() && !exists
            })
    }

    /// Returns the number of a class; assigns one if necessary.
    fn number(&mut self, class: Class) -> u32 {
        let known = self.present.number(class);
        if let Some(number) = known.or_else(|| self.added.get(&class).copied()) {
            return number;
        }
        let is_free = |number: &u32| {
            !self.present.numbers.contains_key(number) && !self.numbers.contains(number)
        };
        let first = class.first_number();
        let number = (0..=u32::MAX)
            .map(|step| first.wrapping_add(step))
            .find(is_free)
            .unwrap_or(first);
        self.added.insert(class, number);
        self.numbers.insert(number);
        number
    }
}
