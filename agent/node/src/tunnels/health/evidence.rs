//! The recent probes of one tunnel, and the losses among them.

use std::collections::VecDeque;

use weft_api::types::{PathFault, TestPackets};

use super::{
    CLEAN_PROBES, LOSSY_GAPS, LOSSY_PERCENT, LOSSY_PROBES, Moment, OFFLOAD_PROBES, Suspicion,
    WINDOW, is_connection, is_large,
};

/// Results of full-sized probes that are kept.
const LARGE_WINDOW: usize = 24;

#[derive(Debug, Default)]
pub(super) struct Evidence {
    pub(super) is_suspect: bool,
    /// Whether a full-sized probe has returned since the last loss.
    pub(super) has_passed: bool,
    pub(super) pending: VecDeque<Probe>,
    /// When each connection began, and whether it was answered.
    pub(super) results: VecDeque<(Moment, bool)>,
    /// Likewise for the full-sized probes.
    large_results: VecDeque<(Moment, bool)>,
    /// The latest lost probes of any size, and the latest full-sized ones.
    pub(super) silence: Option<Losses>,
    pub(super) large: Option<Losses>,
    /// The latest lost connections, since the last loss of ICMP.
    pub(super) only_icmp: Option<Losses>,
    /// Whether the last timestamp was lost. It takes the link of the full-sized probes, if there are parallel ones.
    pub(super) lacks_timestamp: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) sequence: u16,
    pub(super) sent: Moment,
    pub(super) is_answered: bool,
}

/// Probes that were lost in a row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Losses {
    pub(super) count: u32,
    pub(super) first: Moment,
    pub(super) last: Moment,
}

impl Evidence {
    pub(super) fn suspect(&mut self) {
        if !std::mem::replace(&mut self.is_suspect, true) {
            self.results.clear();
            self.large_results.clear();
        }
    }

    pub(super) fn record(&mut self, probe: Probe) {
        let extended = |losses: Option<Losses>| {
            (!probe.is_answered).then(|| Losses {
                count: losses.map_or(1, |losses| losses.count.saturating_add(1)),
                first: losses.map_or(probe.sent, |losses| losses.first),
                last: probe.sent,
            })
        };
        self.has_passed = probe.is_answered && (self.has_passed || is_large(probe.sequence));
        self.silence = extended(self.silence);
        if is_connection(probe.sequence) {
            self.only_icmp = extended(self.only_icmp);
        } else if !probe.is_answered {
            self.only_icmp = None;
        }
        if is_large(probe.sequence) {
            self.large = extended(self.large);
            self.large_results
                .push_back((probe.sent, probe.is_answered));
            self.large_results
                .drain(..self.large_results.len().saturating_sub(LARGE_WINDOW));
        } else if !is_connection(probe.sequence) {
            self.lacks_timestamp = !probe.is_answered;
        } else if self.is_suspect {
            self.results.push_back((probe.sent, probe.is_answered));
            self.results
                .drain(..self.results.len().saturating_sub(WINDOW));
        }
    }

    fn lost(&self) -> impl Iterator<Item = Moment> {
        let lost = self.results.iter().filter(|(_, is_answered)| !is_answered);
        lost.map(|(sent, _)| *sent)
    }

    pub(super) fn loss(&self) -> Option<Suspicion> {
        if let Some(losses) = self
            .only_icmp
            .filter(|losses| losses.count >= OFFLOAD_PROBES)
        {
            let lost = losses.count.into();
            return Some(Suspicion {
                fault: PathFault::Lossy(TestPackets { sent: lost, lost }),
                since: losses.first,
            });
        }
        let sent = self.results.len() as u64;
        let lost = self.lost().count() as u64;
        let gaps = gaps(&self.results);
        let is_lossy =
            lost >= LOSSY_PROBES && lost * 100 >= sent * LOSSY_PERCENT && gaps >= LOSSY_GAPS;
        let since = self.lost().next()?;
        (is_lossy && !self.has_clean_window()).then_some(Suspicion {
            fault: PathFault::Lossy(TestPackets { sent, lost }),
            since,
        })
    }

    /// Whether a full-sized probe has recently passed after a lost one, which no MTU explains.
    pub(super) fn refutes_mtu(&self) -> bool {
        gaps(&self.large_results) > 0
    }

    /// Returns the loss of full-sized probes if some of them pass, as they do through a rate limit.
    pub(super) fn large_loss(&self) -> Option<Suspicion> {
        let lost = self
            .large_results
            .iter()
            .filter(|(_, is_answered)| !is_answered);
        let packets = TestPackets {
            sent: self.large_results.len() as u64,
            lost: lost.clone().count() as u64,
        };
        let (since, _) = *lost.min()?;
        (packets.lost >= LOSSY_PROBES && gaps(&self.large_results) >= LOSSY_GAPS).then_some(
            Suspicion {
                fault: PathFault::Lossy(packets),
                since,
            },
        )
    }

    pub(super) fn has_clean_window(&self) -> bool {
        let latest = self.results.iter().rev().take(CLEAN_PROBES);
        self.results.len() >= CLEAN_PROBES
            && latest.filter(|(_, is_answered)| !is_answered).count() <= 1
    }
}

/// Counts how often an answer follows a loss.
fn gaps(results: &VecDeque<(Moment, bool)>) -> usize {
    let pairs = results.iter().zip(results.iter().skip(1));
    pairs.filter(|(first, second)| !first.1 && second.1).count()
}
