use weft_model::state::testing::node_id;
use weft_model::{Endpoint, NodeId};

use super::*;

/// A node with a partial view.
struct FilteredWorker {
    node: NodeId,
    hub: WatchHub,
    subscription: Subscription,
}

impl FilteredWorker {
    fn new(source: &TestPublisher, number: u8) -> Self {
        let node = node_id(number);
        Self {
            node,
            hub: WatchHub::new(View::default(), WIDE),
            subscription: source.hub.subscribe_part(node, None),
        }
    }

    /// Resumes from the current view, as with another manager.
    fn reconnect(&mut self, source: &TestPublisher) {
        self.subscription = source.hub.subscribe_part(self.node, self.hub.part());
    }

    /// Applies one item; returns its kind.
    fn read(&mut self) -> Option<&'static str> {
        let item = self.subscription.try_next()?;
        Some(match item {
            WatchItem::Snapshot(view) => {
                assert!(self.hub.reset_part(View::clone(&view), self.node));
                "snapshot"
            }
            WatchItem::Changes { revision, changes } => {
                assert!(self.hub.publish_part(revision, changes));
                "changes"
            }
        })
    }

    fn read_all(&mut self) -> Vec<&'static str> {
        std::iter::from_fn(|| self.read()).collect()
    }

    fn endpoints(&self) -> Vec<String> {
        self.hub.with_view(|view| {
            view.endpoints
                .values()
                .map(|row| row.name.clone())
                .collect()
        })
    }

    /// Checks that the view matches its filter, and that it has all endpoints relevant to the node.
    fn check(&self, whole: &View) {
        let (revision, part) = self.hub.part().expect("the view is partial");
        assert_eq!(revision, whole.revision);
        assert_eq!(part.view(whole), *self.hub.view());
        let own = |row: &&Endpoint| row.node == self.node;
        let own: Vec<_> = { whole.endpoints.values() }
            .map(AsRef::as_ref)
            .filter(own)
            .collect();
        for row in whole.endpoints.values() {
            let shared = own.iter().any(|own| own.network == row.network);
            let service = row.service.and_then(|id| whole.services.get(&id));
            let published = service.is_some_and(|service| !service.ports.is_empty());
            assert!(part.has(row) || !(shared || published), "{row:?}");
        }
    }
}

/// Creates endpoint `c<number>` of a node on a network.
fn endpoint(source: &mut TestPublisher, number: u32, node: u8, network: u8) {
    let spec = EndpointSpec {
        node: node_id(node),
        ..endpoint_spec(number, network, &format!("c{number}"))
    };
    let request = source.state.view().revision + 100;
    source.apply(&proposal(request, Command::CreateEndpoint(Box::new(spec))));
    assert!(source.state.view().endpoints.len() as u32 >= 1);
}

fn two_networks() -> TestPublisher {
    let mut source = TestPublisher::with_network(WIDE);
    let node = weft_model::state::testing::node_spec(2, Role::Worker);
    source.apply(&proposal(3, Command::AddNode(Box::new(node))));
    let second = NetworkSpec {
        subnets: vec![subnet("172.17.0.0/16")],
        ..network_spec(2, "db")
    };
    source.apply(&proposal(4, Command::CreateNetwork(Box::new(second))));
    source
}

#[test]
fn first_endpoint_brings_the_network() {
    let mut source = two_networks();
    endpoint(&mut source, 1, 1, 1);
    endpoint(&mut source, 2, 1, 2);
    let mut worker = FilteredWorker::new(&source, 2);
    assert_eq!(worker.read_all(), ["snapshot"]);
    assert_eq!(worker.endpoints(), [""; 0]);
    endpoint(&mut source, 3, 1, 1);
    worker.read_all();
    assert_eq!(worker.endpoints(), [""; 0]);
    endpoint(&mut source, 4, 2, 1);
    // Later endpoints are included too, because added endpoints come from the current view.
    endpoint(&mut source, 5, 1, 2);
    endpoint(&mut source, 6, 1, 1);
    assert_eq!(worker.read(), Some("changes"));
    assert_eq!(worker.endpoints(), ["c1", "c3", "c4", "c6"]);
    worker.check(source.state.view());
}

#[test]
fn large_network_arrives_as_snapshot() {
    let mut source = two_networks();
    for number in 1..=MOST_AT_ONCE as u32 / 500 {
        endpoint(&mut source, number, 1, 1);
    }
    let mut worker = FilteredWorker::new(&source, 2);
    worker.read_all();
    endpoint(&mut source, 100_000, 2, 1);
    assert_eq!(worker.read_all(), ["snapshot"]);
    worker.check(source.state.view());
}

proptest! {
    #[test]
    fn worker_view_is_always_complete(
        commands in proptest::collection::vec((any_command(), 0u8..6), 1..60),
        entries in 1usize..12,
        node in 1u8..5,
    ) {
        let mut source = TestPublisher::new(narrow(entries));
        source.apply(&proposal(0, Command::Init(Box::new(small_cluster()))));
        let mut worker = FilteredWorker::new(&source, node);
        for (number, (command, how)) in commands.into_iter().enumerate() {
            source.apply(&proposal(number as u64 + 1, command));
            match how {
                0 | 1 => {}
                2 => worker.reconnect(&source),
                3 => drop(worker.read()),
                _ => {
                    worker.read_all();
                    worker.check(source.state.view());
                }
            }
        }
        worker.read_all();
        worker.check(source.state.view());
    }
}
