//! Decides from their reports which nodes are down or ready again.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use weft_model::{NodeId, NodeStatus, Role, View};

use super::congestion::Congestion;
use super::{LeadershipTerm, NodeReport, READY_AFTER};
use crate::control::running::{TURN, paced};

/// Returns the nodes whose status must change.
pub(super) fn judge(
    view: &View,
    table: &mut BTreeMap<NodeId, NodeReport>,
    congestion: &Congestion,
    leading: LeadershipTerm,
    (now, detection): (Instant, Duration),
) -> Vec<(NodeId, NodeStatus)> {
    // The other nodes must first learn of the new leader, some through another manager than before.
    let recovery = moving(detection, table.len());
    let grace = now.duration_since(leading.since) < recovery;
    table.retain(|node, _| view.nodes.contains_key(node));
    let mut verdicts = Vec::new();
    for node in view.nodes.values() {
        let silent = is_silent(table, node.id, now, detection);
        let known = table
            .entry(node.id)
            .or_insert_with(|| NodeReport::nothing_of(node.id, now));
        if silent {
            known.in_a_row = 0;
        }
        let silence = now.duration_since(known.at);
        let is_excused =
            node.role == Role::Worker && congestion.excuses(silence, now, (detection, recovery));
        let grace = is_excused || grace && leading.former != Some(node.id);
        match node.status {
            NodeStatus::Ready if silent && !grace => {
                verdicts.push((node.id, NodeStatus::Down));
            }
            NodeStatus::Down if known.in_a_row >= READY_AFTER => {
                verdicts.push((node.id, NodeStatus::Ready));
            }
            NodeStatus::Ready | NodeStatus::Down => {}
        }
    }
    verdicts
}

/// Returns whether a node's reports have been missing for too long. Followers of a failed manager get
/// more time, because they must first detect the failure and find another manager, which may be busy
/// with many others.
fn is_silent(
    table: &BTreeMap<NodeId, NodeReport>,
    node: NodeId,
    now: Instant,
    detection: Duration,
) -> bool {
    let Some(known) = table.get(&node) else {
        return false;
    };
    let manager = table.get(&known.via).filter(|_| known.via != node);
    let gone = manager.is_some_and(|manager| now.duration_since(manager.at) > detection / 2);
    let patience = match gone {
        true => moving(detection, table.len()),
        // Reports are sparser in large clusters.
        false => paced(detection, table.len()),
    };
    now.duration_since(known.at) > patience
}

/// Returns how long reports may be missing after a node's manager or the leader has failed, for a
/// cluster of `nodes` nodes.
fn moving(detection: Duration, nodes: usize) -> Duration {
    detection * 2 + TURN * nodes as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const DETECTION: Duration = Duration::from_secs(1);

    #[test]
    fn followers_have_time_to_reconnect() {
        let [manager, worker, other] = [1, 2, 3].map(|number| NodeId::new([number; 10]));
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let heard = |at, via| NodeReport {
            at,
            via,
            ..NodeReport::nothing_of(via, at)
        };
        let mut table = BTreeMap::from([
            (manager, heard(after(0), manager)),
            (worker, heard(after(0), manager)),
        ]);
        let silent = |table: &_, node, ms| is_silent(table, node, after(ms), DETECTION);
        assert!(!silent(&table, manager, 1000) && silent(&table, manager, 1001));
        assert!(!silent(&table, worker, 2004) && silent(&table, worker, 2005));
        // The manager is reachable, so the worker is silent.
        table.insert(manager, heard(after(900), manager));
        assert!(!silent(&table, worker, 1000) && silent(&table, worker, 1001));
        assert!(!silent(&table, other, 9000), "not known yet");
        let many = (0..1000_u16).map(|it| {
            NodeId::new(
                [&it.to_be_bytes()[..], &[9; 8]]
                    .concat()
                    .try_into()
                    .unwrap(),
            )
        });
        table.extend(many.map(|node| (node, heard(after(0), manager))));
        table.insert(manager, heard(after(1900), manager));
        assert!(!silent(&table, worker, 2000) && silent(&table, worker, 2001));
    }

    #[test]
    fn congestion_excuses_only_workers() {
        let mut view = View::default();
        let [manager, worker] = [(1, Role::Manager), (2, Role::Worker)].map(|(number, role)| {
            let mut node = weft_model::samples::node(number, 1500);
            node.role = role;
            let id = node.id;
            view.nodes.insert(id, node.into());
            id
        });
        let since = Instant::now();
        let now = since + DETECTION * 10;
        let down = |congestion: &Congestion| -> Vec<NodeId> {
            let table = [manager, worker].map(|id| (id, NodeReport::nothing_of(id, since)));
            let leading = LeadershipTerm {
                since,
                former: None,
            };
            let verdicts = judge(
                &view,
                &mut table.into(),
                congestion,
                leading,
                (now, DETECTION),
            );
            verdicts.into_iter().map(|(id, _)| id).collect()
        };
        let mut congestion = Congestion::default();
        assert_eq!(down(&congestion), [manager, worker]);
        (0..100).for_each(|_| congestion.hear(DETECTION, now, DETECTION));
        assert_eq!(down(&congestion), [manager]);
    }
}
