use std::sync::Arc;

use weft_model::{Node, Protocol, samples};
use weft_raft::control::state_of_backup;

use super::*;

fn messages(changes: &RuleChanges) -> Vec<String> {
    let findings = changes.findings().into_iter();
    findings.map(|finding| finding.message).collect()
}

#[test]
fn only_old_objects_are_listed() {
    let changes = |backup: &[u8]| {
        let state = state_of_backup(backup).unwrap();
        RuleChanges::of(state.view(), state.workloads())
    };
    let new = changes(include_bytes!(
        "../../../../../raft/testdata/protocol-14/cluster.backup"
    ));
    assert_eq!(new, RuleChanges::default());
    let old = changes(include_bytes!(
        "../../../../../raft/testdata/protocol-13/cluster.backup"
    ));
    assert_eq!((old.policies.len(), old.labelled.len()), (1, 1), "{old:?}");
    assert!(
        messages(&old)
            .iter()
            .all(|it| it.contains("will be enforced"))
    );
    assert!(!old.needs_esp);
}

#[test]
fn esp_is_needed_unless_the_operator_has_chosen_never() {
    let needs = |mode, address: &str, stage| {
        let mut view = samples::view();
        view.cluster.as_mut().unwrap().encryption.mode = mode;
        let node = Node {
            data_path_addr: address.parse().unwrap(),
            ..samples::node(9, 1500)
        };
        view.nodes.insert(node.id, Arc::new(node));
        let mut service = samples::service(1, &[1]);
        service
            .encrypted_ports
            .insert((Protocol::Tcp, 8080, None), stage);
        view.services.insert(service.id, Arc::new(service));
        let changes = RuleChanges::of(&view, &Workloads::default());
        (changes.needs_esp, messages(&changes).len())
    };
    use EncryptionStage::{Complete, Pending};
    let never = Some(EncryptionMode::Never);
    assert_eq!(needs(None, "198.18.0.9", Complete), (false, 0));
    assert_eq!(needs(None, "192.0.2.9", Complete), (true, 1));
    assert_eq!(needs(never, "192.0.2.9", Complete), (false, 0));
    assert_eq!(needs(None, "198.18.0.9", Pending), (true, 1));
    assert_eq!(needs(never, "198.18.0.9", Pending), (false, 1));
}
