use clap::Parser;
use weft_api::types::samples::{a_node, a_status};

use super::*;
use crate::args::{Cli, Verb};

/// Report of a suitable host without weft.
pub(in crate::fleet) fn report() -> HostReport {
    HostReport {
        version: "0.6.0".into(),
        protocol: 15,
        addresses: vec!["192.0.2.1/24".parse().unwrap()],
        ..HostReport::default()
    }
}

/// Report of the node `id`, a manager in a cluster of managers.
pub(in crate::fleet) fn member(id: &str, nodes: &[&str]) -> HostReport {
    let mut status = a_status();
    status.node = Some(id.into());
    status.cluster = Some("c1".into());
    status.role = Some(Role::Manager);
    status.locked = false;
    status.managers.reachable = status.managers.total;
    status.applied = status.revision;
    let node = |id: &&str| Node {
        id: (*id).into(),
        name: (*id).into(),
        role: Role::Manager,
        ..a_node()
    };
    HostReport {
        status: Some(status),
        nodes: nodes.iter().map(node).collect(),
        ..report()
    }
}

pub(in crate::fleet) fn candidates(reports: &[HostReport]) -> Vec<Candidate<'_>> {
    let names = ["h1", "h2", "h3", "h4", "h5", "h6"];
    let hosts = names.iter().zip(reports).map(|(name, report)| Candidate {
        name,
        destination: name,
        clock_ahead_ms: report.now_ms,
        report,
    });
    hosts.collect()
}

/// The command `weft bootstrap` with these arguments.
pub(in crate::fleet) fn request(line: &str) -> Request {
    let words = ["weft", "bootstrap"].into_iter().chain(line.split(' '));
    let Verb::Bootstrap(args) = Cli::try_parse_from(words).unwrap().verb else {
        unreachable!()
    };
    Request {
        program: "weft".to_owned(),
        args,
        format: Default::default(),
    }
}

/// Plans for the reports of h1, h2, ...
fn planned(reports: Vec<HostReport>, line: &str) -> Result<Vec<Action>, Vec<String>> {
    let (hosts, request) = (candidates(&reports), &request(line));
    plan(&hosts, request).map_err(|problems| {
        let texts = problems.iter().map(|one| {
            let node = one.node.as_deref().unwrap_or("all");
            assert!(!one.remedy.is_empty());
            format!("{node}: {}; {}", one.message, one.remedy)
        });
        texts.collect()
    })
}

#[track_caller]
fn refused(reports: Vec<HostReport>, request: &str, says: &[&str]) {
    let found = planned(reports, request).unwrap_err();
    let fits = found
        .iter()
        .zip(says)
        .all(|(found, says)| found.contains(says));
    assert!(found.len() == says.len() && fits, "{found:?}");
}

const NEW: &str = "h1 h2";
const JOIN: &str = "--join h1 h2";
const MANAGER: Action = Action::Join(Role::Manager);
const WORKER: Action = Action::Join(Role::Worker);

#[test]
fn number_of_managers_depends_on_hosts() {
    let roles = |hosts, request| {
        let actions = planned(vec![report(); hosts], request).unwrap();
        assert_eq!(actions[0], Action::Create);
        1 + actions.iter().filter(|action| **action == MANAGER).count()
    };
    let default: Vec<usize> = (1..=6).map(|hosts| roles(hosts, NEW)).collect();
    assert_eq!(default, [1, 1, 3, 3, 5, 5]);
    assert_eq!(roles(4, "h1 --managers 1"), 1);
    let request = "h1 --managers 5";
    refused(vec![report(); 3], request, &["--managers 5 exceeds"]);
}

#[test]
fn repeated_command_continues() {
    let nodes = ["n1", "n2"];
    let (n1, n2) = (member("n1", &nodes), member("n2", &nodes));
    let none = NEW;
    let done = planned(vec![n1.clone(), n2.clone()], none).unwrap();
    assert_eq!(done, [Action::Keep; 2]);
    let rest = planned(vec![n1, report(), n2, report()], none).unwrap();
    assert_eq!(rest, [Action::Keep, MANAGER, Action::Keep, WORKER]);
}

#[test]
fn hosts_join_an_existing_cluster() {
    let large = || member("n1", &["n1", "n2", "n3"]);
    let joined = planned(vec![large(), report()], JOIN).unwrap();
    assert_eq!(joined, [Action::Keep, WORKER]);
    // Two managers would tolerate no failure.
    let single = || member("n1", &["n1"]);
    let joined = planned(vec![single(), report()], JOIN).unwrap();
    assert_eq!(joined, [Action::Keep, WORKER]);
    let joined = planned(vec![single(), report(), report()], JOIN).unwrap();
    assert_eq!(joined, [Action::Keep, MANAGER, MANAGER]);
    refused(
        vec![report(), report()],
        JOIN,
        &["h1: --join: this host is in no cluster"],
    );
    // Without --join, it may be the wrong cluster.
    let none = NEW;
    refused(
        vec![large(), report()],
        none,
        &[
            "with n2, which is not listed; to add the other hosts to that cluster, run: weft bootstrap h2 --join h1",
        ],
    );
    let mut other = member("n9", &["n9"]);
    other.status.as_mut().unwrap().cluster = Some("c9".into());
    refused(
        vec![large(), other],
        JOIN,
        &["h2: this host is in another cluster, c9"],
    );
}

#[test]
fn workers_are_promoted_on_request() {
    let nodes = ["n1", "n2", "n3"];
    let mut reports: Vec<HostReport> = nodes.iter().map(|id| member(id, &nodes)).collect();
    for report in &mut reports {
        report.nodes[1].role = Role::Worker;
        report.nodes[2].role = Role::Worker;
    }
    assert_eq!(planned(reports.clone(), NEW).unwrap(), [Action::Keep; 3]);
    let three = "h1 --managers 3";
    let promoted = planned(reports, three).unwrap();
    assert_eq!(promoted, [Action::Keep, Action::Promote, Action::Promote]);
}

#[test]
fn problems_of_all_hosts_are_listed() {
    let mut busy = report();
    let finding = Finding::new(Severity::Error, "port", "nc uses port 2377/udp", "stop nc");
    busy.findings.push(finding);
    let mut late = report();
    late.now_ms = -75_000;
    let mut packaged = report();
    packaged.is_packaged = true;
    refused(
        vec![report(), busy, report(), late, packaged],
        NEW,
        &[
            "h2: nc uses",
            "h5: a package maintains",
            "h4: the clock is 75 s behind",
        ],
    );
}

#[test]
fn worker_cannot_misstate_the_managers_view() {
    let nodes = ["n1", "n2", "n3"];
    let (mut worker, mut manager) = (member("n2;reboot", &["n2;reboot"]), member("n1", &nodes));
    worker.status.as_mut().unwrap().role = Some(Role::Worker);
    worker.nodes[0].role = Role::Worker;
    manager.nodes[1].role = Role::Worker;
    let actions = planned(vec![worker, manager], "--join h1 h2 --managers 3");
    assert_eq!(actions.unwrap(), [Action::Keep; 2]);
}
