//! A series of requests to one host: decides how many are sent, and derives the packet loss.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

/// Requests that measure the loss on a path that loses any.
const MEASURED: usize = 400;
/// Requests after which a host that has not replied gets only every [`SLOWDOWN`]th one.
const UNANSWERED: usize = 100;
const SLOWDOWN: usize = 16;

/// Result of the requests to a host that has replied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replies {
    /// Milliseconds by which the host's clock is ahead of this host's, ignoring whole days. Unknown over IPv6.
    pub clock_ahead_ms: Option<i64>,
    /// Requests from the first answered one to the last. Earlier ones may have preceded the start of the host's
    /// agent, and replies to later ones may still arrive.
    pub requests: usize,
    /// Those of them without a reply. A single interruption, such as a restart of the agent, does not count.
    pub lost: usize,
}

#[derive(Debug, Default)]
pub(super) struct Series {
    /// Whether each request was answered, by sequence number.
    answered: Vec<bool>,
    replies: usize,
    /// Numbers of the first and the last answered request.
    span: Option<(usize, usize)>,
    clock_ahead_ms: Option<i64>,
    turns: usize,
}

impl Series {
    /// Whether the result is known. `enough` replies without a gap show that the path loses nothing.
    pub(super) fn is_complete(&self, enough: usize) -> bool {
        let requests = self.span.map_or(0, |(first, last)| last + 1 - first);
        requests >= MEASURED || (self.replies == requests && requests >= enough)
    }

    /// Returns the sequence number of the next request, if one is due in this turn.
    pub(super) fn request(&mut self) -> Option<u16> {
        self.turns += 1;
        if self.replies == 0 && self.turns > UNANSWERED && !self.turns.is_multiple_of(SLOWDOWN) {
            return None;
        }
        let sequence = u16::try_from(self.answered.len()).ok()?;
        self.answered.push(false);
        Some(sequence)
    }

    /// Records a reply.
    pub(super) fn reply(&mut self, sequence: u16, clock_ahead_ms: Option<i64>) {
        let at = usize::from(sequence);
        let Some(answered @ false) = self.answered.get_mut(at) else {
            return;
        };
        *answered = true;
        self.replies += 1;
        let (first, last) = self.span.unwrap_or((at, at));
        self.span = Some((first.min(at), last.max(at)));
        self.clock_ahead_ms = self.clock_ahead_ms.or(clock_ahead_ms);
    }

    /// Returns `None` if the host has not replied.
    pub(super) fn result(&self) -> Option<Replies> {
        let (first, last) = self.span?;
        let answered = self.answered.get(first..=last)?;
        let gaps = answered.windows(2).filter(|pair| *pair == [true, false]);
        let lost = answered.len() - self.replies;
        Some(Replies {
            clock_ahead_ms: self.clock_ahead_ms,
            requests: answered.len(),
            lost: if gaps.count() > 1 { lost } else { 0 },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of sent requests, and the counted and lost ones.
    fn measure(is_answered: impl Fn(u16) -> bool) -> (usize, Option<(usize, usize)>) {
        let mut series = Series::default();
        for _ in 0..740 {
            if series.is_complete(100) {
                break;
            }
            if let Some(sequence) = series.request().filter(|sent| is_answered(*sent)) {
                series.reply(sequence, None);
                // Duplicates and replies to other tests.
                series.reply(sequence, None);
                series.reply(sequence + 1, None);
            }
        }
        let result = series.result().map(|found| (found.requests, found.lost));
        (series.answered.len(), result)
    }

    #[test]
    fn loss_extends_the_series() {
        assert_eq!(measure(|_| true), (100, Some((100, 0))));
        assert_eq!(
            measure(|n| !(3..6).contains(&(n % 10))),
            (400, Some((400, 120)))
        );
        assert_eq!(measure(|_| false), (140, None));
    }

    #[test]
    fn restart_is_no_loss() {
        assert_eq!(measure(|n| n >= 50).1, Some((100, 0)));
        assert_eq!(measure(|n| n < 50).1, Some((50, 0)));
        assert_eq!(measure(|n| !(50..200).contains(&n)).1, Some((400, 0)));
    }
}
