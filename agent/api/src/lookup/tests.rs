use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use weft_model::{
    Attachment, Availability, BackendState, Driver, EndpointId, EndpointKind, EndpointMode, Id,
    MacAddr, NetworkId, NodeStatus, Role, Scheduler, ServiceSettings, Vni,
};

use super::*;
use crate::types::ErrorCode;

fn view() -> View {
    let mut view = View::default();
    for (byte, name) in [(1, "h1"), (2, "h2")] {
        let node = a_node(byte, name);
        view.nodes.insert(node.id, Arc::new(node));
    }
    for (byte, name) in [(10, "web"), (11, "db")] {
        let network = a_network(byte, name);
        view.networks.insert(network.id, Arc::new(network));
    }
    for (byte, name, network) in [(20, "api", 10), (21, "api", 11), (22, "cache", 11)] {
        let endpoint = an_endpoint(byte, name, network);
        view.endpoints.insert(endpoint.id, Arc::new(endpoint));
    }
    for (byte, name) in [(30, "front"), (31, "back")] {
        let service = a_service(byte, name);
        view.services.insert(service.id, Arc::new(service));
    }
    view
}

#[test]
fn object_is_found_by_name() {
    let view = view();
    assert_eq!(node(&view, None, "h2").unwrap().name, "h2");
    assert_eq!(node(&view, None, "H2").unwrap().name, "h2");
    assert_eq!(network(&view, "db").unwrap().name, "db");
    assert_eq!(endpoint(&view, "cache").unwrap().name, "cache");
    assert_eq!(service(&view, "back").unwrap().name, "back");
}

#[test]
fn names_are_found_without_case() {
    let view = view();
    assert_eq!(network(&view, "DB").unwrap().name, "db");
    assert_eq!(service(&view, "Back").unwrap().name, "back");
    for wanted in ["Cache", "CACHE.Db"] {
        assert_eq!(endpoint(&view, wanted).unwrap().name, "cache");
    }
}

#[test]
fn converted_name_is_the_last_choice() {
    let mut view = view();
    let row = a_service(32, "My_web");
    view.services.insert(row.id, Arc::new(row));
    assert_eq!(service(&view, "my-web").unwrap().name, "My_web");
    for (byte, name) in [(23, "shop_db"), (24, "shop-db")] {
        let row = an_endpoint(byte, name, 10);
        view.endpoints.insert(row.id, Arc::new(row));
        for wanted in ["shop-db", "shop-db.web"] {
            assert_eq!(endpoint(&view, wanted).unwrap().name, name);
        }
    }
}

#[test]
fn service_members_are_its_endpoints() {
    let mut view = view();
    let front = service(&view, "front").unwrap().id;
    assert_eq!(members(&view, front).count(), 0);
    for byte in [20, 22] {
        let mut member = an_endpoint(byte, "m", 10);
        member.service = Some(front);
        view.endpoints.insert(member.id, Arc::new(member));
    }
    let found: Vec<EndpointId> = members(&view, front).map(|row| row.id).collect();
    assert_eq!(found, [20, 22].map(|byte| EndpointId::new([byte; Id::LEN])));
}

#[test]
fn object_is_found_by_id_prefix() {
    let view = view();
    let id = NodeId::new([1; Id::LEN]).to_string();
    assert_eq!(node(&view, None, &id).unwrap().name, "h1");
    assert_eq!(node(&view, None, &id[..MIN_PREFIX]).unwrap().name, "h1");
    assert_eq!(
        node(&view, None, &id[..MIN_PREFIX - 1]).unwrap_err().code,
        ErrorCode::NotFound
    );
    let id = EndpointId::new([22; Id::LEN]).to_string();
    assert_eq!(endpoint(&view, &id[..6]).unwrap().name, "cache");
    let id = ServiceId::new([30; Id::LEN]).to_string();
    assert_eq!(service(&view, &id[..MIN_PREFIX]).unwrap().name, "front");
    assert_eq!(
        service(&view, "nowhere").unwrap_err().code,
        ErrorCode::NotFound
    );
}

#[test]
fn self_is_the_node_that_answers() {
    let view = view();
    let this = NodeId::new([2; Id::LEN]);
    assert_eq!(node(&view, Some(this), "self").unwrap().name, "h2");
    assert_eq!(
        node(&view, None, "self").unwrap_err().code,
        ErrorCode::NotFound
    );
}

#[test]
fn name_takes_precedence_over_id_prefix() {
    let mut view = view();
    let prefix = NetworkId::new([10; Id::LEN]).to_string()[..5].to_owned();
    let taken = a_network(12, &prefix);
    view.networks.insert(taken.id, Arc::new(taken));
    assert_eq!(
        network(&view, &prefix).unwrap().id,
        NetworkId::new([12; Id::LEN])
    );
}

#[test]
fn ambiguous_endpoint_name_lists_candidates() {
    let view = view();
    let error = endpoint(&view, "api").unwrap_err();
    assert_eq!(error.code, ErrorCode::Invalid);
    assert_eq!(
        error.message,
        "`api` is ambiguous; it matches 2: api.web, api.db"
    );
    assert_eq!(
        endpoint(&view, "api.db").unwrap().network,
        NetworkId::new([11; Id::LEN])
    );
    assert_eq!(
        endpoint(&view, "api.nowhere").unwrap_err().code,
        ErrorCode::NotFound
    );
}

#[test]
fn ambiguous_id_prefix_lists_candidates() {
    let mut view = View::default();
    for last in 0..8 {
        let mut node = a_node(7, &format!("n{last}"));
        let mut bytes = [7; Id::LEN];
        bytes[9] = last;
        node.id = NodeId::new(bytes);
        view.nodes.insert(node.id, Arc::new(node));
    }
    let prefix = NodeId::new([7; Id::LEN]).to_string()[..4].to_owned();
    let error = node(&view, None, &prefix).unwrap_err();
    assert!(error.message.contains("matches 8"), "{error}");
    assert!(error.message.ends_with("and 3 more"), "{error}");
}

fn a_node(byte: u8, name: &str) -> Node {
    Node {
        id: NodeId::new([byte; Id::LEN]),
        name: name.to_owned(),
        role: Role::Manager,
        raft_id: u64::from(byte),
        addr: "192.0.2.1:2377".parse().unwrap(),
        data_path_addr: "192.0.2.1".parse().unwrap(),
        underlay_mtu: 1500,
        host_routes: Vec::new(),
        ingress: None,
        availability: Availability::Active,
        status: NodeStatus::Ready,
        labels: BTreeMap::new(),
        version: "0.1.0".to_owned(),
        revision: 1,
        addresses: Vec::new(),
        notices: Vec::new(),
        paths: BTreeMap::new(),
        certificate: None,
        protocol: 0,
        listeners: Vec::new(),
        demoted: 0,
        created_ms: 0,
        updated_ms: 0,
        links: Default::default(),
        port_encryption: Default::default(),
        task_ports: Default::default(),
        swarm: Default::default(),
        surroundings: Vec::new(),
        interfaces: BTreeMap::new(),
        readiness: Default::default(),
        dns_name: None,
        is_isolated: false,
        site: Default::default(),
    }
}

fn a_network(byte: u8, name: &str) -> Network {
    Network {
        id: NetworkId::new([byte; Id::LEN]),
        name: name.to_owned(),
        driver: Driver::Overlay,
        vni: Some(Vni::FIRST),
        subnets: Vec::new(),
        routes: Vec::new(),
        aux_addresses: BTreeMap::new(),
        mtu: None,
        settings: Default::default(),
        ingress: false,
        allow_overlap: false,
        grows: None,
        created_ms: 0,
        labels: BTreeMap::new(),
        revision: 1,
    }
}

fn a_service(byte: u8, name: &str) -> Service {
    Service {
        id: ServiceId::new([byte; Id::LEN]),
        name: name.to_owned(),
        networks: Vec::new(),
        ports: Vec::new(),
        mode: EndpointMode::Vip,
        settings: ServiceSettings {
            scheduler: Scheduler::RoundRobin,
            affinity: None,
            drain_timeout_ms: 0,
            idle_timeout_s: None,
            health: None,
        },
        labels: BTreeMap::new(),
        revision: 1,
        ends_with_endpoints: false,
        mesh_ports: Default::default(),
        encrypted_ports: Default::default(),
    }
}

fn an_endpoint(byte: u8, name: &str, network: u8) -> Endpoint {
    let ipv4 = Ipv4Addr::new(10, 0, 1, byte);
    Endpoint {
        id: EndpointId::new([byte; Id::LEN]),
        name: name.to_owned(),
        network: NetworkId::new([network; Id::LEN]),
        node: NodeId::new([1; Id::LEN]),
        ipv4: Some(ipv4),
        ipv6: None,
        mac: MacAddr::from_ipv4(ipv4),
        ifname: "eth0".to_owned(),
        aliases: Vec::new(),
        labels: BTreeMap::new(),
        attachment: Attachment {
            path: "/proc/1/ns/net".to_owned(),
            device: 4,
            inode: 1,
            boot_id: String::new(),
        },
        kind: EndpointKind::Attached,
        service: None,
        weight: 1,
        backend: BackendState::Starting,
        hold: None,
        revision: 1,
    }
}

/// Adds the endpoint of task `id` in slot `web.1`.
fn add_task(view: &mut View, byte: u8, id: &str, network: u8) -> EndpointId {
    let mut row = an_endpoint(byte, &format!("web-1-{id}"), network);
    row.kind = EndpointKind::Docker {
        endpoint: String::new(),
    };
    row.labels.insert(LABEL_TASK.to_owned(), id.to_owned());
    row.aliases = vec![format!("web.1.{id}")];
    row.backend = BackendState::Ready;
    row.revision = byte.into();
    let id = row.id;
    view.endpoints.insert(id, Arc::new(row));
    id
}

#[test]
fn task_is_found_by_its_slot() {
    let mut view = view();
    let on_web = add_task(&mut view, 40, "old", 10);
    for name in [
        "web.1",
        "WEB.1",
        "web.1.web",
        "web.1.old",
        "web-1-old",
        "web-1-old.web",
    ] {
        assert_eq!(endpoint(&view, name).unwrap().id, on_web, "{name}");
    }
    for name in ["web.2", "web.1.db", "web.1.other", "web"] {
        assert_eq!(
            container(&view, name).unwrap_err().code,
            ErrorCode::NotFound,
            "{name}"
        );
    }

    // A change must name the network.
    let on_db = add_task(&mut view, 41, "old", 11);
    let refusal = endpoint(&view, "web.1").unwrap_err();
    assert!(refusal.message.contains("web-1-old.db"), "{refusal}");
    assert_eq!(container(&view, "web.1").unwrap().id, on_db);
    assert_eq!(container(&view, "web.1.web").unwrap().id, on_web);

    // The ingress comes last, whatever its name.
    let db = view.networks.get_mut(&NetworkId::new([11; Id::LEN]));
    Arc::make_mut(db.unwrap()).ingress = true;
    assert_eq!(container(&view, "web.1").unwrap().id, on_web);
}

#[test]
fn slot_means_the_task_that_serves() {
    let mut view = view();
    let [old, new] = [(40, "old"), (41, "new")].map(|(byte, id)| add_task(&mut view, byte, id, 10));
    assert_eq!(endpoint(&view, "web.1").unwrap().id, new);
    Arc::make_mut(view.endpoints.get_mut(&new).unwrap()).backend = BackendState::Starting;
    assert_eq!(endpoint(&view, "web.1").unwrap().id, old);

    let mut lost = a_node(3, "h3");
    lost.status = NodeStatus::Down;
    Arc::make_mut(view.endpoints.get_mut(&old).unwrap()).node = lost.id;
    view.nodes.insert(lost.id, Arc::new(lost));
    assert_eq!(endpoint(&view, "web.1").unwrap().id, new);
    assert_eq!(endpoint(&view, "web.1.old").unwrap().id, old);
}
