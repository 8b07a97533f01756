use std::sync::Arc;

use weft_model::{Change, LABEL_STACK, Service, SourceMode, samples};

use super::{labels, put_service, row, view};
use crate::mistakes::Reviewer;
use crate::review::{admit, admit_labels, review};
use crate::survey::Surveys;

#[test]
fn dry_run_names_endpoints_idle_selectors_and_closed_ports() {
    let mut view = view(&[]);
    let ports = vec![samples::PORT];
    put_service(
        &mut view,
        Service {
            ports,
            ..samples::service(1, &[1])
        },
    );
    let row = row(0, "for:service=s1 for:name=e3 allow-from:service=typo");
    let found = review(
        view,
        &Surveys::default(),
        row.id.0,
        Some(Change::Policy(Arc::new(row))),
    )
    .unwrap();
    assert_eq!(found.policy.endpoints, ["e2.n1", "e3.n1"]);
    assert_eq!(found.nodes.len(), 2);
    let warnings = Vec::from_iter(found.policy.warnings.iter().map(|it| &it.message));
    assert!(
        warnings[0].starts_with("service=typo matches no container"),
        "{warnings:?}"
    );
    assert!(
        warnings[1].starts_with("port 80/tcp of s1 is published"),
        "{warnings:?}"
    );
}

#[test]
fn unenforceable_policy_is_refused() {
    let mut view = view(&[]);
    let mut port = samples::PORT;
    port.source = SourceMode::Snat;
    put_service(
        &mut view,
        Service {
            ports: vec![port],
            ..samples::service(1, &[1])
        },
    );
    let admitted =
        |view: &_, peer: &str| admit(view, &row(0, &format!("for:service=s1 allow-from:{peer}")));
    assert!(
        admitted(&view, "192.0.2.0/24")
            .unwrap_err()
            .message
            .contains("source=snat")
    );
    for peer in ["192.0.2.0/24,port=81", "10.0.1.0/25", "outside"] {
        assert_eq!(admitted(&view, peer), Ok(()));
    }
}

#[test]
fn selector_that_can_never_match_is_refused() {
    let admitted = |peer: &str| {
        admit(
            &view(&[]),
            &row(0, &format!("for:containers allow-from:{peer}")),
        )
    };
    for peer in [
        "service=a,service=b",
        "stack=a,port=80,stack=b",
        "network=a,network=b",
        "label=k=a,label=k=b",
    ] {
        assert!(
            admitted(peer)
                .unwrap_err()
                .message
                .contains("can never match"),
            "{peer}"
        );
    }
    for peer in [
        "service=a,service=A",
        "name=a,name=b",
        "label=k,label=k=b",
        "own-stack,name=a",
    ] {
        assert_eq!(admitted(peer), Ok(()));
    }
}

#[test]
fn probable_mistakes_are_named() {
    for (list, wanted) in [
        (
            "allow-from:service=traefik",
            Some("the name is service=edge_traefik"),
        ),
        ("allow-from:name=e3,name=e4", Some("commas mean 'and'")),
        ("allow-from:127.0.0.1", Some("write hosts")),
        ("deny-to:10.0.0.0/8", Some("all containers on network n1")),
        // The service has no container.
        ("allow-from:service=edge_traefik", None),
        ("deny-to:10.0.1.0/25", None),
    ] {
        let mut view = view(&[&format!("for:name=e3 {list}")]);
        let (name, labels) = ("edge_traefik".to_owned(), labels(&[(LABEL_STACK, "edge")]));
        put_service(
            &mut view,
            Service {
                name,
                labels,
                ..samples::service(2, &[1])
            },
        );
        let found = Reviewer::new(&view).of_cluster(&Surveys::default());
        assert_eq!(
            found.len(),
            usize::from(wanted.is_some()),
            "{list}: {found:?}"
        );
        assert!(
            wanted.is_none_or(|text| found[0].to_string().contains(text)),
            "{found:?}"
        );
    }
}

#[test]
fn service_may_keep_the_labels_that_an_earlier_release_has_accepted() {
    let (mut view, labels) = (
        view(&[]),
        labels(&[("weft.allow-from", "service=a,service=b")]),
    );
    assert!(admit_labels(&view, "s1", &labels, &[]).is_err());
    put_service(
        &mut view,
        Service {
            labels: labels.clone(),
            ..samples::service(1, &[1])
        },
    );
    assert!(admit_labels(&view, "s1", &labels, &[]).is_ok());
}
