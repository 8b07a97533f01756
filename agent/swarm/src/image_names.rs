//! Recent facts about the names of images that Docker does not store.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use weft_base::mutex::lock;
use weft_engine::objects::Event;
use weft_tasks::image::{Reference, canonical_name};

/// Names whose last event is kept. For older ones, the time of the build counts.
const NAMES: usize = 4096;
/// Time for which a silent registry is not asked again. Otherwise each service of a stack would wait for it.
const SILENCE: Duration = Duration::from_mins(1);
/// Time between a client's question about a name and its update.
const ANNOUNCEMENT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct ImageNames {
    events: Mutex<Events>,
    silent_registries: Expiring,
    announced: Expiring,
}

#[derive(Default)]
struct Events {
    /// From when on none is missing.
    since_ms: Option<u64>,
    /// The oldest first.
    namings: VecDeque<Naming>,
}

/// The last event about a name.
#[derive(Clone)]
pub(crate) struct Naming {
    /// A canonical name, or the ID of a loaded image.
    subject: String,
    /// The ID of a tagged or loaded image.
    actor: String,
    pub(crate) at_ms: u64,
    pub(crate) way: Way,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// By a build, `docker tag` or `docker load`.
    Local,
    Pulled,
    Pushed,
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
        let is_tag = Reference::parse(id).digest.is_none();
        let (subject, way) = match (action, event.actor.attributes.get("name")) {
            ("tag", Some(name)) => (canonical_name(name), Way::Local),
            ("load", _) => (id.clone(), Way::Local),
            ("pull", _) if is_tag => (canonical_name(id), Way::Pulled),
            ("push", _) if is_tag => (canonical_name(id), Way::Pushed),
            _ => return,
        };
        let mut events = lock(&self.events);
        events.namings.retain(|it| it.subject != subject);
        if events.namings.len() == NAMES {
            events.since_ms = events.namings.pop_front().map(|it| it.at_ms);
        }
        let actor = id.clone();
        events.namings.push_back(Naming {
            subject,
            actor,
            at_ms,
            way,
        });
    }

    /// Forgets the events so far, because later ones may have been missed.
    pub(crate) fn begin_events(&self, now_ms: u64) {
        *lock(&self.events) = Events {
            since_ms: Some(now_ms),
            namings: VecDeque::new(),
        };
    }

    /// Returns how the image with this ID got a canonical name.
    pub(crate) fn naming(&self, name: &str, id: &str) -> Option<Naming> {
        let events = lock(&self.events);
        events
            .namings
            .iter()
            .rfind(|it| it.subject == name || it.subject == id)
            .cloned()
    }

    /// Records that the registry has the image under this name too, as after `docker push --all-tags`.
    pub(crate) fn note_match(&self, name: &str, id: &str) {
        let mut events = lock(&self.events);
        let own = events
            .namings
            .iter_mut()
            .filter(|it| it.subject == name || it.subject == id);
        own.for_each(|it| it.way = Way::Pushed);
    }

    /// Whether an image was tagged at this time without an event, as BuildKit does before Docker 27.
    pub(crate) fn is_unreported(&self, id: &str, tagged_ms: u64) -> bool {
        let events = lock(&self.events);
        events.since_ms.is_some_and(|since_ms| since_ms < tagged_ms)
            && !events
                .namings
                .iter()
                .any(|it| it.actor == id && it.at_ms >= tagged_ms)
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
        names.begin_events(1);
        for (at_ms, action, id, name, expected) in [
            (2, "tag", "sha256:a", "docker.io/shop/app", (2, Way::Local)),
            (3, "tag", "sha256:a", "shop/app:bad", (2, Way::Local)),
            (4, "pull", "shop/app@sha256:b", "shop/app", (2, Way::Local)),
            (5, "load", "sha256:a", "sha256:a", (5, Way::Local)),
            (6, "push", "shop/app:latest", "shop/app", (6, Way::Pushed)),
            (7, "tag", "sha256:a", "shop/app:latest", (7, Way::Local)),
        ] {
            let actor = json!({"ID": id, "Attributes": {"name": name}});
            let event = json!({"Type": "image", "Action": action, "Actor": actor});
            names.note(&serde_json::from_value(event).unwrap(), at_ms);
            let naming = names.naming("shop/app:latest", "sha256:a").unwrap();
            assert_eq!((naming.at_ms, naming.way), expected);
        }
        assert_eq!(
            [7, 8].map(|ms| names.is_unreported("sha256:a", ms)),
            [false, true]
        );
        names.begin_events(9);
        assert!(!names.is_unreported("sha256:a", 8));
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
