use super::*;
use crate::replay::POLICIES;
use crate::rows::Policy;

fn put(row: Policy) -> Command {
    Command::PutPolicy(Box::new(row))
}

#[test]
fn policies_need_their_protocol_and_follow_their_revision() {
    let mut pair = ReplicatedState::cluster();
    assert_eq!(pair.refused(put(policy(1, "db"))).0, RefusalKind::Conflict);
    pair.upgrade(POLICIES);
    pair.done(put(policy(1, "db")));
    assert!(
        pair.refused(put(policy(2, "DB")))
            .1
            .contains("already exists")
    );
    assert_eq!(pair.refused(put(policy(1, "db"))).0, RefusalKind::Outdated);

    let mut stored = (*pair.state.view().policies[&policy(1, "db").id]).clone();
    let copy: State = decode(&encode(&pair.state).unwrap()).unwrap();
    assert_eq!(*copy.view().policies[&stored.id], stored);
    stored.rules.deny_to = vec!["hosts".to_owned(); limits::POLICY_ENTRIES];
    assert!(pair.refused(put(stored.clone())).1.contains("too large"));

    pair.done(Command::RemovePolicy(stored.id));
    assert_eq!(pair.refused(put(stored)).0, RefusalKind::NotFound);
}
