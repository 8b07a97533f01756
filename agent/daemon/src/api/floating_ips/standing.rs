//! Grades how well this node serves the ports of one floating IP.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use weft_model::{NodeId, Protocol, PublishMode, ServiceId};
use weft_observe::{PortLoss, PortResult};
use weft_translate::floating::ports::{AddressPort, AddressPorts};
use weft_translate::services::Avoided;

/// Time for which ports must fail before the address moves, since a move ends connections.
const FAILING: Duration = Duration::from_secs(5);
/// The same for a missing task, and for one that is being replaced.
const MISSING: Duration = Duration::from_secs(10);
const CHANGING: Duration = Duration::from_secs(60);
/// Penalty for a port that serves nobody. Partial losses have 1 or 2.
pub(crate) const TOTAL_FAILURE: usize = 3;

/// The findings of this node that concern an address.
#[derive(Default)]
pub(super) struct Observations {
    pub(super) probes: BTreeMap<u16, PortResult>,
    /// Nodes behind broken tunnels.
    pub(super) broken: Avoided,
    /// These, and nodes that are silent while no leader can mark them down. Perhaps only their agents are away.
    pub(super) avoided: Avoided,

    /// Services with a backend here that accepts no connections.
    pub(super) stalled: BTreeSet<ServiceId>,
    pub(super) lacks_rules: bool,
    pub(super) lacks_router: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Grade {
    Serves,
    /// Some connections fail: in this host, and on their whole way.
    Partly {
        here: PortLoss,
        anywhere: PortLoss,
    },
    Fails,
    CutOff,
    /// A port in host mode has no working task here, or one that is being replaced.
    Missing,
    Changing,
}

/// The grades of all ports.
#[derive(Debug)]
pub(crate) struct Standing(BTreeMap<(Protocol, u16), Grade>);

impl Standing {
    pub(super) fn of(ports: &AddressPorts, this: NodeId, seen: &Observations) -> Self {
        let probed = |&(protocol, number): &(Protocol, u16)| match protocol {
            Protocol::Tcp => seen.probes.get(&number).copied().unwrap_or_default(),
            Protocol::Udp => PortResult::default(),
        };
        let is_behind = |port: &AddressPort, nodes: &Avoided| {
            port.mode == PublishMode::Ingress
                && port
                    .backends
                    .keys()
                    .all(|node| nodes.contains(&(*node, port.encrypted)))
        };
        let is_refuted = ports
            .iter()
            .any(|(key, port)| is_behind(port, &seen.avoided) && probed(key).works);
        let unreachable = if is_refuted {
            &seen.broken
        } else {
            &seen.avoided
        };
        let grade = |port: &AddressPort, probed: PortResult| {
            let has_task = port
                .backends
                .get(&this)
                .is_some_and(|service| !seen.stalled.contains(service));
            if port.mode == PublishMode::Host && (!has_task || (probed.is_refused && !probed.works))
            {
                if port.changing.contains(&this) {
                    Grade::Changing
                } else {
                    Grade::Missing
                }
            } else if is_behind(port, unreachable) {
                Grade::CutOff
            } else if seen.lacks_rules || (probed.lost > PortLoss::None && !probed.works) {
                Grade::Fails
            } else if seen.lacks_router {
                Grade::Partly {
                    here: PortLoss::Client,
                    anywhere: PortLoss::Client,
                }
            } else if probed.lost > PortLoss::None {
                Grade::Partly {
                    here: probed.lost_here,
                    anywhere: probed.lost,
                }
            } else {
                Grade::Serves
            }
        };
        Self(
            ports
                .iter()
                .map(|(key, port)| (*key, grade(port, probed(key))))
                .collect(),
        )
    }

    /// Sums up the failures. Which probes meet a failing backend is chance, so that counts only against a successor.
    pub(crate) fn penalty(&self, is_holder: bool) -> usize {
        self.0.values().map(|grade| grade.penalty(is_holder)).sum()
    }

    /// Whether any other node is probably better. Without a leader, this may be the node that has lost the others.
    pub(crate) fn is_unfit(&self, has_leader: bool) -> bool {
        let serves_nobody =
            !self.0.is_empty() && self.penalty(true) == self.0.len() * TOTAL_FAILURE;
        serves_nobody || (!has_leader && self.0.values().any(|grade| *grade == Grade::CutOff))
    }

    /// Whether probes could change the grades for the better.
    pub(crate) fn has_failures(&self) -> bool {
        self.0
            .values()
            .any(|grade| matches!(grade, Grade::Partly { .. } | Grade::Fails | Grade::CutOff))
    }

    /// Returns the ports that a holder does not serve completely, such as `80/tcp`.
    pub(crate) fn failing(&self) -> impl Iterator<Item = String> {
        let failing = self.0.iter().filter(|(_, grade)| grade.penalty(true) > 0);
        failing.map(|((protocol, number), _)| format!("{number}/{protocol}"))
    }
}

impl Grade {
    fn penalty(self, is_holder: bool) -> usize {
        match self {
            Self::Serves => 0,
            Self::Partly { here, .. } if is_holder => here as usize,
            Self::Partly { anywhere, .. } => anywhere as usize,
            Self::Fails | Self::CutOff | Self::Missing | Self::Changing => TOTAL_FAILURE,
        }
    }
}

/// Since when each port has failed, and since when it has had no task that starts or stops.
#[derive(Debug, Default)]
pub(crate) struct Patience(BTreeMap<(Protocol, u16), (Instant, Instant)>);

impl Patience {
    /// Excuses the failures that have not lasted yet.
    pub(crate) fn lasting(&mut self, mut standing: Standing, now: Instant) -> Standing {
        self.0.retain(|port, _| {
            standing
                .0
                .get(port)
                .is_some_and(|grade| grade.penalty(true) > 0)
        });
        for (port, grade) in standing
            .0
            .iter_mut()
            .filter(|(_, grade)| grade.penalty(true) > 0)
        {
            let (failing, settled) = self.0.entry(*port).or_insert((now, now));
            if *grade == Grade::Changing {
                *settled = now;
            }
            let limit = match grade {
                Grade::Missing | Grade::Changing => (*settled + MISSING).min(*failing + CHANGING),
                _ => *failing + FAILING,
            };
            if now < limit {
                *grade = Grade::Serves;
            }
        }
        standing
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "the tests need an instant to count from"
)]
mod tests {
    use weft_model::samples::node;

    use super::*;

    const PORT: (Protocol, u16) = (Protocol::Tcp, 80);

    /// Grades node 1 for a port whose backend is on node 2.
    fn grade(mode: PublishMode, change: impl FnOnce(&mut Observations, (NodeId, bool))) -> Grade {
        let [this, other] = [1, 2].map(|number| node(number, 1500).id);
        let port = AddressPort {
            mode,
            backends: [(other, ServiceId::MIN)].into(),
            ..AddressPort::default()
        };
        let mut seen = Observations::default();
        change(&mut seen, (other, false));
        Standing::of(&[(PORT, port)].into(), this, &seen).0[&PORT]
    }

    #[test]
    fn probes_outweigh_a_silent_agent() {
        for (works, expected) in [(false, Grade::CutOff), (true, Grade::Serves)] {
            let found = grade(PublishMode::Ingress, |seen, other| {
                seen.avoided.insert(other);
                seen.probes.insert(
                    80,
                    PortResult {
                        works,
                        ..PortResult::default()
                    },
                );
            });
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn failing_backend_does_not_count_against_the_holder() {
        let probed = PortResult {
            works: true,
            lost: PortLoss::Some,
            ..PortResult::default()
        };
        let found = grade(PublishMode::Ingress, |seen, _| {
            seen.probes = [(80, probed)].into()
        });
        assert_eq!([found.penalty(true), found.penalty(false)], [0, 1]);
        assert_eq!(grade(PublishMode::Host, |_, _| {}), Grade::Missing);
    }

    #[test]
    fn replacement_of_a_task_has_time_but_a_crash_loop_ends() {
        let first_move = |grade: fn(u64) -> Grade| {
            let (mut patience, start) = (Patience::default(), Instant::now());
            (0..100).find(|second| {
                patience
                    .lasting(
                        Standing([(PORT, grade(*second))].into()),
                        start + Duration::from_secs(*second),
                    )
                    .penalty(true)
                    > 0
            })
        };
        assert_eq!(first_move(|_| Grade::Fails), Some(5));
        assert_eq!(first_move(|_| Grade::Missing), Some(10));
        assert_eq!(
            first_move(|second| match second {
                12..18 => Grade::Missing,
                50.. => Grade::Serves,
                _ => Grade::Changing,
            }),
            None
        );
        assert_eq!(
            first_move(|second| if second % 6 == 0 {
                Grade::Changing
            } else {
                Grade::Missing
            }),
            Some(60)
        );
    }
}
