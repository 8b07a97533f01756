use weft_api::types::samples::a_status;
use weft_api::types::{
    MissingRoute, NodePath, NodeStatus, PathFault, PathReport, ProtectionState, Subject,
    TestPackets,
};

use crate::checks::Facts;
use crate::checks::tests::{block, examine, healthy};

/// Returns the findings after a change of a healthy host, one line each.
fn found(change: impl FnOnce(&mut Facts)) -> Vec<String> {
    let mut facts = healthy();
    change(&mut facts);
    let findings = examine(&facts).into_iter();
    findings
        .map(|it| {
            format!(
                "{} {}: {}; {}",
                it.severity, it.check, it.message, it.remedy
            )
        })
        .collect()
}

#[track_caller]
fn finds_only(says: &[&str], change: impl FnOnce(&mut Facts)) {
    let found = found(change);
    assert_eq!(found.len(), 1, "{found:#?}");
    for part in says {
        assert!(found[0].contains(part), "{part:?} is not in {found:#?}");
    }
}

fn of_100(lost: u64) -> TestPackets {
    TestPackets { sent: 100, lost }
}

/// Adds the symptoms of a data path that does not work.
fn without_data_path(facts: &mut Facts) {
    let status = facts.status.as_mut().unwrap();
    status.encryption = a_status().encryption;
    let encryption = status.encryption.as_mut().unwrap();
    encryption.error = Some("failed".into());
    encryption.peers[0].state = ProtectionState::Blocked;
    status
        .problems
        .push(Subject::Encryption.not_programmed("failed").into());
}

#[test]
fn blocked_esp_port_has_a_direction() {
    for (arrives, returns, way) in [
        (false, true, "from h1 (192.0.2.1) to h2 (192.0.2.2)"),
        (true, false, "from h2 (192.0.2.2) to h1 (192.0.2.1)"),
        (false, false, "in both directions"),
    ] {
        let says = ["error encryption", way, "allow 4500/udp"];
        let (arrives, returns) = (Some(arrives), Some(returns));
        finds_only(&says, faulty(PathFault::Blocked { arrives, returns }));
    }
}

fn faulty(fault: PathFault) -> impl FnOnce(&mut Facts) {
    move |facts| {
        facts.diagnosis.paths.push(PathReport {
            is_port_open: false,
            node: facts.nodes[1].id.clone(),
            encrypted: true,
            port: 4500,
            fault,
            avoided: true,
        })
    }
}

#[test]
fn each_fault_has_its_remedy() {
    finds_only(
        &["warning packet-loss", "51 % of 100"],
        faulty(PathFault::Lossy(of_100(51))),
    );
    finds_only(
        &["error offload", "ping but no TCP", "ethtool -K"],
        faulty(PathFault::Lossy(of_100(100))),
    );
    finds_only(
        &["error mtu: full-sized ESP", "1408", "other backends"],
        faulty(PathFault::Narrow { mtu: 1408 }),
    );
}

#[test]
fn loss_is_tested_at_the_next_hop() {
    let found = found(|facts| {
        facts.status.as_mut().unwrap().paths.push(NodePath {
            from: "h1".into(),
            to: "h2".into(),
            address: "203.0.113.1:4500".parse().unwrap(),
            nat: vec!["h2".into()],
            encrypted: true,
            blocked: false,
            rtt_us: None,
            relay: None,
            forwarded_bytes: 0,
        });
        faulty(PathFault::Lossy(of_100(51)))(facts);
    });
    assert!(found[0].contains("-i 0.2 203.0.113.1'"), "{found:?}");
    assert!(!found[0].contains("ip neigh"), "{found:?}");
}

#[test]
fn remedies_name_all_possible_causes() {
    let says = ["error tunnel", "source ports below 1024", "other machine"];
    finds_only(&says, |facts| block(facts, None, None));
    let says = ["start the agent", "2377/udp", "route", "other machine"];
    finds_only(&says, |facts| facts.nodes[1].status = NodeStatus::Down);
}

#[test]
fn missing_route_replaces_its_symptoms() {
    let unrouted = |facts: &mut Facts, rejected_by: Option<&str>| {
        facts.diagnosis.missing_routes.push(MissingRoute {
            address: facts.nodes[1].data_path_addr,
            rejected_by: rejected_by.map(str::to_owned),
        });
    };
    let says = ["error route", "'ip route del blackhole 192.0.2.0/30'"];
    finds_only(&says, |facts| {
        facts.nodes[1].status = NodeStatus::Down;
        unrouted(facts, Some("blackhole 192.0.2.0/30"));
    });
    finds_only(&["no route to 192.0.2.2"], |facts| {
        block(facts, None, None);
        unrouted(facts, None);
    });
    assert_eq!(found(|facts| unrouted(facts, None)), [""; 0]);
}

#[test]
fn data_path_faults_replace_their_symptoms() {
    finds_only(&["error kernel-state"], without_data_path);
    finds_only(&["error port: charon uses port 4500/udp"], |facts| {
        without_data_path(facts);
        facts.diagnosis.esp_port_user = Some("charon".into());
    });
    finds_only(&["error data-plane", "'kill -KILL 77'"], |facts| {
        without_data_path(facts);
        let dns = facts.status.as_mut().unwrap().dns.as_mut().unwrap();
        dns.error = Some("timed out".into());
        facts.diagnosis.stalled_dataplane = Some(77);
    });
}

#[test]
fn open_port_is_not_blamed() {
    let blocked = faulty(PathFault::Blocked {
        arrives: Some(false),
        returns: Some(true),
    });
    finds_only(&["probes pass on 4500/udp", "weft trace"], |facts| {
        blocked(facts);
        facts.diagnosis.paths[0].is_port_open = true;
    });
}
