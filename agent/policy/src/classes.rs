//! Compiles each guard once, and gives it a number for the kernel's maps.

use std::collections::{BTreeMap, BTreeSet};

use weft_netns::fnv1a;

use crate::permits::Permits;
use crate::{Direction, Directory, Guard, Port};

/// The class without any peer.
pub(crate) const CLOSED: u32 = 0;

/// Numbers values. A number depends only on its value, so that a change leaves the other elements in place.
#[derive(Debug, Default)]
pub(crate) struct Numbers {
    by_value: BTreeMap<Vec<u8>, u32>,
    used: BTreeSet<u32>,
}

impl Numbers {
    pub(crate) fn of(&mut self, value: Vec<u8>) -> u32 {
        *self.by_value.entry(value).or_insert_with_key(|value| {
            let mut number = fnv1a(value);
            while number == CLOSED || !self.used.insert(number) {
                number = number.wrapping_add(1);
            }
            number
        })
    }
}

/// Compiled guards.
#[derive(Debug, Default)]
pub(crate) struct Classes {
    numbers: Numbers,
    permits: BTreeMap<u32, Permits>,
}

impl Classes {
    /// Returns the class of a guard. Each directory has a number.
    pub(crate) fn add(
        &mut self,
        guard: &Guard,
        direction: Direction,
        (number, directory): (u8, &Directory),
    ) -> u32 {
        let class = self
            .numbers
            .of([guard.key(), vec![direction as u8, number]].concat());
        self.permits
            .entry(class)
            .or_insert_with(|| Permits::new(guard, direction, directory));
        class
    }

    /// Returns the class of the connections that the guard of another node's endpoint does not deny.
    pub(crate) fn add_remote(&mut self, guard: &Guard, directory: &Directory) -> u32 {
        let class = self.numbers.of([&guard.key()[..], b"remote"].concat());
        self.permits
            .entry(class)
            .or_insert_with(|| Permits::undenied(guard, directory));
        class
    }

    /// Returns a class whose ports all have the verdicts that `class` has for one. Ports with equal verdicts share it.
    pub(crate) fn add_for_port(&mut self, class: u32, port: Port) -> u32 {
        let permits = self.permits(class).as_for(port);
        let outcomes = permits
            .0
            .values()
            .map(|ports| ports.first().map_or(2, |it| u8::from(it.is_audited)));
        let number = self
            .numbers
            .of(class.to_ne_bytes().into_iter().chain(outcomes).collect());
        self.permits.entry(number).or_insert(permits);
        number
    }

    /// Returns the class of the connections that pass all of these classes without a record.
    pub(crate) fn add_common(&mut self, classes: &BTreeSet<u32>) -> u32 {
        let Some(first) = classes.first() else {
            return CLOSED;
        };
        let common = classes
            .iter()
            .fold(self.permits(*first).clone(), |all, class| {
                all.common(self.permits(*class))
            });
        let number = self.numbers.of(classes
            .iter()
            .flat_map(|it| it.to_ne_bytes())
            .chain(*b"common")
            .collect());
        self.permits.insert(number, common);
        number
    }

    pub(crate) fn permits(&self, class: u32) -> &Permits {
        &self.permits[&class]
    }
}
