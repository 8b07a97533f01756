//! Decides from the results of probes which flows of a backend to remove.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use weft_lb::flows::Removal;

use super::{FlowNamespace, ProbeResults, Suspect};

/// Consecutive failed probes after which a backend is silent.
const UNANSWERED_MAX: u32 = 3;
/// Silence after which established TCP connections are reset. They survive a pause of a minute, such as a live
/// migration or the restart of a switch, and the seconds until neighbours are resolved again.
const PATIENCE: Duration = Duration::from_secs(70);

/// The suspects whose last probes failed: the number of these probes, and the time of the first.
#[derive(Debug, Default)]
pub(super) struct Silences(BTreeMap<(FlowNamespace, Suspect), (u32, Instant)>);

impl Silences {
    /// Records the results of a round and returns the backends with flows to remove. Suspects that were not
    /// probed, because they have no flows left, start from zero next time.
    pub(super) fn record_round(
        &mut self,
        asked: &ProbeResults,
        now: Instant,
    ) -> BTreeMap<(FlowNamespace, Removal), Vec<Suspect>> {
        let before = std::mem::take(&mut self.0);
        let mut removals: BTreeMap<_, Vec<Suspect>> = BTreeMap::new();
        for (who, _) in asked.iter().filter(|(_, answered)| !**answered) {
            let (earlier, since) = before.get(who).copied().unwrap_or((0, now));
            let times = UNANSWERED_MAX.min(earlier + 1);
            let removal = if times < UNANSWERED_MAX {
                None
            } else if now.duration_since(since) < PATIENCE {
                Some(Removal::Movable)
            } else {
                Some(Removal::All)
            };
            if removal != Some(Removal::All) {
                self.0.insert(who.clone(), (times, since));
            }
            let (site, suspect) = who.clone();
            if let Some(removal) = removal {
                removals.entry((site, removal)).or_default().push(suspect);
            }
        }
        removals
    }

    /// Whether every backend that did not respond is known to be silent.
    pub(super) fn are_confirmed(&self) -> bool {
        self.0.values().all(|(times, _)| *times == UNANSWERED_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::suspect;
    use super::*;

    /// Probes one backend once a second, and returns the removal after each probe.
    fn removals(answers: impl IntoIterator<Item = Option<bool>>) -> Vec<Option<Removal>> {
        let (mut silences, mut now) = (Silences::default(), Instant::now());
        let round = |answered: Option<bool>| {
            now += Duration::from_secs(1);
            let asked = answered.map(|answered| (suspect(1), answered));
            let removals = silences.record_round(&asked.into_iter().collect(), now);
            removals.into_keys().next().map(|(_, removal)| removal)
        };
        answers.into_iter().map(round).collect()
    }

    #[test]
    fn connections_outlast_a_minute_of_silence() {
        let found = removals([Some(false); 80]);
        assert_eq!(found[..2], [None; 2]);
        assert_eq!(found[2..65], [Some(Removal::Movable); 63]);
        assert_eq!(found[70], Some(Removal::All));
    }

    #[test]
    fn answer_or_lack_of_flows_ends_a_silence() {
        for between in [Some(true), None] {
            let pause = [Some(false); 60];
            let found = removals([&pause[..], &[between], &pause].concat());
            assert_eq!(found[60..63], [None; 3]);
            assert!(!found.contains(&Some(Removal::All)));
        }
    }
}
