use std::borrow::Cow;
use std::collections::BTreeMap;

use weft_api::types::samples::{a_node, a_status};
use weft_api::types::{
    Advice, Cause, Certificate, Disk, DnsStatus, Managers, NodeStatus, PathFault, PathReport,
    Severity, Subject, TaskWarning, TunnelReport,
};
use weft_overlay::host::HostAddress;

use super::*;

fn web(allow_overlap: bool) -> Vec<AddressRange> {
    let subnets = ["10.0.1.0/24".parse().unwrap()].into_iter();
    Vec::from_iter(AddressRange::of("web", "overlay", allow_overlap, subnets))
}

pub(super) fn examine(facts: &Facts) -> Vec<Finding> {
    list(facts, own(facts))
}

fn address(ifname: &str, address: &str) -> HostAddress {
    HostAddress {
        ifname: ifname.to_owned(),
        ifindex: 1,
        address: address.parse().unwrap(),
        global: true,
        stable: true,
    }
}

/// h1, where the doctor runs, and h2, without any problem.
pub(super) fn healthy() -> Facts {
    let mut h1 = a_node();
    h1.narrow_paths.clear();
    h1.warnings.clear();
    let h2 = Node {
        id: "eeeeeeeeeeeeeeee".into(),
        name: "h2".into(),
        is_self: false,
        addr: "192.0.2.2:2377".parse().unwrap(),
        data_path_addr: "192.0.2.2".parse().unwrap(),
        tunnel_alias: None,
        ..h1.clone()
    };
    let mut status = a_status();
    status.features[0].present = true;
    status.problems.clear();
    status.encryption = None;
    status.certificate = Some(Certificate {
        not_after: 1_000_000,
        expires_in_s: 1000,
    });
    status.dns = Some(DnsStatus {
        serving: 1,
        failed: 0,
        upstreams: vec!["192.0.2.53".into()],
        error: None,
        queries: BTreeMap::new(),
        recent_failures: 0,
    });
    Facts {
        status: Some(status),
        nodes: vec![h1, h2],
        ranges: web(false),
        port_warnings: Vec::new(),
        host: HostFacts {
            addresses: vec![
                address("eth0", "192.0.2.1/24"),
                address("weft-gw", "10.0.1.0/24"),
            ],
            routes: vec!["192.0.2.0/24".parse().unwrap()],
            ..HostFacts::default()
        },
        files: FileFacts::default(),
        diagnosis: Diagnosis {
            tunnels: vec![TunnelReport {
                node: "eeeeeeeeeeeeeeee".into(),
                port: 4789,
                works: true,
                arrives: None,
                returns: None,
                clock_ahead_ms: Some(150),
                round_trips: None,
            }],
            ..Diagnosis::default()
        },
        now_s: 1_700_000_000,
    }
}

/// Returns the findings after a change of a healthy host: checks, nodes and messages.
fn found(change: impl FnOnce(&mut Facts)) -> Vec<(Cow<'static, str>, Option<String>, String)> {
    let mut facts = healthy();
    change(&mut facts);
    let findings = examine(&facts).into_iter();
    findings
        .inspect(|one| assert!(!one.remedy.is_empty(), "{one:?}"))
        .map(|one| (one.check, one.node, one.message))
        .collect()
}

#[track_caller]
fn finds(check: &str, node: Option<&str>, says: &str, change: impl FnOnce(&mut Facts)) {
    let found = found(change);
    let [(found_check, found_node, message)] = &found[..] else {
        panic!("{check}: {found:?}");
    };
    assert_eq!((&**found_check, found_node.as_deref()), (check, node));
    assert!(message.contains(says), "{message}");
}

fn in_status(change: impl FnOnce(&mut Status)) -> impl FnOnce(&mut Facts) {
    |facts| change(facts.status.as_mut().unwrap())
}

#[test]
fn healthy_host_has_no_findings() {
    assert_eq!(found(|_| {}), []);
}

#[test]
fn conntrack_is_reported_from_90_percent() {
    let with = |count, limit| {
        move |facts: &mut Facts| facts.files.conntrack = Some(ConntrackUsage { count, limit })
    };
    assert_eq!(found(with(899, 1000)), []);
    assert_eq!(found(with(899, 0)), []);
    finds("conntrack", None, "90 % full (900 of 1000", with(900, 1000));
}

#[test]
fn membership_is_checked() {
    let none = in_status(|status| status.node = None);
    finds("membership", None, "not in a cluster", none);
    let locked = in_status(|status| status.locked = true);
    finds("membership", None, "locked", locked);
    let lost = Managers {
        total: 3,
        reachable: 1,
        needed: 2,
    };
    let lost = in_status(move |status| status.managers = lost);
    finds("quorum", None, "1 of 3 managers", lost);
}

#[test]
fn host_is_checked() {
    let feature = in_status(|status| status.features[0].present = false);
    finds("kernel", None, "lacks vxlan", feature);
    let problem = Subject::Network("web".into())
        .not_programmed("no room")
        .into();
    let problem = in_status(|status| status.problems.push(problem));
    finds("kernel-state", None, "network web: no room", problem);
    finds(
        "neighbours",
        None,
        "neigh.default.gc_thresh3 is 1024",
        |facts| {
            facts.files.neighbours.push(SmallTable {
                setting: "net.ipv4.neigh.default.gc_thresh3".into(),
                limit: 1024,
                refused: 7,
            });
        },
    );
    finds("saved-ruleset", None, "nftables.conf", |facts| {
        facts.files.saved.push(SavedTables {
            file: "/etc/nftables.conf".into(),
            tables: ["weft".to_owned()].into(),
        });
    });
    let expired = in_status(|status| status.certificate.as_mut().unwrap().expires_in_s = -600);
    finds("certificate", None, "10 minutes ago", expired);
    let dead = in_status(|status| status.dns.as_mut().unwrap().recent_failures = 3);
    finds("resolver", None, "3 recent external DNS queries", dead);
}

#[test]
fn missing_ipv6_is_a_warning() {
    let mut facts = healthy();
    let status = facts.status.as_mut().unwrap();
    status.features[0].name = weft_overlay::IPV6.to_owned();
    status.features[0].present = false;
    let [found] = &examine(&facts)[..] else {
        panic!("one finding");
    };
    assert_eq!(
        (&*found.check, found.severity),
        ("kernel", Severity::Warning)
    );
}

#[test]
fn subnet_overlaps_with_host_are_found() {
    let says = "web overlaps with other addresses or routes of this host: 10.0.1.77/16 on tun0";
    finds("address-range", None, says, |facts| {
        facts.host.addresses.push(address("tun0", "10.0.1.77/16"));
    });
    finds("address-range", None, "route 10.0.0.0/8", |facts| {
        facts.host.routes.push("10.0.0.0/8".parse().unwrap());
    });
    let admitted = found(|facts| {
        facts.host.routes.push("10.0.0.0/8".parse().unwrap());
        facts.ranges = web(true);
    });
    assert_eq!(admitted, []);
    // A route into the network, added by the host's administrator.
    let routed = found(|facts| facts.host.routes.push("10.0.1.0/24".parse().unwrap()));
    assert_eq!(routed, []);
}

#[test]
fn other_nodes_are_examined() {
    let h2 = Some("h2");
    finds("control-port", h2, "192.0.2.2:2377", |facts| {
        facts.nodes[1].status = NodeStatus::Down;
    });
    finds("firewall", h2, "drops tunnels", |facts| {
        let line = "this host's firewall drops tunnels: chain in; allow them with: nft x; done";
        facts.nodes[1].obstacles.push(obstacle(line));
    });
    finds("mtu", h2, "path to h1 carries packets of 1400", |facts| {
        let h1 = facts.nodes[0].id.clone();
        facts.nodes[1].narrow_paths.insert(h1, 1400);
    });
    let same = "nodes h1 and h2 have the same address 192.0.2.1";
    finds("identity", None, same, |facts| {
        facts.nodes[1].data_path_addr = facts.nodes[0].data_path_addr;
    });
}

fn obstacle(line: &str) -> Warning {
    Warning::advised(None, &Advice::of_message(Cause::Firewall, line, None))
}

/// Lets the test of the plain tunnel to h2 fail.
pub(super) fn block(facts: &mut Facts, arrives: Option<bool>, returns: Option<bool>) {
    facts.diagnosis.paths.push(PathReport {
        is_port_open: false,
        node: facts.nodes[1].id.clone(),
        encrypted: false,
        port: 4789,
        fault: PathFault::Blocked { arrives, returns },
        avoided: false,
    });
}

#[test]
fn tunnels_and_clocks_are_checked() {
    let h2 = Some("h2");
    finds("tunnel", h2, "VXLAN packets (4789/udp)", |facts| {
        block(facts, None, None);
    });
    finds("clock", h2, "61 s behind this host's", |facts| {
        facts.diagnosis.tunnels[0].clock_ahead_ms = Some(-61_000);
    });
    // A clock that differs from the majority is reported as wrong.
    finds("clock", None, "61 s ahead of the clocks", |facts| {
        for name in ["h3", "h4"] {
            let id = name.to_owned();
            let (mut node, mut report) =
                (facts.nodes[1].clone(), facts.diagnosis.tunnels[0].clone());
            (node.id, node.name, report.node) = (id.clone(), id.clone(), id);
            node.data_path_addr = format!("192.0.2.{}", &name[1..]).parse().unwrap();
            report.clock_ahead_ms = Some(-61_000);
            facts.nodes.push(node);
            facts.diagnosis.tunnels.push(report);
        }
    });
    finds("certificate", h2, "expired 2 minutes ago", |facts| {
        facts.nodes[1].certificate_not_after = Some(facts.now_s - 120);
    });
    finds("disk", None, "20 MiB are free", |facts| {
        facts.diagnosis.disk = Some(Disk {
            path: "/var/lib/weft".into(),
            free: 20 << 20,
        });
    });
}

#[test]
fn lossy_direction_is_named() {
    let lost = |arrives, returns| move |facts: &mut Facts| block(facts, arrives, returns);
    let (yes, no) = (Some(true), Some(false));
    for (arrives, returns, says) in [
        (no, yes, "lost from h1 (192.0.2.1) to h2 (192.0.2.2)"),
        (yes, no, "lost from h2 (192.0.2.2) to h1 (192.0.2.1)"),
        (no, no, "in both directions"),
        (yes, yes, "in at least one direction"),
        (None, None, "in at least one direction"),
    ] {
        finds("tunnel", Some("h2"), says, lost(arrives, returns));
    }
}

#[test]
fn unrenewed_certificate_is_found_before_expiry() {
    let failing = in_status(|status| {
        status.certificate.as_mut().unwrap().expires_in_s = 600;
        status.problems.push(
            Subject::Certificate
                .fault(Cause::Certificate, "no manager responds", "start one")
                .into(),
        );
    });
    let says = "expires in 10 minutes: no manager responds";
    finds("certificate", None, says, failing);
}

#[test]
fn occupied_port_is_found() {
    finds("published-port", Some("h2"), "port 8080/tcp", |facts| {
        let advice = Advice::new(
            Cause::PublishedPort,
            "a program listens on port 8080/tcp",
            "end it",
        );
        facts.port_warnings = vec![Warning::advised(Some("h2".into()), &advice)];
    });
}

#[test]
fn errors_come_before_warnings() {
    let found = found(|facts| {
        facts.diagnosis.obstacles.push(obstacle("a; b"));
        facts.nodes[1].status = NodeStatus::Down;
        facts.nodes[1].obstacles.push(obstacle("c; d"));
    });
    let checks: Vec<&str> = found.iter().map(|(check, ..)| &**check).collect();
    assert_eq!(checks, ["control-port", "firewall", "firewall"]);
}

/// An error would stop `weft upgrade`.
#[test]
fn problem_of_tasks_is_only_a_warning() {
    let mut facts = healthy();
    let (service, message) = ("web".to_owned(), "update paused".to_owned());
    let tasks = facts.status.as_mut().unwrap().tasks.get_or_insert_default();
    tasks.warnings.push(TaskWarning { service, message });
    let [found] = examine(&facts).try_into().unwrap();
    assert_eq!((found.severity, &*found.check), (Severity::Warning, "task"));
    assert_eq!(found.message, "service web: update paused");
}

#[test]
fn remedy_of_a_firewall_follows_its_cause() {
    let mut facts = healthy();
    let advice = Advice::new(Cause::UnmanagedFirewall, "chain a; b drops", "run x");
    facts.nodes[1].warnings.push(advice.to_string());
    facts.nodes[1]
        .obstacles
        .push(Warning::advised(None, &advice));
    let [found] = examine(&facts).try_into().unwrap();
    assert_eq!(found.message, advice.reason);
    assert!(found.remedy.starts_with("run x; also add"), "{found:?}");
}

#[test]
fn reports_merge_with_own_findings() {
    let mut facts = healthy();
    let usage = ConntrackUsage { count: 9, limit: 9 };
    facts.files.conntrack = Some(usage);
    facts
        .diagnosis
        .reports
        .extend(usage.finding().map(|it| it.of("h2")));
    let [found] = examine(&facts).try_into().unwrap();
    assert_eq!(
        (found.node, found.nodes),
        (None, vec!["h1".into(), "h2".into()])
    );
    assert_eq!(local(&facts)[0].nodes, ["h1"]);
}

#[test]
fn stalled_process_explains_lost_esp_packets() {
    let mut facts = healthy();
    let report = |cause| Finding::caused(Severity::Error, cause, "", "").of("h2");
    facts.diagnosis.reports = vec![report(Cause::EspBlocked), report(Cause::DataplaneStalled)];
    assert_eq!(examine(&facts), [report(Cause::DataplaneStalled)]);
}
