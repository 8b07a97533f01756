//! Classes of services. A rule contains the number of slots as a constant, so services with the same number
//! of slots and the same selection method share a chain.

mod name;

pub(crate) use name::PLACES;

use std::num::NonZeroU32;

use crate::spec::{Address, Family, ServiceKey, ServicePorts};

/// Method that selects a slot number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pick {
    /// Random.
    Random,
    /// A counter.
    RoundRobin,
    /// Hash of the source address.
    Source,
    /// Hash of source address and port.
    Flow,
    /// Affinity: the client's earlier backend, or else a hash of client and service.
    Client(ClientMemory),
}

/// For how long, and for which services, the table remembers a client's backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientMemory {
    pub(crate) seconds: NonZeroU32,
    /// See [`Affinity::group`](crate::spec::Affinity::group).
    pub(crate) group: Option<NonZeroU32>,
}

/// Type of key that identifies the services of a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServiceKeyKind {
    /// One port of a virtual IP.
    Port,
    /// A whole virtual IP.
    Address,
    /// One port of all local addresses.
    Local,
}

/// Key of the chains for session affinity, which services with the same timeout and group share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AffinityKey {
    pub(crate) family: Family,
    pub(crate) place: ServiceKeyKind,
    pub(crate) memory: ClientMemory,
}

/// Common properties of services that share a chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Without active backends: flows are rejected.
    #[default]
    Empty,
    /// With active backends.
    Slots {
        family: Family,
        place: ServiceKeyKind,
        pick: Pick,
        slots: u16,
        /// A round robin counter belongs to a rule, so these services cannot share one: each has its own
        /// instance of the class. Modulo the number of slots, it is the slot of the first turn. Always 0 for other
        /// methods. This is the last field so that instances of a class are adjacent in order.
        instance: u32,
    },
}

impl ServiceKeyKind {
    fn of(key: &ServiceKey) -> Self {
        match (key.address, key.ports) {
            (Address::Local(_), _) => Self::Local,
            (Address::Vip(_), ServicePorts::All) => Self::Address,
            (Address::Vip(_), ServicePorts::One(..)) => Self::Port,
        }
    }
}

impl Class {
    /// Classes whose chains exist even without services.
    pub(crate) const PERMANENT: [Self; 1] = [Self::Empty];

    pub(crate) fn is_permanent(self) -> bool {
        Self::PERMANENT.contains(&self)
    }

    /// Returns the class for a service with this number of slots; for round robin, its first instance.
    pub(crate) fn new(key: &ServiceKey, pick: Pick, slots: usize) -> Self {
        match u16::try_from(slots) {
            Ok(slots) if slots > 0 => Self::Slots {
                family: key.family(),
                place: ServiceKeyKind::of(key),
                pick,
                slots,
                instance: 0,
            },
            _ => Self::Empty,
        }
    }

    /// Returns the number of slots of the class's services.
    pub(crate) fn slots(self) -> u32 {
        match self {
            Self::Empty => 0,
            Self::Slots { slots, .. } => u32::from(slots),
        }
    }

    pub(crate) fn affinity(self) -> Option<AffinityKey> {
        let Self::Slots {
            family,
            place,
            pick: Pick::Client(memory),
            ..
        } = self
        else {
            return None;
        };
        Some(AffinityKey {
            family,
            place,
            memory,
        })
    }

    /// Whether only one service may use its chain.
    pub(crate) fn is_exclusive(self) -> bool {
        matches!(
            self,
            Self::Slots {
                pick: Pick::RoundRobin,
                ..
            }
        )
    }

    /// Returns the class with the same slots and random selection, which services can share.
    pub(crate) fn by_chance(mut self) -> Self {
        if let Self::Slots { pick, .. } = &mut self {
            *pick = Pick::Random;
        }
        self.with_instance(0)
    }

    /// Returns another instance of the class.
    pub(crate) fn with_instance(mut self, number: u32) -> Self {
        if let Self::Slots { instance, .. } = &mut self {
            *instance = number;
        }
        self
    }

    /// Returns the slot that round robin selects first.
    pub(crate) fn first_turn(self) -> u32 {
        self.instance().checked_rem(self.slots()).unwrap_or(0)
    }

    pub(crate) fn instance(self) -> u32 {
        match self {
            Self::Empty => 0,
            Self::Slots { instance, .. } => instance,
        }
    }
}
