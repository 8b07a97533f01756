//! Waits for conditions, and fails if a member reports a problem that does not exist.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft_model::cause::Cause;
use weft_model::{NodeId, Role, View};

use super::Cluster;

/// Interval between checks. The briefest problem lasts for several seconds.
const POLL: Duration = Duration::from_millis(250);
/// Time in which a cluster must recover from any fault that has ended.
const RECOVERY: Duration = Duration::from_secs(20);

impl Cluster {
    /// Advances the clock, and fails on any problem except a missing leader or a fault of the store. The latter includes
    /// a missed demotion. [`Self::settle`] requires that both end.
    pub async fn pass(&self, span: Duration) {
        let end = Instant::now() + span;
        while Instant::now() < end {
            sleep(POLL).await;
            for host in self.members() {
                let mut problems = self.agent(host).status().problems;
                problems.retain(|problem| {
                    !matches!(problem.advice.cause, Cause::NoLeader | Cause::Store)
                });
                assert!(problems.is_empty(), "h{host} reports {problems:?}");
            }
        }
    }

    /// Waits until a check passes, for at most this time.
    pub async fn within(&self, limit: Duration, check: impl Fn() -> Result<(), String>) {
        let deadline = Instant::now() + limit;
        while let Err(reason) = check() {
            assert!(Instant::now() < deadline, "after {limit:?}, {reason}");
            self.pass(POLL).await;
        }
    }

    /// Waits until the running members have one leader, equal views and no problem.
    pub async fn settle(&self) {
        self.within(RECOVERY, || self.check_settled()).await;
    }

    fn check_settled(&self) -> Result<(), String> {
        let leader = self.leader().ok_or("there is not exactly one leader")?;
        let view = self.agent(leader).stored_view();
        let managers: BTreeSet<NodeId> = self
            .with_role(Role::Manager)
            .into_iter()
            .map(|host| self.node(host))
            .collect();
        for host in self.members() {
            let agent = self.agent(host);
            let status = agent.status();
            let node = self.node(host);
            let row = view.nodes.get(&node).ok_or(format!("h{host} is no node"))?;
            let reason = if status.leader != Some(self.node(leader)) {
                format!("does not follow h{leader}")
            } else if agent.stored_view() != view {
                format!(
                    "differs from h{leader}: {}",
                    first_difference(&agent.stored_view(), &view)
                )
            } else if view.is_down(node) {
                "is down".to_owned()
            } else if managers.contains(&node) != (row.role == Role::Manager) {
                format!("is no {} yet", row.role)
            } else if status.managers.reachable != managers.len() {
                format!("counts {:?}", status.managers)
            } else if !status.problems.is_empty() {
                format!("reports {:?}", status.problems)
            } else {
                continue;
            };
            return Err(format!("h{host} {reason}"));
        }
        Ok(())
    }
}

/// Returns the first line in which two views differ.
fn first_difference(one: &View, other: &View) -> String {
    if one.revision != other.revision {
        return format!("revision {} instead of {}", one.revision, other.revision);
    }
    let [one, other] = [one, other].map(|view| format!("{view:#?}"));
    let mut lines = one.lines().zip(other.lines());
    let (found, expected) = lines
        .find(|(found, expected)| found != expected)
        .unwrap_or_default();
    format!("{} instead of {}", found.trim(), expected.trim())
}
