//! Recent facts about the names of images that Docker does not store.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use weft_base::mutex::lock;
use weft_engine::objects::Event;
use weft_tasks::image::{Reference, canonical_name};

/// Names whose last event is kept. For older ones, Docker's own times count.
const NAMES: usize = 4096;
/// Time for which a silent registry is not asked again. Otherwise each service of a stack would wait for it.
const SILENCE: Duration = Duration::from_mins(1);
/// Time between a client's question about a name and its update.
const ANNOUNCEMENT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct ImageNames {
    /// The oldest first.
    events: Mutex<VecDeque<Naming>>,
    silent_registries: Expiring,
    announced: Expiring,
}

struct Naming {
    /// A canonical name, or the ID of a loaded image.
    subject: String,
    at_ms: u64,
    is_push: bool,
}

/// Keys with their deadlines.
#[derive(Default)]
struct Expiring(Mutex<BTreeMap<String, Instant>>);

impl Expiring {
    fn insert(&self, key: String, lifetime: Duration) {
        let (mut all, now) = (lock(&self.0), Instant::now());
        all.retain(|_, deadline| *deadline > now);
        all.insert(key, now + lifetime);
    }
}

impl ImageNames {
    /// Records an event of Docker about an image.
    pub(crate) fn note(&self, event: &Event, at_ms: u64) {
        let (action, id) = (event.action.as_str(), &event.actor.id);
        let subject = match (action, event.actor.attributes.get("name")) {
            ("tag", Some(name)) => canonical_name(name),
            ("pull" | "push", _) if Reference::parse(id).digest.is_none() => canonical_name(id),
            ("load", _) => id.clone(),
            _ => return,
        };
        let mut events = lock(&self.events);
        events.retain(|it| it.subject != subject);
        if events.len() == NAMES {
            events.pop_front();
        }
        let is_push = action == "push";
        events.push_back(Naming {
            subject,
            at_ms,
            is_push,
        });
    }

    /// Forgets the events, because later ones may have been missed.
    pub(crate) fn forget_events(&self) {
        lock(&self.events).clear();
    }

    /// Returns when the image with this ID got a canonical name.
    pub(crate) fn named_ms(&self, name: &str, id: &str) -> Option<u64> {
        let events = lock(&self.events);
        let last = events
            .iter()
            .rfind(|it| it.subject == name || it.subject == id);
        last.map(|it| it.at_ms)
    }

    /// Returns when a canonical name was pushed, unless it has moved since.
    pub(crate) fn pushed_ms(&self, name: &str) -> Option<u64> {
        let events = lock(&self.events);
        let push = events.iter().find(|it| it.subject == name && it.is_push);
        push.map(|it| it.at_ms)
    }

    pub(crate) fn note_silence(&self, registry: &str) {
        self.silent_registries.insert(registry.to_owned(), SILENCE);
    }

    pub(crate) fn is_silent(&self, registry: &str) -> bool {
        let deadline = lock(&self.silent_registries.0).get(registry).copied();
        deadline > Some(Instant::now())
    }

    /// Records that a program has asked for the digest of a name, as Docker's libraries do before a deployment.
    pub(crate) fn announce(&self, program: &str, name: &str) {
        self.announced
            .insert(announcement(program, name), ANNOUNCEMENT);
    }

    pub(crate) fn take_announcement(&self, program: &str, name: &str) -> bool {
        lock(&self.announced.0).remove(&announcement(program, name)) > Some(Instant::now())
    }
}

fn announcement(program: &str, name: &str) -> String {
    format!("{} {program}", canonical_name(name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_events_of_the_name_itself_date_it() {
        let names = ImageNames::default();
        for (at_ms, action, id, name, named_ms, pushed_ms) in [
            (1, "tag", "sha256:a", "docker.io/shop/app", 1, None),
            (2, "tag", "sha256:a", "shop/app:bad", 1, None),
            (3, "pull", "shop/app@sha256:b", "shop/app", 1, None),
            (4, "load", "sha256:a", "sha256:a", 4, None),
            (5, "push", "shop/app:latest", "shop/app", 5, Some(5)),
            (6, "tag", "sha256:a", "shop/app:latest", 6, None),
        ] {
            let actor = json!({"ID": id, "Attributes": {"name": name}});
            let event = json!({"Type": "image", "Action": action, "Actor": actor});
            names.note(&serde_json::from_value(event).unwrap(), at_ms);
            assert_eq!(
                names.named_ms("shop/app:latest", "sha256:a"),
                Some(named_ms)
            );
            assert_eq!(names.pushed_ms("shop/app:latest"), pushed_ms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn announcement_counts_once_for_its_program() {
        let names = ImageNames::default();
        names.announce("panel", "app");
        assert!(!names.take_announcement("scaler", "app"));
        assert!(names.take_announcement("panel", "app:latest"));
        assert!(!names.take_announcement("panel", "app"));
        names.announce("panel", "app");
        tokio::time::advance(ANNOUNCEMENT).await;
        assert!(!names.take_announcement("panel", "app"));
    }
}
