use super::*;
use crate::codec::NEWEST_VERSION;
use crate::command::{EndpointChange, NodeChange};
use crate::rows::{Attachment, BackendState, EndpointId, EndpointKind};

/// Creates a cluster at the newest protocol with networks 1 (`web`) and 2 (`db`), and services 1 (`shop`) and 2
/// (`blog`) on the first.
fn cluster() -> ReplicatedState {
    let mut pair = ReplicatedState::cluster();
    for number in 1..=2 {
        pair.done(Command::UpdateNode {
            id: node_id(number),
            change: Box::new(NodeChange {
                protocol: Some(NEWEST_VERSION),
                ..NodeChange::default()
            }),
        });
    }
    pair.network(network_spec(1, "web"));
    pair.network(network_spec(2, "db"));
    pair.service(service_spec(1, &[1], "shop"));
    pair.service(service_spec(2, &[1], "blog"));
    pair
}

fn update(number: u32, set: impl FnOnce(&mut EndpointChange)) -> Command {
    let mut change = EndpointChange::default();
    set(&mut change);
    Command::UpdateEndpoint {
        id: endpoint_id(number),
        change: Box::new(change),
    }
}

fn row(pair: &ReplicatedState, number: u32) -> Endpoint {
    Endpoint::clone(&pair.state.view().endpoints[&endpoint_id(number)])
}

fn reserved(number: u32, network: u8, ifname: &str) -> EndpointSpec {
    EndpointSpec {
        attachment: Attachment::reserved(endpoint_id(number)),
        kind: EndpointKind::Docker {
            endpoint: format!("docker{number}"),
        },
        ifname: Some(ifname.to_owned()),
        ..endpoint_spec(number, network, &format!("e-{number}"))
    }
}

fn namespace(number: u32) -> Attachment {
    endpoint_spec(number, 1, "").attachment
}

fn complete(number: u32, place: u32) -> Command {
    update(number, |change| change.attachment = Some(namespace(place)))
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[test]
fn names_and_labels_are_changed_together() {
    let mut pair = cluster();
    let before = pair.endpoint(EndpointSpec {
        aliases: words(&["old", "kept"]),
        labels: [("a".to_owned(), "1".to_owned())].into(),
        ..endpoint_spec(1, 1, "api")
    });
    pair.done(update(1, |change| {
        change.name = Some("front".to_owned());
        change.aliases_add = words(&["kept", "new"]);
        change.aliases_remove = words(&["old", "unknown"]);
        change.labels_add = [("b".to_owned(), "2".to_owned())].into();
        change.labels_remove = words(&["a"]);
    }));
    let expected = Endpoint {
        name: "front".to_owned(),
        aliases: words(&["kept", "new"]),
        labels: [("b".to_owned(), "2".to_owned())].into(),
        revision: pair.state.view().revision,
        ..Endpoint::clone(&before)
    };
    assert_eq!(row(&pair, 1), expected);
    // The former name is free, the new one is not.
    pair.endpoint(endpoint_spec(2, 1, "api"));
    pair.endpoint(endpoint_spec(3, 2, "front"));
    let rename = |name: &str| update(2, |change| change.name = Some(name.to_owned()));
    assert_eq!(
        pair.refused(rename("front")),
        (
            RefusalKind::Conflict,
            "endpoint name `front` is already taken on network web (by endpoint front on node h1); \
             choose another"
                .to_owned()
        )
    );
    // The same change again has no effect.
    let revision = row(&pair, 1).revision;
    pair.done(update(1, |change| change.name = Some("front".to_owned())));
    assert_eq!(row(&pair, 1).revision, revision);
}

#[test]
fn invalid_change_is_rejected() {
    let mut pair = cluster();
    pair.endpoint(endpoint_spec(1, 1, "api"));
    type Edit = fn(&mut EndpointChange);
    let cases: [(Edit, &str); 6] = [
        (|c| c.name = Some("a.b".to_owned()), "is not a DNS label"),
        (|c| c.aliases_add = words(&["a b"]), "is not a DNS name"),
        (
            |c| c.aliases_add = (0..33).map(|n| format!("a{n}")).collect(),
            "too many aliases: 33",
        ),
        (
            |c| drop(c.labels_add.insert("a b".to_owned(), String::new())),
            "invalid label key",
        ),
        (|c| c.service = Some(Some(service_id(9))), "not found"),
        (
            |c| c.attachment = Some(namespace(2)),
            "endpoint api is already attached to a container",
        ),
    ];
    for (edit, says) in cases {
        let (_, message) = pair.refused(update(1, edit));
        assert!(message.contains(says), "{message}");
    }
}

#[test]
fn service_change_restarts_backend_state() {
    let mut pair = cluster();
    pair.endpoint(EndpointSpec {
        service: Some(service_id(1)),
        ..endpoint_spec(1, 1, "api")
    });
    let mut moved = |service: Option<u8>, heard| {
        pair.done(Command::SetBackends(vec![(endpoint_id(1), heard)]));
        let service = service.map(service_id);
        pair.done(update(1, |change| change.service = Some(service)));
        let row = row(&pair, 1);
        assert_eq!(row.service, service);
        let members = |service| {
            pair.state
                .index
                .backends(service)
                .collect::<Vec<EndpointId>>()
        };
        for other in [1, 2].map(service_id) {
            assert_eq!(members(other).len(), usize::from(service == Some(other)));
        }
        row.backend
    };
    use BackendState::{Draining, Ready, Starting};
    assert_eq!(moved(Some(1), Ready), Ready, "no change");
    assert_eq!(moved(Some(2), Ready), Starting);
    assert_eq!(moved(Some(2), Draining), Starting, "draining was cancelled");
    assert_eq!(moved(None, Draining), Starting);
    assert_eq!(moved(Some(1), Ready), Starting);
    pair.endpoint(endpoint_spec(2, 2, "db"));
    let join = update(2, |change| change.service = Some(Some(service_id(1))));
    let (_, message) = pair.refused(join);
    assert!(
        message.contains("service shop is not on network db"),
        "{message}"
    );
}

#[test]
fn service_ends_when_its_last_endpoint_leaves() {
    let mut pair = cluster();
    pair.endpoint(EndpointSpec {
        new_service: Some(Box::new(ServiceSpec {
            ends_with_endpoints: true,
            ..service_spec(3, &[1], "own")
        })),
        ..endpoint_spec(1, 1, "api")
    });
    let join = |set: fn(&mut EndpointChange)| {
        update(1, |change| {
            change.service = Some(Some(service_id(1)));
            set(change);
        })
    };
    let has_own = |pair: &ReplicatedState| {
        let services = &pair.state.view().services;
        services.contains_key(&service_id(3))
    };
    let before = row(&pair, 1);
    pair.done(join(|change| change.check_only = true));
    assert_eq!(row(&pair, 1), before);
    assert!(has_own(&pair));
    pair.done(join(|_| {}));
    assert!(!has_own(&pair));
}

#[test]
fn reserved_endpoint_is_attached_once() {
    let mut pair = cluster();
    let first = pair.endpoint(reserved(1, 1, "weft0"));
    let second = pair.endpoint(reserved(2, 2, "weft0"));
    assert!(first.attachment.is_reserved() && first.ipv4.is_some());
    // They are not in the same container yet.
    assert_eq!((&*first.ifname, &*second.ifname), ("weft0", "weft0"));
    pair.done(complete(1, 7));
    pair.done(complete(2, 7));
    let place = namespace(7);
    let (first, second) = (row(&pair, 1), row(&pair, 2));
    assert_eq!((&*first.ifname, &*second.ifname), ("weft0", "weft1"));
    assert_eq!((&first.attachment, &second.attachment), (&place, &place));
    let there = pair
        .state
        .index
        .in_namespace(pair.state.view(), node_id(1), &place);
    assert_eq!(there.count(), 2);

    pair.done(complete(1, 7));
    assert_eq!(row(&pair, 1), first, "repeated without effect");
    let (kind, message) = pair.refused(complete(1, 8));
    assert_eq!(kind, RefusalKind::Conflict);
    assert!(message.contains("already attached"), "{message}");
}

#[test]
fn taken_interface_name_gets_next_number() {
    let mut pair = cluster();
    for (number, network, wanted, given) in [
        (1, 1, "eth9", "eth9"),
        (2, 1, "eth9", "eth10"),
        (3, 1, "eth9", "eth11"),
        (4, 1, "lan", "lan"),
        (5, 1, "lan", "lan0"),
        (6, 1, "fifteen-bytes-9", "fifteen-bytes-9"),
    ] {
        pair.endpoint(reserved(number, network, wanted));
        pair.done(complete(number, 7));
        assert_eq!(row(&pair, number).ifname, given);
    }
    pair.endpoint(reserved(7, 1, "fifteen-bytes-9"));
    assert_eq!(pair.refused(complete(7, 7)).0, RefusalKind::Exhausted);
}

#[test]
fn completion_is_checked_like_a_new_endpoint() {
    let mut pair = cluster();
    let web = pair.state.view().networks[&network_id(1)].subnets[0].cidr;
    pair.network(NetworkSpec {
        subnets: vec![subnet(&web.to_string())],
        allow_overlap: true,
        ..network_spec(3, "twin")
    });
    pair.endpoint(endpoint_spec(7, 1, "api"));
    pair.endpoint(reserved(1, 3, "weft0"));
    let (_, message) = pair.refused(complete(1, 7));
    assert!(message.contains("overlaps"), "{message}");
    let again = update(1, |change| {
        change.attachment = Some(Attachment::reserved(endpoint_id(2)));
    });
    let (_, message) = pair.refused(again);
    assert!(message.contains("specify the namespace"), "{message}");
    pair.done(complete(1, 8));
}
