//! Constructors of changes.

use libc::{EEXIST, ENOENT, ESRCH};
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::RtnlRequest;
use crate::Family;

impl RtnlRequest {
    /// Creates an object; fails if it exists.
    pub fn create(message: RouteNetlinkMessage) -> Self {
        Self {
            message,
            flags: NLM_F_CREATE | NLM_F_EXCL,
            tolerate: &[],
        }
    }

    /// Creates an object, unless it exists.
    pub fn ensure(message: RouteNetlinkMessage) -> Self {
        Self {
            tolerate: &[EEXIST],
            ..Self::create(message)
        }
    }

    /// Adds an object after the existing ones with the same key, unless it exists.
    pub fn append(message: RouteNetlinkMessage) -> Self {
        Self {
            flags: NLM_F_CREATE | NLM_F_APPEND,
            ..Self::ensure(message)
        }
    }

    /// Creates or replaces an object.
    pub fn replace(message: RouteNetlinkMessage) -> Self {
        Self {
            message,
            flags: NLM_F_CREATE | NLM_F_REPLACE,
            tolerate: &[],
        }
    }

    /// Changes an existing object.
    pub fn change(message: RouteNetlinkMessage) -> Self {
        Self {
            message,
            flags: 0,
            tolerate: &[],
        }
    }

    /// Deletes a route, rule or neighbour, which may be missing.
    pub fn delete(message: RouteNetlinkMessage) -> Self {
        Self {
            message,
            flags: 0,
            tolerate: &[ENOENT, ESRCH],
        }
    }

    /// Replaces the error numbers which mean that the wanted state already exists.
    #[must_use]
    pub fn tolerating(self, tolerate: &'static [i32]) -> Self {
        Self { tolerate, ..self }
    }
}

impl From<Family> for AddressFamily {
    fn from(family: Family) -> Self {
        match family {
            Family::V4 => Self::Inet,
            Family::V6 => Self::Inet6,
        }
    }
}

impl Family {
    /// Returns the IP family with rtnetlink's number.
    pub const fn from_rtnl(family: AddressFamily) -> Option<Self> {
        match family {
            AddressFamily::Inet => Some(Self::V4),
            AddressFamily::Inet6 => Some(Self::V6),
            _ => None,
        }
    }
}
