use weft_model::Change;
use weft_model::samples::{member, network, service, view};

use super::*;
use crate::identity::tests::labels;

/// A service on network 1 that labels made.
fn made(number: u8, name: &str, set: Option<&str>, record: &str) -> Service {
    let mut all = vec![(LABEL_PORTS, record)];
    all.extend(set.map(|set| (REPLICA_SET, set)));
    Service {
        name: name.to_owned(),
        ports: ports(&Vec::from_iter(record.split(' '))),
        labels: labels(&all),
        ends_with_endpoints: true,
        ..service(number, &[1])
    }
}

fn wish(project: Option<&str>, name: &str, ports: &str) -> ServiceWish {
    ServiceWish {
        name: name.to_owned(),
        in_project: project.map(|project| format!("{project}_{name}")),
        ports: ports.split(' ').map(str::to_owned).collect(),
        replica_set: project.map(|project| format!("{project}/{name}")),
    }
}

/// Plans for a container on `networks`. Service 1 has a member for each value of `requests`.
fn plan<R>(
    services: &[Service],
    requests: &[&str],
    (wish, networks): (&ServiceWish, &[u8]),
    act: impl FnOnce(Planner<'_>) -> R,
) -> R {
    let mut view = view();
    view.cluster.as_mut().unwrap().protocol = 12;
    let members = (100..).zip(requests).map(|(number, ports)| Endpoint {
        labels: labels(&[(LABEL_PORTS, ports)]),
        ..member(number, 1, 2, 1)
    });
    let services = services
        .iter()
        .map(|row| Change::Service(Arc::new(row.clone())));
    let changes: Vec<Change> =
        { services.chain(members.map(|row| Change::Endpoint(Arc::new(row)))) }
            .chain([1, 2].map(|number| Change::Network(Arc::new(network(number)))))
            .collect();
    view.apply(99, &changes);
    act(Planner {
        view: &view,
        index: &EndpointIndex::of(&view),
        wish,
        networks: &networks.iter().map(|number| network(*number).id).collect(),
    })
}

fn chosen(services: &[Service], wish: &ServiceWish) -> String {
    plan(services, &[], (wish, &[1]), |planner| {
        match planner.choose() {
            Choice::Existing(service) => service.name.clone(),
            Choice::New(name) => format!("new {name}"),
        }
    })
}

fn change(
    service: &Service,
    requests: &[&str],
    container: (&ServiceWish, &[u8]),
    is_new: bool,
) -> Option<ServiceChange> {
    plan(
        std::slice::from_ref(service),
        requests,
        container,
        |planner| planner.change(&planner.view.services[&service.id], is_new),
    )
}

/// Returns the ports and the record after a container's change, if there is one.
fn published(
    service: &Service,
    requests: &[&str],
    own: &str,
    is_new: bool,
) -> Option<(Vec<PublishedPort>, String)> {
    let mut change = change(service, requests, (&wish(None, "web", own), &[1]), is_new)?;
    let ports = change.ports.unwrap_or(service.ports.clone());
    Some((ports, change.labels_add.remove(LABEL_PORTS).unwrap()))
}

#[test]
fn short_name_stays_unless_another_project_has_it() {
    let [shop, blog] = [("shop", "8081:80"), ("blog", "8082:80")]
        .map(|(project, port)| wish(Some(project), "web", port));
    let of_shop = made(1, "web", Some("shop/web"), "8080:80");
    let of_blog = made(2, "blog_web", Some("blog/web"), "8082:80");
    assert_eq!(chosen(&[], &shop), "new web");
    assert_eq!(chosen(std::slice::from_ref(&of_shop), &shop), "web");
    assert_eq!(chosen(&[of_shop], &blog), "new blog_web");
    // The replicas of a project stay together after the short name is free again.
    assert_eq!(chosen(&[of_blog], &blog), "blog_web");
}

#[test]
fn service_with_converted_name_is_found() {
    let old = [made(1, "my-web", None, "8080:80")];
    assert_eq!(chosen(&old, &wish(None, "my_web", "8080:80")), "my-web");
    assert_eq!(chosen(&old, &wish(None, "my_web", "8081:80")), "new my_web");
    let label = ServiceWish {
        name: "my-web".to_owned(),
        ..ServiceWish::default()
    };
    assert_eq!(chosen(&[made(1, "my_web", None, "80")], &label), "my_web");
}

#[test]
fn ports_follow_the_members() {
    let one = made(1, "web", None, "8080:80");
    let both = made(1, "web", None, "8080:80 8443:80");
    let of = |service: &Service| Some((service.ports.clone(), service.labels[LABEL_PORTS].clone()));
    assert_eq!(published(&one, &["8080:80"], "8080:80", true), None);
    assert_eq!(published(&one, &["8080:80"], "8443:80", true), of(&both));
    assert_eq!(published(&both, &["8443:80"], "8080:80", false), None);
    assert_eq!(published(&both, &["8080:80"], "8080:80", false), of(&one));
    // The newest container determines the target, and the older one does not take it back.
    let moved = made(1, "web", None, "8080:81");
    assert_eq!(published(&one, &["8080:80"], "8080:81", true), of(&moved));
    assert_eq!(published(&moved, &["8080:81"], "8080:80", false), None);
    assert_eq!(published(&moved, &[], "8080:80", false), of(&one));
}

#[test]
fn changes_of_an_operator_stay() {
    let changed = Service {
        ports: ports(&["9000:80"]),
        ..made(1, "web", None, "8080:80")
    };
    assert_eq!(published(&changed, &[], "8080:80", true), None);
    let (after, _) = published(&changed, &[], "8081:80", true).unwrap();
    assert_eq!(after, ports(&["9000:80", "8081:80"]));
    let by_hand = Service {
        ends_with_endpoints: false,
        ..changed
    };
    assert_eq!(published(&by_hand, &[], "8081:80", true), None);
}

#[test]
fn service_covers_the_networks_of_related_containers() {
    let (service, wish) = (
        made(1, "web", None, "8080:80"),
        wish(None, "web", "8080:80"),
    );
    let both = change(&service, &["8080:80"], (&wish, &[1, 2]), true).unwrap();
    assert_eq!(
        (both.networks_add, both.networks_remove),
        (vec![network(2).id], vec![])
    );
    assert_eq!(change(&service, &["8080:80"], (&wish, &[2]), true), None);
    let idle = change(&service, &[], (&wish, &[2]), true).unwrap();
    assert_eq!(idle.networks_remove, [network(1).id]);
}
