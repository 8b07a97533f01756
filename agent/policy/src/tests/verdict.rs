use weft_model::{
    Endpoint, EndpointKind, LABEL_DIGEST, LABEL_STACK, Protocol, Service, View, samples,
};

use super::{identity, labels, put_endpoint, put_service, view};
use crate::Outcome::{Allowed, Audited, Denied};
use crate::labels::{DIGEST_LABELS, digest, starting};
use crate::{End, Outcome, Party, Peer, PolicySet, Port, verdict};

/// Decides about a TCP connection between two endpoints.
pub(super) fn decide(view: &View, from: u8, to: u8, port: u16) -> (Outcome, Option<String>) {
    let policies = PolicySet::of(view);
    let guards = [from, to].map(|it| policies.guard(&[identity(view, it)]));
    let parties = [from, to].map(|it| Party::Container(identity(view, it)));
    let [source, destination] = [0, 1].map(|index| End {
        guard: Some(&guards[index]),
        peer: Peer {
            party: &parties[index],
            address: Some([10, 0, 1, [from, to][index]].into()),
        },
    });
    let verdict = verdict(source, destination, Port::new(Protocol::Tcp, port));
    (verdict.outcome, verdict.policy_name())
}

#[test]
fn lists_combine_without_an_order() {
    let allow = "for:name=e3 allow-from:service=s1,port=80";
    for (policies, outcome, policy) in [
        (&[][..], Allowed, None),
        (&[allow], Allowed, Some("p0")),
        (
            &["for:name=e3 allow-from:service=s1,port=81"],
            Denied,
            Some("p0"),
        ),
        (
            &["for:name=e3 allow-from:service=s1,port=80/udp"],
            Denied,
            Some("p0"),
        ),
        (
            &["for:name=e3 allow-from:10.0.1.2,port=79-80"],
            Allowed,
            Some("p0"),
        ),
        (
            &["for:name=e3 allow-from:outside allow-from:hosts"],
            Denied,
            Some("p0"),
        ),
        (
            &["for:name=e3 allow-from:service=s1,label=tier"],
            Denied,
            Some("p0"),
        ),
        (&["for:name=e3 allow-to:none"], Allowed, None),
        (&["for:name=e3 deny-from:name=e4"], Allowed, None),
        (
            &["for:containers allow-from:none", allow],
            Allowed,
            Some("p1"),
        ),
        (
            &[allow, "for:network=n1 deny-from:containers"],
            Denied,
            Some("p1"),
        ),
        (
            &[allow, "for:service=s1 allow-to:name=e4"],
            Denied,
            Some("p1"),
        ),
        (&["for:name=e3 allow-from:none audit"], Audited, Some("p0")),
        (
            &["for:name=e3 allow-from:none audit", allow],
            Allowed,
            Some("p1"),
        ),
        (
            &[
                "for:name=e3 allow-from:none",
                "for:name=e3 allow-from:containers audit",
            ],
            Denied,
            Some("p0"),
        ),
        // The syntax of a later release.
        (
            &["for:name=e3 allow-from:dns=example.org"],
            Denied,
            Some("p0"),
        ),
    ] {
        let wanted = (outcome, policy.map(str::to_owned));
        assert_eq!(decide(&view(policies), 2, 3, 80), wanted, "{policies:?}");
    }
}

#[test]
fn missing_facts_never_open_anything() {
    let (own, other) = (
        digest(&labels(&[("app", "pay")])),
        digest(&labels(&[("app", "web")])),
    );
    let many = (0..=DIGEST_LABELS).map(|it| (it.to_string(), String::new()));
    let truncated = digest(&weft_model::Labels::from_iter(many));
    for (policy, digest, outcome) in [
        ("for:label=app=pay allow-to:none", None, Denied),
        ("for:label=app=pay allow-to:none", Some(&own), Denied),
        ("for:label=app=pay allow-to:none", Some(&other), Allowed),
        ("for:label=app=pay allow-to:none", Some(&truncated), Denied),
        (
            "for:label=app=pay allow-to:containers;for:containers allow-to:none",
            None,
            Denied,
        ),
        (
            "for:label=app=pay allow-to:containers;for:label=app allow-to:none",
            None,
            Denied,
        ),
        ("for:name=e3 allow-from:label=app", None, Denied),
        ("for:name=e3 allow-from:label=app", Some(&own), Allowed),
        ("for:name=e3 deny-from:stack=shop", None, Denied),
        (
            "for:name=alias allow-to:none",
            Some(&starting(&own)),
            Denied,
        ),
        ("for:name=alias allow-to:none", Some(&own), Allowed),
    ] {
        let mut view = view(&Vec::from_iter(policy.split(';')));
        let row = Endpoint {
            kind: EndpointKind::Docker {
                endpoint: "5".to_owned(),
            },
            labels: digest
                .iter()
                .map(|it| (LABEL_DIGEST.to_owned(), (*it).clone()))
                .collect(),
            ..samples::endpoint(5, 1, 1)
        };
        put_endpoint(&mut view, row);
        assert_eq!(decide(&view, 5, 3, 80).0, outcome, "{policy} {digest:?}");
    }
}

#[test]
fn label_means_the_service_of_its_stack_if_there_is_one() {
    let mut view = view(&[]);
    let db = Service {
        name: "shop_db".to_owned(),
        labels: labels(&[(LABEL_STACK, "shop"), ("weft.allow-from", "service=s1")]),
        ..samples::service(2, &[1])
    };
    put_service(&mut view, db);
    put_endpoint(&mut view, samples::member(3, 1, 3, 2));
    assert_eq!(
        decide(&view, 2, 3, 80),
        (Allowed, Some("service/shop_db".to_owned()))
    );
    let name = "shop_s1".to_owned();
    put_service(
        &mut view,
        Service {
            name,
            ..samples::service(3, &[1])
        },
    );
    put_endpoint(&mut view, samples::member(4, 1, 1, 3));
    assert_eq!(
        [2, 4].map(|from| decide(&view, from, 3, 80).0),
        [Denied, Allowed]
    );
}
