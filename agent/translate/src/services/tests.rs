use std::net::Ipv6Addr;
use std::sync::Arc;

use weft_model::samples::{client, member, node, service};
use weft_model::*;

use super::testing::{HERE, IndexedView, dirty, place, vip};
use super::*;

#[test]
fn container_balances_services_of_its_networks() {
    let known = IndexedView::of(
        &[service(1, &[1]), service(2, &[1, 2]), service(3, &[2])],
        &[client(2, 1, 1), member(3, 1, 2, 1), member(4, 1, 1, 2)],
    );
    let spec = known.spec(2);
    let keys: Vec<ServiceKey> = spec.keys().copied().collect();
    assert_eq!(keys, [key(vip(1, 1)), key(vip(1, 2))]);
    assert_eq!(known.backends(2, vip(1, 1)), [(3, 1)]);
    // The container is one of its own backends.
    assert_eq!(known.backends(4, vip(1, 2)), [(4, 1)]);
    // A container on two networks has one table.
    let mut known = known;
    let mut second = client(20, 2, 1);
    second.attachment.inode = 2;
    second.attachment.path = "/run/netns/two".to_owned();
    assert_eq!(known.put(second), dirty(&[], &[(1, 2)]));
    assert_eq!(known.spec(2).len(), 4);
    let container = container(&known.index, HERE, place(2)).unwrap();
    assert_eq!((container.endpoints.len(), container.netns.len()), (2, 2));
}

#[test]
fn dnsrr_service_has_no_vip() {
    let mut dns = service(1, &[1]);
    dns.mode = EndpointMode::DnsRr;
    dns.networks[0].vip = None;
    let known = IndexedView::of(&[dns], &[member(2, 1, 1, 1)]);
    let container = container(&known.index, HERE, place(2)).unwrap();
    assert!(!has_services(&known.index, &container));
    assert!(known.spec(2).is_empty());
}

#[test]
fn vip_uses_backend_addresses_of_its_family() {
    let v6 = |host| Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, host);
    let mut both = service(1, &[1]);
    both.networks[0].vip6 = Some(v6(0x201));
    let row = Endpoint {
        ipv6: Some(v6(3)),
        ..member(3, 1, 2, 1)
    };
    let mut known = IndexedView::of(&[both], &[client(2, 1, 1), row.clone()]);
    let vip6 = (vip(1, 1).0, IpAddr::from(v6(0x201)));
    for vip in [vip(1, 1), vip6] {
        let service = known.spec(2).remove(&key(vip)).unwrap();
        assert_eq!(service.check(&key(vip)), Ok(()));
        assert_eq!(known.backends(2, vip), [(3, 1)]);
    }
    let found = container(&known.index, HERE, place(2)).unwrap();
    let members = container_members(&known.view, &known.index, &found);
    assert_eq!(members[&key(vip6)], [v6(3).into()].into());
    // Flows to both addresses are removed.
    let departed = known
        .apply(&[Change::EndpointGone(row.id)])
        .departed
        .into_iter();
    let v4 = IpAddr::from([10, 0, 1, 3]);
    let through_vips = departed.filter(|((_, target), backend)| target != backend);
    assert!(through_vips.eq([(vip(1, 1), v4), (vip6, v6(3).into())]));
}

#[test]
fn ready_backends_get_traffic_by_weight() {
    let backend = |number, state, weight| Endpoint {
        backend: state,
        weight,
        ..member(number, 1, 2, 1)
    };
    let mut known = IndexedView::of(
        &[service(1, &[1])],
        &[
            client(2, 1, 1),
            backend(3, BackendState::Ready, 5),
            backend(4, BackendState::Starting, 5),
            backend(5, BackendState::Unhealthy, 5),
            backend(6, BackendState::Draining, 5),
            backend(7, BackendState::Ready, 0),
            member(8, 1, 3, 1),
        ],
    );
    let all = [(3, 5), (5, 0), (6, 0), (7, 0), (8, 1)];
    assert_eq!(known.backends(2, vip(1, 1)), all);
    let drained = Node {
        availability: Availability::Drain,
        ..node(3, 1500)
    };
    let touched = known.apply(&[Change::Node(Arc::new(drained.clone()))]);
    assert_eq!(touched, dirty(&[vip(1, 1)], &[]));
    assert_eq!(known.backends(2, vip(1, 1)).last(), Some(&(8, 0)));
    let down = Node {
        status: NodeStatus::Down,
        ..drained
    };
    known.apply(&[Change::Node(Arc::new(down))]);
    assert_eq!(known.backends(2, vip(1, 1)), all[..4]);
    known.apply(&[Change::NodeGone(NodeId::new([2; 10]))]);
    // Without backends, the address remains and refuses connections.
    assert_eq!(known.backends(2, vip(1, 1)), []);
}

#[test]
fn unreachable_nodes_are_the_last_resort() {
    let rows = [client(2, 1, 1), member(3, 1, 2, 1), member(4, 1, 3, 1)];
    let mut known = IndexedView::of(&[service(1, &[1])], &rows);
    let node = |number, encrypted| (NodeId::new([number; 10]), encrypted);
    for (avoided, backends) in [
        (vec![node(2, false)], &[(4, 1)][..]),
        (vec![node(2, false), node(3, false)], &[(3, 1), (4, 1)]),
        (vec![node(2, true), node(3, false)], &[(3, 1)]),
        (vec![], &[(3, 1), (4, 1)]),
    ] {
        let touched = known.index.avoid(avoided.into_iter().collect());
        assert_eq!(touched, dirty(&[vip(1, 1)], &[]));
        assert_eq!(known.backends(2, vip(1, 1)), backends);
    }
}

#[test]
fn clients_are_no_members() {
    let known = IndexedView::of(&[service(1, &[1])], &[client(2, 1, 1), member(3, 1, 2, 1)]);
    let has_members = [1, 2, 3].map(|number| known.index.has_members_on(NodeId::new([number; 10])));
    assert_eq!(has_members, [false, true, false]);
}

#[test]
fn down_nodes_are_the_last_resort() {
    let with = |backend, number, node| Endpoint {
        backend,
        ..member(number, 1, node, 1)
    };
    let rows = [
        client(2, 1, 1),
        with(BackendState::Ready, 3, 2),
        with(BackendState::Unhealthy, 4, 2),
        with(BackendState::Draining, 5, 2),
        with(BackendState::Ready, 6, 3),
    ];
    let mut known = IndexedView::of(&[service(1, &[1])], &rows);
    let used = |known: &IndexedView| -> Vec<bool> {
        let down = on_down_nodes(&known.view, &known.index);
        down.into_values().flat_map(BTreeMap::into_values).collect()
    };
    known.mark_down(2);
    assert_eq!(known.backends(2, vip(1, 1)), [(6, 1)]);
    // Each backend appears with its own address, and behind the virtual IP.
    assert_eq!(used(&known), [false; 6]);
    let touched = known.put(with(BackendState::Unhealthy, 6, 3));
    assert_eq!(touched, dirty(&[vip(1, 1)], &[]));
    assert_eq!(known.backends(2, vip(1, 1)), [(3, 1), (6, 0)]);
    assert_eq!(used(&known), [false, false, false, true, false, false]);
    known.put(with(BackendState::Ready, 6, 3));
    known.mark_down(3);
    assert_eq!(known.backends(2, vip(1, 1)), [(3, 1), (6, 1)]);
}

#[test]
fn schedulers_are_passed_on() {
    let with = |scheduler| {
        let mut service = service(1, &[1]);
        service.settings.scheduler = scheduler;
        let spec = IndexedView::of(&[service], &[client(2, 1, 1)]).spec(2);
        spec[&key(vip(1, 1))].scheduler
    };
    let cases = [
        (Scheduler::RoundRobin, lb::Scheduler::RoundRobin),
        (
            Scheduler::WeightedRoundRobin,
            lb::Scheduler::WeightedRoundRobin,
        ),
        (Scheduler::LeastConnections, lb::Scheduler::LeastConnections),
        (Scheduler::SourceHash, lb::Scheduler::SourceHash),
        (Scheduler::Maglev, lb::Scheduler::Maglev(MaglevSize::Medium)),
    ];
    for (wanted, made) in cases {
        assert_eq!(with(wanted), made);
    }
    assert_eq!(maglev_size(203), MaglevSize::Medium);
    assert_eq!(maglev_size(204), MaglevSize::Large);
}

#[test]
fn affinity_timeout_fits_the_table() {
    let longest = *limits::AFFINITY_TIMEOUTS_S.end();
    for timeout_s in [300, longest] {
        let mut service = service(1, &[1]);
        service.settings.affinity = Some(Affinity { timeout_s });
        let spec = IndexedView::of(&[service], &[client(2, 1, 1)]).spec(2);
        let (key, service) = spec.first_key_value().unwrap();
        assert_eq!(
            service.affinity,
            Some(lb::Affinity::new(Duration::from_secs(timeout_s.into())))
        );
        assert_eq!(service.check(key), Ok(()));
    }
}

#[test]
fn change_affects_its_vips_and_containers() {
    let mut known = IndexedView::of(
        &[service(1, &[1, 2]), service(2, &[1])],
        &[client(2, 1, 1), member(3, 1, 2, 1)],
    );
    let mut state = member(3, 1, 2, 1);
    state.backend = BackendState::Draining;
    assert_eq!(known.put(state.clone()), dirty(&[vip(1, 1)], &[]));
    state.labels = Labels::from([("a".to_owned(), "b".to_owned())]);
    assert!(known.put(state).is_clean());
    let gone = Change::EndpointGone(EndpointId::new([3; 10]));
    let address = IpAddr::from([10, 0, 1, 3]);
    let touched = ServicesDirty {
        departed: [(vip(1, 1), address), ((vip(1, 1).0, address), address)].into(),
        ..dirty(&[vip(1, 1)], &[(2, 3)])
    };
    assert_eq!(known.apply(&[gone]), touched);
    let moved = Change::Service(Arc::new(service(1, &[2])));
    assert_eq!(known.apply(&[moved]), dirty(&[vip(1, 1), vip(2, 1)], &[]));
    assert_eq!(known.spec(2).len(), 1);
    let gone = Change::ServiceGone(ServiceId::new([2; 10]));
    assert_eq!(known.apply(&[gone]), dirty(&[vip(1, 2)], &[]));
    let container = container(&known.index, HERE, place(2)).unwrap();
    assert!(!has_services(&known.index, &container));
    // Another service may get the address immediately.
    let mut heir = service(3, &[1]);
    heir.networks[0].vip = service(2, &[1]).networks[0].vip;
    known.apply(&[Change::Service(Arc::new(heir))]);
    assert!(known.spec(2).contains_key(&key(vip(1, 2))));
}

#[test]
fn backend_departs_when_service_drops_it() {
    let mut known = IndexedView::of(
        &[service(1, &[1]), service(2, &[1])],
        &[client(2, 1, 1), member(3, 1, 2, 1)],
    );
    let address = IpAddr::from([10, 0, 1, 3]);
    let departed = known.put(member(3, 1, 2, 2)).departed;
    assert_eq!(departed, [(vip(1, 1), address)].into());
    // A node that is down may return with all its flows.
    let down = Node {
        status: NodeStatus::Down,
        ..node(2, 1500)
    };
    let touched = known.apply(&[Change::Node(Arc::new(down))]);
    assert!(touched.departed.is_empty());
    assert_eq!(known.backends(2, vip(1, 2)), [(3, 1)]);
    let found = container(&known.index, HERE, place(2)).unwrap();
    let members = container_members(&known.view, &known.index, &found);
    assert_eq!(members[&key(vip(1, 2))], [address].into());
    assert!(members[&key(vip(1, 1))].is_empty());
    // An endpoint that leaves the service has departed, too.
    let departed = known.put(client(3, 1, 2)).departed;
    assert_eq!(departed, [(vip(1, 2), address)].into());
}

#[test]
fn updated_index_equals_rebuilt_index() {
    let mut known = IndexedView::of(
        &[service(1, &[1, 2]), service(2, &[1])],
        &[client(2, 1, 1), member(3, 1, 2, 1), member(4, 2, 1, 1)],
    );
    known.put(member(3, 1, 3, 2));
    known.apply(&[Change::EndpointGone(EndpointId::new([4; 10]))]);
    known.apply(&[Change::ServiceGone(ServiceId::new([1; 10]))]);
    assert_eq!(
        format!("{:?}", known.index),
        format!("{:?}", ServiceIndex::of(&known.view))
    );
}

#[test]
fn container_of_earlier_boot_is_ignored() {
    let mut old = client(2, 1, 1);
    old.attachment.boot_id = "an earlier one".to_owned();
    let known = IndexedView::of(&[service(1, &[1])], &[old]);
    assert_eq!(container(&known.index, HERE, place(2)), None);
    assert_eq!(container(&known.index, HERE, place(9)), None);
}

#[test]
fn first_overlapping_network_gets_address() {
    let mut other = service(2, &[2]);
    other.networks[0].vip = service(1, &[1]).networks[0].vip;
    let mut second = client(5, 2, 1);
    second.attachment.inode = 2;
    let known = IndexedView::of(
        &[service(1, &[1]), other],
        &[client(2, 1, 1), second, member(3, 1, 2, 1)],
    );
    assert_eq!(known.backends(2, vip(1, 1)), [(3, 1)]);
    let found = container(&known.index, HERE, place(2)).unwrap();
    let of_second = (NetworkId::new([2; 10]), vip(1, 1).1);
    let one = container_service(&known.view, &known.index, &found, of_second);
    assert_eq!(one, known.spec(2));
}

#[test]
fn backends_without_health_check_are_ready() {
    let starting = |number, on, of| Endpoint {
        backend: BackendState::Starting,
        ..member(number, 1, on, of)
    };
    let mut checked = service(2, &[1]);
    checked.settings.health = Some(HealthCheck {
        probe: Probe::Tcp { port: 80 },
        interval_ms: 1000,
        timeout_ms: 1000,
        retries: 3,
    });
    let mut old = starting(6, 1, 1);
    old.attachment.boot_id = String::new();
    let mut known = IndexedView::of(
        &[service(1, &[1]), checked],
        &[
            starting(2, 1, 1),
            starting(3, 1, 2),
            starting(4, 2, 1),
            member(5, 1, 1, 1),
            old,
        ],
    );
    let ready = |known: &IndexedView| -> Vec<EndpointId> {
        ready_once_there(&known.view, &known.index, HERE)
            .map(|row| row.id)
            .collect()
    };
    assert_eq!(ready(&known), [EndpointId::new([2; 10])]);
    known.put(member(2, 1, 1, 1));
    assert_eq!(ready(&known), []);
    // The endpoint had failed a health check that no longer exists.
    known.put(Endpoint {
        backend: BackendState::Unhealthy,
        ..member(3, 1, 1, 2)
    });
    assert_eq!(ready(&known), []);
    known.apply(&[Change::Service(Arc::new(service(2, &[1])))]);
    assert_eq!(ready(&known), [EndpointId::new([3; 10])]);
}
