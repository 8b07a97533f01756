//! Describes and stores events. The daemon produces them.

pub mod fields;
mod history;

use weft_api::types::{Event, EventAction, EventType};
use weft_host::facts::now_ms;
use weft_model::Revision;

pub use self::history::History;

/// Number of events that a slow listener may lag behind before it gets a resync event.
pub const BACKLOG: usize = 1024;

/// Sets an event's time to now.
pub fn stamped(event: Event) -> Event {
    Event {
        time: Some(Event::time_of(now_ms())),
        ..event
    }
}

/// Event for a listener that has missed events: it must read the state again.
pub fn resync(revision: Revision, reason: &str) -> Event {
    stamped(Event {
        reason: Some(reason.to_owned()),
        ..Event::new(revision, EventType::Cluster, EventAction::Resync, "")
    })
}
