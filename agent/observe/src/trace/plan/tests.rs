use weft_model::{
    BackendState, Driver, EndpointId, NodeStatus, PublishMode, Role, Route, ServiceId,
};

use super::*;
use crate::trace::tests::{edit, host, plan, request, scope};

const N1: NetworkId = NetworkId::new([1; 10]);
const S1: ServiceId = ServiceId::new([1; 10]);

fn container(number: u8) -> EndpointId {
    EndpointId::new([number; 10])
}

/// Lists the networks and containers on each node of a plan.
fn places(scope: &Scope, plan: &TracePlan) -> String {
    let name = |place: &Place| match place {
        Place::Host | Place::Gateway => None,
        Place::Sandbox(id) => Some(scope.view.networks[id].name.clone()),
        Place::Container(id) => Some(scope.view.endpoints[id].name.clone()),
    };
    let nodes = plan.places.iter().map(|(node, places)| {
        assert!(places[0] == Place::Host && places.contains(&Place::Gateway));
        let names = [scope.name(*node)]
            .into_iter()
            .chain(places.iter().filter_map(name));
        Vec::from_iter(names).join(" ")
    });
    Vec::from_iter(nodes).join(", ")
}

#[track_caller]
fn assert_stops(scope: &Scope, command: &str, outcome: TraceOutcome, words: &str) {
    let Err(Stop::Verdict(verdict)) = TracePlan::new(scope, &request(command), Some(&[])) else {
        panic!("{command} has no verdict");
    };
    assert!(
        verdict.outcome == outcome && verdict.message.contains(words) && verdict.remedy.is_some(),
        "{command}: {verdict:?}"
    );
}

#[test]
fn destinations_select_target_and_places() {
    let scope = scope();
    for (command, target, wanted, explanation) in [
        (
            "e2 e3:80",
            "10.0.1.3:80",
            "h1 n1 e2, h3 n1 e3",
            "e3 is container e3 on network n1: 10.0.1.3, on h3.",
        ),
        (
            "e2 E3.n1:80",
            "10.0.1.3:80",
            "h1 n1 e2, h3 n1 e3",
            "is container e3",
        ),
        (
            "e2 10.0.1.3:53/udp",
            "10.0.1.3:53",
            "h1 n1 e2, h3 n1 e3",
            "is container e3",
        ),
        (
            "e2 s1:80",
            "10.0.1.201:80",
            "h1 n1 e2, h2 n1 e4",
            "s1 is service s1 on network n1: 10.0.1.201, 1 of 2 backends ready.",
        ),
        (
            "e2 tasks.s1:80",
            "10.0.1.4:80",
            "h1 n1 e2, h2 n1 e4",
            "is service s1",
        ),
        (
            "e2 192.0.2.1:443",
            "192.0.2.1:443",
            "h1 n1 e2",
            "is no address of a node",
        ),
        (
            "e2 h3:22",
            "198.18.0.3:22",
            "h1 n1 e2, h3",
            "is an address of node h3.",
        ),
        (
            "h1 h3:8080",
            "198.18.0.3:8080",
            "h1, h2 e4, h3",
            "Port 8080 leads to port 80 of service s1",
        ),
        (
            "h1 127.0.0.1:8080",
            "127.0.0.1:8080",
            "h1, h2 e4",
            "is an address of node h1.",
        ),
        (
            "192.0.2.9 h3:8080 --wait",
            "192.0.2.9:8080",
            "h2 e4, h3",
            "Port 8080 leads",
        ),
        (
            "192.0.2.9 s1:8080 --wait",
            "192.0.2.9:8080",
            "h1, h2 e4, h3",
            "Port 8080 leads",
        ),
        (
            "192.0.2.9 h3:8080/udp --wait",
            "192.0.2.9:8080",
            "h3",
            "weft does not publish port 8080/udp.",
        ),
    ] {
        let plan = plan(&scope, command);
        assert_eq!(
            (&*plan.target.to_string(), &*places(&scope, &plan)),
            (target, wanted),
            "{command}"
        );
        let said = plan.explanation.join(" ");
        assert!(said.contains(explanation), "{command}: {said}");
    }
}

#[test]
fn state_explains_failures_without_a_probe() {
    use TraceOutcome::{NoBackend, NoCommonNetwork, UnknownName};
    let scope = scope();
    for (command, outcome, words) in [
        ("e2 e6:80", NoCommonNetwork, "e2 is on n1, e6 on n2"),
        ("e2 10.0.2.6:80", NoCommonNetwork, "10.0.2.6 on n2"),
        ("h1 s1:80", NoCommonNetwork, "h1 is on no network"),
        ("e2 s2:80", NoBackend, "it has no container"),
        (
            "e2 10.0.1.99:80",
            UnknownName,
            "no container or service on network n1",
        ),
        ("e2 absent:80", UnknownName, "DNS does not resolve it"),
        ("e2 e3:80 --ipv6", UnknownName, "e3 has no IPv6 address"),
    ] {
        assert_stops(&scope, command, outcome, words);
    }
}

#[test]
fn settings_explain_failures_without_a_probe() {
    let mut scope = scope();
    edit(scope.view.services.get_mut(&S1)).ports[0].mode = PublishMode::Host;
    assert_stops(&scope, "h1 h3:8080", TraceOutcome::NoBackend, "mode=host");
    plan(&scope, "h1 h2:8080");
    edit(scope.view.endpoints.get_mut(&container(4))).weight = 0;
    assert_stops(
        &scope,
        "e2 s1:80",
        TraceOutcome::NoBackend,
        "are of weight 0 or unhealthy",
    );
    edit(scope.view.networks.get_mut(&N1)).driver = Driver::Bridge;
    assert_stops(
        &scope,
        "e2 e3:80",
        TraceOutcome::NoCommonNetwork,
        "does not connect hosts",
    );
}

#[test]
fn invalid_requests_are_refused() {
    let mut scope = scope();
    edit(scope.view.nodes.get_mut(&host(1))).role = Role::Worker;
    for (command, words) in [
        ("absent e3:80", "no container, service or node `absent`"),
        ("192.0.2.9 h1:8080", "add --wait"),
        ("e2 h1:8080 --wait", "is no IP address"),
        ("e2 e3", "invalid destination"),
        ("e2 0.0.0.0:80", "is no single host"),
        ("e2 224.0.0.1:80", "is no single host"),
        ("e3 e2:80", "a worker observes only its own"),
        ("192.0.2.9 h3:8080 --wait", "a worker observes only its own"),
    ] {
        let Err(Stop::Refused(error)) = TracePlan::new(&scope, &request(command), None) else {
            panic!("{command} is not refused");
        };
        assert!(error.message.contains(words), "{command}: {error}");
    }
}

#[test]
fn caller_resolves_external_names() {
    let scope = scope();
    let first = TracePlan::new(&scope, &request("e2 example.org:443"), None);
    assert!(matches!(first, Err(Stop::External(name)) if name == "example.org"));
    let found: [IpAddr; 2] = ["2001:db8::1", "192.0.2.1"].map(|ip| ip.parse().unwrap());
    for (command, wanted) in [
        ("e2 example.org:443", found[1]),
        ("e2 example.org:443 --ipv6", found[0]),
    ] {
        let plan = TracePlan::new(&scope, &request(command), Some(&found));
        assert_eq!(plan.ok().map(|plan| plan.target.ip()), Some(wanted));
    }
}

#[test]
fn route_leads_to_another_network() {
    let mut scope = scope();
    let route = Route {
        destination: "10.0.2.0/24".parse().unwrap(),
        via: [10, 0, 1, 3].into(),
    };
    edit(scope.view.networks.get_mut(&N1)).routes.push(route);
    assert_eq!(
        places(&scope, &plan(&scope, "e2 10.0.2.6:80")),
        "h1 n1 e2, h3 n1 e3"
    );
}

#[test]
fn backends_on_ready_nodes_come_first() {
    let mut scope = scope();
    edit(scope.view.endpoints.get_mut(&container(5))).backend = BackendState::Ready;
    edit(scope.view.nodes.get_mut(&host(2))).status = NodeStatus::Down;
    let plan = plan(&scope, "e2 tasks.s1:80");
    assert_eq!(plan.target.to_string(), "10.0.1.5:80");
    assert!(plan.explanation[0].ends_with("1 of 2 backends ready."));
}

#[test]
fn rules_cover_translated_ports_and_encryption() {
    let mut scope = scope();
    let spec = |scope: &Scope, command| plan(scope, command).spec(&scope.view, 7);
    let plain = spec(&scope, "e2 e3:80");
    assert!(matches!(plain.selector, Selector::Marked(7)) && !plain.encrypted);
    assert_eq!(
        (plain.ports, plain.tunnel_ports),
        ([80, 80], vec![4789, 4790])
    );
    edit(scope.view.networks.get_mut(&N1)).settings.encrypted = true;
    assert!(spec(&scope, "e2 e3:80").encrypted);
    for (source, wanted) in [(SourceMode::Preserve, false), (SourceMode::Snat, true)] {
        edit(scope.view.services.get_mut(&S1)).ports[0].source = source;
        let published = spec(&scope, "192.0.2.9 h1:8080 --wait");
        assert_eq!(published.ports, [8080, 80]);
        assert!(
            matches!(published.selector, Selector::Client { is_translated, .. } if is_translated == wanted)
        );
    }
}
