//! Explains why the control plane does not work, or is about to fail.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use weft_model::cause::{Cause, some_of};
use weft_model::fault::{Fault, SYNCHRONISE, Subject};
use weft_model::timing::Timing;
use weft_model::{NodeId, Role, View};
use weft_transport::CallError;

use super::running::{ActiveMembership, lock};
use crate::store::{FLUSHES_PER_WRITE, FlushTimes};
use crate::wire::Response;

/// Detection times for which a sighting is reported, which is longer than the interval of its probes.
const SIGHTING_LIFE: u32 = 3;
/// Lost changes that a status names. `weft settle` lists all of them.
const LOST_CHANGES_MAX: usize = 16;

/// An observation that expires unless it is repeated.
#[derive(Debug)]
pub(super) struct Sighting<T>(Mutex<Option<(T, Instant)>>);

impl<T> Default for Sighting<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Copy> Sighting<T> {
    pub(super) fn note(&self, what: T) {
        *lock(&self.0) = Some((what, Instant::now()));
    }

    pub(super) fn recent(&self, timing: &Timing) -> Option<T> {
        let (what, at) = (*lock(&self.0))?;
        (at.elapsed() < timing.detection * SIGHTING_LIFE).then_some(what)
    }
}

/// Signs that nodes disagree about the cluster, or do not reach each other.
#[derive(Debug, Default)]
pub(super) struct Sightings {
    /// A node on the other side of a split.
    pub(super) split: Sighting<NodeId>,
    /// A manager that does not know this node.
    pub(super) unknown_to: Sighting<NodeId>,
    /// Address of a node with a valid certificate that this leader does not know.
    pub(super) stranger: Sighting<SocketAddr>,
    /// A manager that did not answer a request for the leader.
    pub(super) unreached: Sighting<NodeId>,
    /// A manager that answered only another port in the last check.
    pub(super) stale_flow: Mutex<Option<NodeId>>,
    /// Nodes that answered their last probe with another certificate authority.
    pub(super) estranged: Mutex<BTreeSet<NodeId>>,
}

impl Sightings {
    /// Records whether a node has answered a probe with another certificate authority.
    pub(super) fn note_authority(&self, node: NodeId, answer: &Result<Response, CallError>) {
        let mut estranged = lock(&self.estranged);
        if matches!(answer, Err(CallError::OtherAuthority { .. })) {
            estranged.insert(node);
        } else {
            estranged.remove(&node);
        }
    }
}

impl ActiveMembership {
    pub(super) fn problems(&self) -> Vec<Fault> {
        let flushes = self
            .group()
            .map(|group| group.flush_times())
            .unwrap_or_default();
        let is_leaderless = self
            .leaderless_for()
            .is_some_and(|time| time > self.timing.settling());
        let causes = [
            self.split_problem(),
            self.unknown_problem(),
            self.authority_problem(),
            self.stale_port_problem(),
            self.hung_disk(&flushes),
            self.timing_problem(&flushes),
        ];
        let mut problems: Vec<_> = causes.into_iter().flatten().collect();
        if problems.is_empty() && is_leaderless {
            problems.extend(self.leader_problem());
        }
        problems.splice(..0, self.own_problems());
        problems.extend(self.stranger_problem());
        problems.extend(self.outdated_manager_problem());
        problems.extend(lock(&self.unsaved_certificate).iter().map(|reason| {
            Subject::Disk.fault(
                Cause::DiskFailing,
                format!("this node's renewed certificate is in memory only: {reason}"),
                "make the disk writable, and the agent saves it",
            )
        }));
        problems.extend(self.unkept_problem());
        problems.extend(self.hub.with_view(|view| lost_changes(view, self.node)));
        problems.extend(self.claims.unregistered().iter().map(|it| {
            let (name, reason) = (&it.endpoint.name, &it.reason);
            let missing = if it.is_attached { "service" } else { "network" };
            Subject::Registration.fault(Cause::Registration,
                format!("endpoint {name} has had no {missing} since the cluster was restored: {reason}"),
                "remove the conflicting object and the endpoint returns, or start its container anew",
            )
        }));
        problems
    }

    /// Returns the faults of this node's store, version, certificate, identity and clock.
    fn own_problems(&self) -> impl Iterator<Item = Fault> {
        let store = self.fault().map(|mut advice| {
            advice.reason.insert_str(0, "this manager does not vote: ");
            Subject::Store.with(advice)
        });
        let version = self.outdated.get().map(|why| {
            Subject::Version.fault(
                Cause::Version,
                format!("this host no longer receives the cluster's state: {why}"),
                crate::store::SAME_VERSION,
            )
        });
        let upgrade = self.hub.with_view(View::upgrade_delay);
        let upgrade = upgrade.map(|advice| Subject::Version.with(advice));
        let certificate = lock(&self.renewal_error).as_ref().map(|why| {
            Subject::Certificate.fault(
                Cause::Certificate,
                format!("cannot renew it, retrying: {why}"),
                "make a manager reachable from this host, \
                 and correct the clocks of both if they differ",
            )
        });
        let identity = self.copies.conflict(|addr| self.is_other_node(addr));
        let clock = self
            .transport
            .clock_doubt()
            .map(|why| Subject::Clock.fault(Cause::Clock, why, SYNCHRONISE));
        [store, version, upgrade, certificate, identity, clock]
            .into_iter()
            .flatten()
    }

    pub(super) fn node_called(&self, node: NodeId) -> String {
        self.name_of(node).unwrap_or_else(|| node.to_string())
    }

    fn split_problem(&self) -> Option<Fault> {
        let other = self.sightings.split.recent(&self.timing);
        let other = self.node_called(other.filter(|_| !self.is_left_behind())?);
        Some(Subject::Split.fault(Cause::Split,
            format!(
                "the cluster has split after a restore or --force-new-cluster: {other} continues it separately, \
                 and both sides may assign the same addresses"
            ),
            "choose the side to keep, then run 'weft leave --force' on each host of the other side and join it again",
        ))
    }

    fn unknown_problem(&self) -> Option<Fault> {
        let manager = self.sightings.unknown_to.recent(&self.timing);
        let manager = self.node_called(manager.filter(|_| !self.is_led())?);
        Some(Subject::Membership.fault(Cause::Membership,
            format!(
                "the cluster does not know this node: {manager} may have been restored to a state from before it \
                 joined, and may assign the addresses of its containers again"
            ),
            "run 'weft leave --force' here, join again, and restart the containers",
        ))
    }

    fn unkept_problem(&self) -> Option<Fault> {
        let reason = lock(&self.claims.unkept).clone()?;
        Some(Subject::Registration.fault(
            Cause::Registration,
            format!("this node does not follow the restored cluster, which cannot store its stricter settings: {reason}"),
            "upgrade or remove the older nodes, or run 'weft settle' on a manager",
        ))
    }

    fn authority_problem(&self) -> Option<Fault> {
        let mut estranged = lock(&self.sightings.estranged).clone();
        self.hub
            .with_view(|view| estranged.retain(|node| view.nodes.contains_key(node)));
        let names: BTreeSet<String> = estranged
            .into_iter()
            .map(|node| self.node_called(node))
            .collect();
        if names.is_empty() {
            return None;
        }
        let names = some_of(&names);
        let remedy = if self.is_led() {
            format!(
                "remove {names} with 'weft node rm --force'; then run 'weft leave --force' there, join again, and restart the containers"
            )
        } else {
            "run 'weft leave --force' here, join again, and restart the containers".to_owned()
        };
        Some(Subject::Membership.fault(
            Cause::Membership,
            format!("this node has another certificate authority than {names}, as after the restore of a backup from before 'weft ca --rotate'"),
            remedy,
        ))
    }

    fn outdated_manager_problem(&self) -> Option<Fault> {
        let mut managers = self.managers().into_iter().map(|(node, _)| node);
        let manager = managers.find(|node| {
            self.peers
                .of(*node)
                .is_some_and(|health| health.is_outdated)
        })?;
        let manager = self.node_called(manager);
        Some(Subject::Version.fault(
            Cause::Version,
            format!("the agent of manager {manager} is older than the cluster, so it does not count towards the quorum"),
            format!("{} on {manager}", crate::store::SAME_VERSION),
        ))
    }

    fn stranger_problem(&self) -> Option<Fault> {
        let ip = self
            .sightings
            .stranger
            .recent(&self.timing)?
            .ip()
            .to_canonical();
        Some(Subject::Membership.fault(Cause::Membership,
            format!(
                "the host at {ip} has a certificate of this cluster but is no member: it may have joined after \
                 a restored backup, and its containers may use addresses that are assigned again"
            ),
            "run 'weft leave --force' there and join it again",
        ))
    }

    fn hung_disk(&self, flushes: &FlushTimes) -> Option<Fault> {
        (flushes.pending > self.timing.settling()).then(|| {
            Subject::Disk.fault(Cause::DiskFailing,
                format!(
                    "a flush in {} has not finished for {} s, so this manager does not count towards the quorum",
                    self.data_dir().display(),
                    flushes.pending.as_secs()
                ),
                "repair the disk, or replace this manager with 'weft node promote' and 'weft node demote'",
            )
        })
    }

    fn timing_problem(&self, flushes: &FlushTimes) -> Option<Fault> {
        let links = self.transport.links();
        // Lost acknowledgements inflate one estimate for some seconds, but a long path shows in all.
        let shortest = |(node, _): (NodeId, _)| {
            let estimates = links.iter().filter(|link| link.node == node);
            let estimate = estimates.map(|link| link.rtt).min()?;
            let health = self.peers.of(node).filter(|health| health.reachable);
            let probed = health.and_then(|health| health.rtt);
            Some((probed.map_or(estimate, |rtt| rtt.min(estimate)), node))
        };
        let farthest = self.managers().into_iter().filter_map(shortest).max();
        let round_trip = farthest.map(|(rtt, node)| (rtt, self.node_called(node)));
        // Without a leader there are few writes to measure.
        let flush = if self.is_led() {
            flushes.sustained
        } else {
            flushes.last.max(flushes.pending / FLUSHES_PER_WRITE)
        };
        too_slow(&self.timing, round_trip, flush)
    }

    fn leader_problem(&self) -> Option<Fault> {
        let (quorum, time) = (self.quorum(), self.leaderless_for()?);
        let is_unexplained = quorum.reachable >= quorum.needed && self.fault().is_none();
        is_unexplained.then(|| {
            Subject::Leader.fault(Cause::NoLeader,
                format!(
                    "this node has had no leader for {} s, although {} of {} managers are reachable",
                    time.as_secs(),
                    quorum.reachable,
                    quorum.total
                ),
                "run 'weft status' on each manager: it names slow flushes and round trips, the timing.election-min \
                 that they need, and managers that it cannot reach",
            )
        })
    }
}

/// Reports the unsettled changes: all of them on a manager, and on a worker those that it knows.
fn lost_changes(view: &View, node: NodeId) -> Vec<Fault> {
    let is_manager = view
        .nodes
        .get(&node)
        .is_some_and(|row| row.role == Role::Manager);
    let changes = view.lost_changes().into_iter();
    let mut descriptions: Vec<String> = changes
        .filter(|change| is_manager || change.nodes.contains(&node))
        .map(|change| change.description)
        .collect();
    descriptions.dedup();
    if descriptions.len() > LOST_CHANGES_MAX {
        let more = descriptions.split_off(LOST_CHANGES_MAX - 1).len();
        descriptions.push(format!("{more} further settings were changed"));
    }
    let faults = descriptions.iter().map(|description| {
        Subject::Registration.fault(
            Cause::Registration,
            format!("the cluster has lost a change in a restore, so the stricter setting applies: {description}"),
            "check the list that 'weft settle' prints, then run 'weft settle adopt' or 'weft settle discard' on a manager",
        )
    });
    faults.collect()
}

/// Reports a round trip to a manager and a flush time that exceed what the timing serves.
fn too_slow(
    timing: &Timing,
    round_trip: Option<(Duration, String)>,
    flush: Duration,
) -> Option<Fault> {
    let (rtt, manager) = round_trip.unwrap_or_default();
    let needed = rtt + flush * FLUSHES_PER_WRITE;
    if needed <= timing.acknowledgement() {
        return None;
    }
    let measured = [
        (!rtt.is_zero()).then(|| format!("a round trip to {manager} takes {} ms", rtt.as_millis())),
        (!flush.is_zero()).then(|| format!("a flush to this disk takes {} ms", flush.as_millis())),
    ];
    let measured: Vec<_> = measured.into_iter().flatten().collect();
    let factor = Timing::election_min_for(needed)
        .div_duration_f64(timing.election_min)
        .ceil();
    let advised = |value: Duration| value.mul_f64(factor).as_millis();
    Some(Subject::Timing.fault(Cause::Timing,
        format!(
            "{}, but timing.election-min = {}ms allows {} ms for one round trip and two flushes",
            measured.join(" and "),
            timing.election_min.as_millis(),
            timing.acknowledgement().as_millis()
        ),
        format!(
            "use a faster link or disk, or set election-min = \"{}ms\", election-max = \"{}ms\" and detection = \
             \"{}ms\" under [timing] in weft.toml on all nodes",
            advised(timing.election_min),
            advised(timing.election_max),
            advised(timing.detection)
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excessive_delays_are_named() {
        let check = |rtt, flush| {
            let [rtt, flush] = [rtt, flush].map(Duration::from_millis);
            too_slow(&Timing::default(), Some((rtt, "h2".to_owned())), flush)
        };
        assert_eq!(check(150, 100), None);
        let problem = check(100, 300).unwrap();
        assert_eq!(
            problem.advice.reason,
            "a round trip to h2 takes 100 ms and a flush to this disk takes 300 ms, but timing.election-min = \
             800ms allows 560 ms for one round trip and two flushes"
        );
        assert!(
            problem.advice.remedy.contains("election-min = \"2400ms\""),
            "{problem:?}"
        );
        assert!(check(600, 0).is_some());
    }
}
