//! Chain names of classes, and their parser.

use std::fmt;
use std::str::FromStr;

use super::{AffinityKey, Class, ClientMemory, Pick, ServiceKeyKind};
use crate::hash;
use crate::spec::Family;

/// Chain of services that reject flows.
const REFUSE: &str = "refuse";
/// Suffix of a duration.
const SECONDS: char = 's';
/// First word of a class with affinity.
const CLIENT: &str = "client";
const PICKS: [(Pick, &str); 4] = [
    (Pick::Random, "random"),
    (Pick::RoundRobin, "rr"),
    (Pick::Source, "source"),
    (Pick::Flow, "flow"),
];
/// In the order of lookups for a packet.
pub(crate) const PLACES: [(ServiceKeyKind, Family, &str); 6] = [
    (ServiceKeyKind::Port, Family::V4, "vip4"),
    (ServiceKeyKind::Port, Family::V6, "vip6"),
    (ServiceKeyKind::Address, Family::V4, "all4"),
    (ServiceKeyKind::Address, Family::V6, "all6"),
    (ServiceKeyKind::Local, Family::V4, "local4"),
    (ServiceKeyKind::Local, Family::V6, "local6"),
];

impl ServiceKeyKind {
    pub(crate) fn word(self, family: Family) -> &'static str {
        let mut places = PLACES.iter();
        let place = places.find(|(p, f, _)| (*p, *f) == (self, family));
        place.map_or("", |(_, _, word)| *word)
    }
}

impl Class {
    /// Returns the preferred number in the maps, used unless another class has it. It is a hash, so a number
    /// is hardly ever reused for another class.
    pub(crate) fn first_number(self) -> u32 {
        let [.., a, b, c, d] = hash::of_bytes(self.to_string().into_bytes()).to_be_bytes();
        u32::from_be_bytes([a, b, c, d])
    }

    fn parse(name: &str) -> Option<Self> {
        if name == REFUSE {
            return Some(Self::Empty);
        }
        let mut words = name.split('-');
        let pick = words.next()?;
        let place = words.next()?;
        let (place, family, _) = *PLACES.iter().find(|(_, _, word)| *word == place)?;
        let slots = words.next()?.parse().ok().filter(|slots| *slots > 0)?;
        let pick = if pick == CLIENT {
            Pick::Client(ClientMemory {
                seconds: words.next()?.strip_suffix(SECONDS)?.parse().ok()?,
                group: words.next().map(str::parse).transpose().ok()?,
            })
        } else {
            PICKS.iter().find(|(_, word)| *word == pick)?.0
        };
        let mut class = Self::Slots {
            family,
            place,
            pick,
            slots,
            instance: 0,
        };
        if class.is_exclusive() {
            class = class.with_instance(words.next()?.parse().ok()?);
        }
        words.next().is_none().then_some(class)
    }
}

/// The name belongs to no class's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoClass;

impl FromStr for Class {
    type Err = NoClass;

    fn from_str(name: &str) -> Result<Self, NoClass> {
        // Rejects alternative spellings of a number.
        Self::parse(name)
            .filter(|class| class.to_string() == name)
            .ok_or(NoClass)
    }
}

impl AffinityKey {
    /// Returns the name of the chain that sends a client to its existing backend, and returns if there is
    /// none.
    pub(crate) fn keep(self) -> String {
        self.chain("keep")
    }

    /// Returns the name of the chain that continues with the backend's number.
    pub(crate) fn kept(self) -> String {
        self.chain("kept")
    }

    /// Returns the name of the chain that stores the selected slot's backend for the client.
    pub(crate) fn learn(self) -> String {
        self.chain("learn")
    }

    fn chain(self, what: &str) -> String {
        let place = self.place.word(self.family);
        format!("{what}-{place}-{}", self.memory)
    }
}

/// Writes the end of a chain's name.
impl fmt::Display for ClientMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{SECONDS}", self.seconds)?;
        self.group.map_or(Ok(()), |group| write!(f, "-{group}"))
    }
}

/// Writes the chain's name.
impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Slots {
            family,
            place,
            pick,
            slots,
            instance,
        } = self
        else {
            return f.write_str(REFUSE);
        };
        let place = place.word(*family);
        if let Pick::Client(memory) = pick {
            return write!(f, "{CLIENT}-{place}-{slots}-{memory}");
        }
        let picks = PICKS.iter().filter(|(p, _)| p == pick);
        let pick = picks.map(|(_, word)| word).next().unwrap_or(&"");
        write!(f, "{pick}-{place}-{slots}")?;
        if self.is_exclusive() {
            write!(f, "-{instance}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::num::NonZeroU32;

    use super::*;
    use crate::spec::testing::{all_ports, key, local};

    #[test]
    fn class_names_round_trip() {
        let mut names = BTreeSet::new();
        let client = |group| {
            Pick::Client(ClientMemory {
                seconds: NonZeroU32::new(60).unwrap(),
                group: NonZeroU32::new(group),
            })
        };
        for pick in PICKS
            .map(|(pick, _)| pick)
            .into_iter()
            .chain([0, 7].map(client))
        {
            for vip in ["10.0.0.1", "2001:db8::1"] {
                for slots in [1, 3, 16_381] {
                    for key in [key(vip, 80), all_ports(vip), local(vip, 80)] {
                        let class = Class::new(&key, pick, slots);
                        assert_eq!(class.to_string().parse(), Ok(class));
                        assert!(names.insert(class.to_string()), "{class}");
                    }
                }
            }
        }
        assert_eq!("refuse".parse(), Ok(Class::Empty));
        let class = |pick| Class::new(&key("2001:db8::1", 80), pick, 3);
        assert_eq!(class(Pick::Random).to_string(), "random-vip6-3");
        assert_eq!(class(client(9)).to_string(), "client-vip6-3-60s-9");
        let seventh = class(Pick::RoundRobin).with_instance(7);
        assert_eq!(seventh.to_string(), "rr-vip6-3-7");
        assert_eq!(seventh.first_turn(), 1);
    }

    #[test]
    fn foreign_names_are_rejected() {
        for name in [
            "",
            "foreign",
            "random-vip4",
            "random-vip4-0",
            "random-vip4-03",
            "random-vip4-3-1",
            "random-vip4-65536",
            "rr-vip4-3",
            "rr-vip4-3-60s",
            "client-vip4-3",
            "client-vip4-3-0s",
            "client-vip4-3-60",
            "client-vip4-3-60s-0",
            "rr-vip4-3-x",
            "rr-vip5-3-1",
            "refuse-",
        ] {
            assert_eq!(name.parse::<Class>(), Err(NoClass), "{name}");
        }
    }
}
