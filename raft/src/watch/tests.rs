mod parts;
#[path = "../../model/src/state/strategies.rs"]
mod strategies;

use std::time::Duration;

use proptest::prelude::*;
use weft_model::EndpointKind;
use weft_model::command::{Command, EndpointSpec, NetworkSpec, Proposal};
use weft_model::state::State;
use weft_model::state::testing::{
    endpoint_spec, init_cluster, network_spec, proposal, small_cluster, subnet,
};

use self::strategies::any_command;
use super::*;

const WIDE: WatchLimits = WatchLimits {
    entries: 1000,
    bytes: 1 << 20,
};

fn narrow(entries: usize) -> WatchLimits {
    WatchLimits { entries, ..WIDE }
}

/// A state machine that publishes to a hub.
struct TestPublisher {
    state: State,
    hub: WatchHub,
}

impl TestPublisher {
    fn new(limits: WatchLimits) -> Self {
        Self {
            state: State::new(),
            hub: WatchHub::new(View::default(), limits),
        }
    }

    /// Starts at revision 2, with one network.
    fn with_network(limits: WatchLimits) -> Self {
        let mut source = Self::new(limits);
        source.apply(&proposal(1, Command::Init(Box::new(init_cluster()))));
        source.apply(&proposal(
            2,
            Command::CreateNetwork(Box::new(NetworkSpec {
                subnets: vec![subnet("172.16.0.0/16")],
                ..network_spec(1, "web")
            })),
        ));
        source
    }

    fn apply(&mut self, proposal: &Proposal) {
        let index = self.state.view().revision + 1;
        let (_, changes) = self.state.apply(index, proposal);
        assert!(self.hub.publish(index, changes.into()));
        let view = self.hub.view();
        assert_eq!(self.hub.managers(), managers_of(&view));
    }

    /// Creates one endpoint, whose number is its revision.
    fn endpoint(&mut self) {
        let number = self.state.view().revision + 1;
        let spec = endpoint_spec(number as u32, 1, &format!("c{number}"));
        self.apply(&proposal(number, Command::CreateEndpoint(Box::new(spec))));
        assert_eq!(self.state.view().endpoints.len() as u64, number - 2);
    }

    fn endpoints(&mut self, count: usize) {
        for _ in 0..count {
            self.endpoint();
        }
    }
}

/// Reads all available items: `s7` is a snapshot at revision 7, `7` are changes.
fn drain(subscription: &mut Subscription, view: &mut View) -> Vec<String> {
    let mut given = Vec::new();
    while let Some(item) = subscription.try_next() {
        assert!(item.revision() > view.revision, "{item:?}");
        given.push(follow(view, &item));
    }
    given
}

fn follow(view: &mut View, item: &WatchItem) -> String {
    match item {
        WatchItem::Snapshot(new) => {
            *view = View::clone(new);
            format!("s{}", new.revision)
        }
        WatchItem::Changes { revision, changes } => {
            view.apply(*revision, changes);
            revision.to_string()
        }
    }
}

#[test]
fn follower_resumes_by_deltas() {
    let mut source = TestPublisher::with_network(WIDE);
    source.endpoints(5);
    let mut view = source.hub.view().as_ref().clone();
    let mut subscription = source.hub.subscribe(view.revision);
    source.endpoints(3);
    assert_eq!(drain(&mut subscription, &mut view), ["8", "9", "10"]);
    assert_eq!(&view, source.state.view());
    assert_eq!(subscription.position(), Some(10));
}

#[test]
fn index_follows_the_view() {
    let mut source = TestPublisher::with_network(WIDE);
    source.endpoints(5);
    let installed = WatchHub::new(View::default(), WIDE);
    installed.reset(source.state.view().clone());
    for hub in [&source.hub, &installed] {
        hub.with_index(|view, index| {
            let rows = view.nodes.keys().flat_map(|node| index.endpoints_on(*node));
            assert_eq!(rows.count(), 5);
        });
    }
}

#[test]
fn new_follower_starts_with_snapshot() {
    let mut source = TestPublisher::with_network(WIDE);
    source.endpoints(5);
    let mut subscription = source.hub.subscribe(None);
    let mut view = View::default();
    assert_eq!(drain(&mut subscription, &mut view), ["s7"]);
    source.endpoints(2);
    assert_eq!(drain(&mut subscription, &mut view), ["8", "9"]);
    assert_eq!(&view, source.state.view());
}

#[test]
fn late_follower_gets_a_snapshot() {
    let mut source = TestPublisher::with_network(narrow(4));
    let mut view = source.hub.view().as_ref().clone();
    let mut subscription = source.hub.subscribe(view.revision);
    source.endpoints(4);
    assert_eq!(drain(&mut subscription, &mut view), ["3", "4", "5", "6"]);
    source.endpoints(5);
    assert_eq!(drain(&mut subscription, &mut view), ["s11"]);
    source.endpoints(2);
    assert_eq!(drain(&mut subscription, &mut view), ["12", "13"]);
    assert_eq!(&view, source.state.view());
}

#[test]
fn future_revision_is_awaited() {
    let mut source = TestPublisher::with_network(WIDE);
    let mut subscription = source.hub.subscribe(4);
    assert_eq!(subscription.try_next(), None);
    source.endpoints(2);
    assert_eq!(subscription.try_next(), None);
    source.endpoints(1);
    assert_eq!(subscription.try_next().map(|item| item.revision()), Some(5));
}

#[test]
fn empty_revisions_are_merged() {
    let source = TestPublisher::with_network(narrow(4));
    let mut view = source.hub.view().as_ref().clone();
    let mut subscription = source.hub.subscribe(view.revision);
    for revision in 3..1000 {
        assert!(source.hub.publish(revision, Arc::default()));
    }
    assert_eq!(drain(&mut subscription, &mut view), ["999"]);
    assert_eq!(source.hub.read().ring.size().0, 2);
}

#[test]
fn applied_changes_are_ignored() {
    let source = TestPublisher::with_network(WIDE);
    let mut view = source.hub.view().as_ref().clone();
    let mut subscription = source.hub.subscribe(view.revision);
    assert!(!source.hub.publish(2, Arc::default()));
    assert!(!source.hub.reset(view.clone()));
    assert_eq!(drain(&mut subscription, &mut view), [""; 0]);
}

#[test]
fn installed_snapshot_reaches_followers() {
    let source = TestPublisher::with_network(WIDE);
    let mut ahead = TestPublisher::with_network(WIDE);
    ahead.endpoints(8);
    let mut view = source.hub.view().as_ref().clone();
    let mut behind = source.hub.subscribe(view.revision);
    let mut current = source.hub.subscribe(10);
    assert!(source.hub.reset(ahead.state.view().clone()));
    assert_eq!(drain(&mut behind, &mut view), ["s10"]);
    assert_eq!(current.try_next(), None);
    assert_eq!(source.hub.revision(), 10);
}

#[test]
fn other_cluster_starts_with_snapshot() {
    let mut source = TestPublisher::with_network(WIDE);
    source.endpoints(5);
    let mut subscription = source.hub.subscribe(7);
    assert!(source.hub.reset(View::default()));
    let left = subscription.try_next();
    assert_eq!(left, Some(WatchItem::Snapshot(Arc::default())));
    assert_eq!(subscription.try_next(), None);
}

#[test]
fn ring_is_bounded() {
    let limits = WatchLimits {
        entries: 10,
        bytes: 20_000,
    };
    let mut source = TestPublisher::with_network(limits);
    source.endpoints(50);
    let (entries, bytes) = source.hub.read().ring.size();
    assert_eq!(entries, 10);
    assert!((1000..20_000).contains(&bytes), "{bytes}");
    for number in 53..=60 {
        let spec = EndpointSpec {
            kind: EndpointKind::Run {
                command: vec!["x".repeat(9000)],
                detached: true,
            },
            ..endpoint_spec(number, 1, &format!("c{number}"))
        };
        source.apply(&proposal(
            number.into(),
            Command::CreateEndpoint(Box::new(spec)),
        ));
        let (entries, bytes) = source.hub.read().ring.size();
        assert!(entries <= 10 && bytes <= 20_000, "{entries} {bytes}");
    }
    assert_eq!(source.hub.read().ring.size().0, 2);
}

#[test]
fn idle_follower_keeps_no_memory() {
    let mut source = TestPublisher::with_network(narrow(2));
    let slow: Vec<_> = (0..100).map(|_| source.hub.subscribe(None)).collect();
    source.endpoints(20);
    let view = source.hub.view();
    // The hub and this test hold the view; the subscriber does not.
    assert_eq!(Arc::strong_count(&view), 2);
    drop(slow);
}

#[test]
fn shared_view_is_immutable() {
    let mut source = TestPublisher::with_network(WIDE);
    let held = source.hub.view();
    source.endpoints(3);
    assert_eq!(held.revision, 2);
    assert!(held.endpoints.is_empty());
    assert_eq!(source.hub.with_view(|view| view.endpoints.len()), 3);
}

#[tokio::test]
async fn waiter_wakes_at_its_revision() {
    let mut source = TestPublisher::with_network(WIDE);
    source.hub.wait_revision(2).await;
    let hub = source.hub.clone();
    let waiter = tokio::spawn(async move {
        hub.wait_revision(5).await;
        hub.revision()
    });
    source.endpoints(3);
    assert_eq!(waiter.await.unwrap(), 5);
}

#[tokio::test]
async fn follower_ends_with_the_hub() {
    let mut source = TestPublisher::with_network(WIDE);
    let mut subscription = source.hub.subscribe(2);
    source.endpoints(2);
    drop(source);
    assert_eq!(
        subscription.next().await.map(|item| item.revision()),
        Some(3)
    );
    assert_eq!(
        subscription.next().await.map(|item| item.revision()),
        Some(4)
    );
    assert_eq!(subscription.next().await, None);
}

#[tokio::test]
async fn cancelled_wait_loses_nothing() {
    let mut source = TestPublisher::with_network(WIDE);
    let mut subscription = source.hub.subscribe(2);
    let given_up = tokio::time::timeout(Duration::from_millis(1), subscription.next());
    assert!(given_up.await.is_err());
    source.endpoints(1);
    assert_eq!(
        subscription.next().await.map(|item| item.revision()),
        Some(3)
    );
}

/// Subscribers of different speeds read on separate threads while changes are published.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_publishing_keeps_order() {
    const COUNT: u64 = 2000;
    let mut source = TestPublisher::with_network(narrow(16));
    let last = source.hub.revision() + COUNT;
    let readers: Vec<_> = (0..8u32)
        .map(|pace| {
            let mut subscription = source.hub.subscribe((pace % 2 == 0).then_some(0));
            tokio::spawn(async move {
                let mut view = View::default();
                let (mut snapshots, mut deltas) = (0, 0);
                while view.revision < last {
                    let item = subscription
                        .next()
                        .await
                        .expect("the hub outlives the reader");
                    let expected = view.revision + 1;
                    match &item {
                        WatchItem::Snapshot(_) => snapshots += 1,
                        // Every revision in this test has changes, so all of them must arrive.
                        WatchItem::Changes { revision, changes } => {
                            assert_eq!((*revision, changes.is_empty()), (expected, false));
                            deltas += 1;
                        }
                    }
                    follow(&mut view, &item);
                    for _ in 0..pace * pace {
                        tokio::task::yield_now().await;
                    }
                }
                (view, snapshots, deltas)
            })
        })
        .collect();
    let (state, hub) = tokio::task::spawn_blocking(move || {
        source.endpoints(COUNT as usize);
        (source.state, source.hub)
    })
    .await
    .unwrap();
    for reader in readers {
        let (view, snapshots, deltas) = reader.await.unwrap();
        assert!(snapshots + deltas <= COUNT + 1);
        assert!(snapshots > 0 || deltas == COUNT + 2);
        assert!(view == *state.view() && view == *hub.view());
    }
}

proptest! {
    #[test]
    fn followers_converge_to_the_state(
        commands in proptest::collection::vec((any_command(), 0u8..6), 1..60),
        entries in 1usize..12,
        from in proptest::option::of(0u64..4),
    ) {
        let mut source = TestPublisher::new(narrow(entries));
        source.apply(&proposal(0, Command::Init(Box::new(small_cluster()))));
        let mut view = View::default();
        let mut subscription = source.hub.subscribe(from.filter(|from| *from == 0));
        for (number, (command, reads)) in commands.into_iter().enumerate() {
            source.apply(&proposal(number as u64 + 1, command));
            for _ in 0..reads {
                if let Some(item) = subscription.try_next() {
                    prop_assert!(item.revision() > view.revision);
                    follow(&mut view, &item);
                    prop_assert_eq!(subscription.position(), Some(view.revision));
                }
            }
        }
        drain(&mut subscription, &mut view);
        prop_assert_eq!(&view, source.state.view());
        prop_assert_eq!(&view, &*source.hub.view());
    }
}
