//! Records the answers that clients received and checks that they are linearizable.
//!
//! A key has one holder at a time: an address of a network, a subnet, a VNI. The history of a key is
//! linearizable if every answer can be assigned a point in time between its request and its arrival,
//! so that the answers in this order are those of a single register (Herlihy, Wing: Linearizability,
//! 1990). Checking each key separately is equally strict (locality). The search assigns points as
//! late as possible, when an answer arrives (Lowe: Testing for linearizability, 2017).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// State of a key according to an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Said {
    /// The key was free; this holder took it.
    Taken(String),
    /// This holder had the key and released it.
    Freed(String),
    /// This holder has the key.
    Held(String),
    /// The key is free.
    Free,
}

/// An answer, true at one point in time from `asked` to `answered`.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) said: Said,
    pub(super) asked: Duration,
    pub(super) answered: Duration,
}

/// All answers, and the requests without one.
#[derive(Debug)]
pub(super) struct History {
    began: Instant,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    keys: BTreeMap<String, Vec<Answer>>,
    /// Holders whose request to take something got no answer, and the time of the request.
    unanswered: Vec<(String, Duration)>,
    /// Holders that may disappear without an answer, and the earliest time: their creation or their
    /// removal got no answer.
    fickle: BTreeMap<String, Duration>,
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            inner: Mutex::default(),
        }
    }

    /// Returns the time since the start of the history.
    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Records an answer that has just arrived.
    pub(super) fn answered(&self, key: &str, asked: Duration, said: Said) {
        let answered = self.now();
        let answer = Answer {
            said,
            asked,
            answered,
        };
        self.lock()
            .keys
            .entry(key.to_owned())
            .or_default()
            .push(answer);
    }

    /// Records a creation request without an answer.
    pub(super) fn may_have_come(&self, holder: &str, asked: Duration) {
        let mut inner = self.lock();
        inner.unanswered.push((holder.to_owned(), asked));
        inner.may_go(holder, asked);
    }

    /// Records a removal request without an answer.
    pub(super) fn may_have_gone(&self, holder: &str, asked: Duration) {
        self.lock().may_go(holder, asked);
    }

    /// Records the holders of all keys while no request is in progress. A key that is not in `held` is free.
    pub(super) fn looked(&self, asked: Duration, held: &BTreeMap<String, String>) {
        let known: Vec<String> = self.lock().keys.keys().cloned().collect();
        let keys: BTreeSet<String> = known.into_iter().chain(held.keys().cloned()).collect();
        for key in keys {
            let said = held.get(&key).cloned().map_or(Said::Free, Said::Held);
            self.answered(&key, asked, said);
        }
    }

    /// Fails if the history of a key is not linearizable.
    pub(super) fn check(&self) -> Result<()> {
        let inner = self.lock();
        for (key, answers) in &inner.keys {
            let mut answers = answers.clone();
            for (holder, asked) in &inner.unanswered {
                answers.extend(came_after_all(&answers, holder, *asked));
            }
            if let Err(at) = linearize(&answers, &inner.fickle) {
                bail!("{key}: {}", Told(&answers, at));
            }
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn may_go(&mut self, holder: &str, from: Duration) {
        let known = self.fickle.entry(holder.to_owned()).or_insert(from);
        *known = from.min(*known);
    }
}

/// Returns the effect of a request without an answer, if a later answer proves that it had one. An
/// effect that no answer shows needs no place in the history.
fn came_after_all(answers: &[Answer], holder: &str, asked: Duration) -> Option<Answer> {
    let shows = |answer: &&Answer| match &answer.said {
        Said::Freed(of) | Said::Held(of) => of == holder,
        Said::Taken(_) | Said::Free => false,
    };
    let shown = answers.iter().filter(shows).map(|answer| answer.answered);
    let answered = shown.min()?;
    let said = Said::Taken(holder.to_owned());
    Some(Answer {
        said,
        asked,
        answered,
    })
}

/// A possible state: the holder of the key, and the pending requests that have already taken effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    holder: Option<String>,
    past: BTreeSet<usize>,
}

/// Returns the number of the first answer that no order explains.
pub(super) fn linearize(
    answers: &[Answer],
    fickle: &BTreeMap<String, Duration>,
) -> Result<(), usize> {
    let mut events: Vec<(Duration, bool, usize)> = Vec::new();
    for (number, answer) in answers.iter().enumerate() {
        events.push((answer.asked, false, number));
        events.push((answer.answered, true, number));
    }
    events.sort();
    let start = Way {
        holder: None,
        past: BTreeSet::new(),
    };
    let mut ways = BTreeSet::from([start]);
    let mut pending = BTreeSet::new();
    for (now, is_answer, number) in events {
        if !is_answer {
            pending.insert(number);
            continue;
        }
        let may_go = |holder: &str| fickle.get(holder).is_some_and(|from| *from <= now);
        ways = past(number, ways, &pending, answers, may_go);
        pending.remove(&number);
        if ways.is_empty() {
            return Err(number);
        }
    }
    Ok(())
}

/// Returns the states reachable from `ways` in which request `number` has taken effect.
fn past(
    number: usize,
    ways: BTreeSet<Way>,
    pending: &BTreeSet<usize>,
    answers: &[Answer],
    may_go: impl Fn(&str) -> bool,
) -> BTreeSet<Way> {
    let mut found = BTreeSet::new();
    let mut seen = ways.clone();
    let mut open: Vec<Way> = ways.into_iter().collect();
    while let Some(mut way) = open.pop() {
        if way.past.remove(&number) {
            found.insert(way);
            continue;
        }
        let mut next = Vec::new();
        if way.holder.as_deref().is_some_and(&may_go) {
            next.push(Way {
                holder: None,
                past: way.past.clone(),
            });
        }
        for other in pending.difference(&way.past) {
            let said = answers.get(*other).map(|answer| &answer.said);
            if let Some(holder) = said.and_then(|said| after(said, way.holder.as_deref())) {
                let mut past = way.past.clone();
                past.insert(*other);
                next.push(Way { holder, past });
            }
        }
        open.extend(next.into_iter().filter(|way| seen.insert(way.clone())));
    }
    found
}

/// Returns the new holder after an answer takes effect; `None` if the answer contradicts `holder`.
fn after(said: &Said, holder: Option<&str>) -> Option<Option<String>> {
    match said {
        Said::Taken(by) => holder.is_none().then(|| Some(by.clone())),
        Said::Freed(by) => (holder == Some(by)).then_some(None),
        Said::Held(by) => (holder == Some(by)).then(|| Some(by.clone())),
        Said::Free => holder.is_none().then_some(None),
    }
}

/// Number of answers shown, up to and including the one that does not fit.
const TOLD: usize = 12;

/// Formats the end of an invalid history.
struct Told<'a>(&'a [Answer], usize);

impl fmt::Display for Told<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(answers, wrong) = self;
        let Some(end) = answers.get(*wrong).map(|answer| answer.answered) else {
            return Ok(());
        };
        let mut before: Vec<&Answer> = answers.iter().filter(|a| a.asked <= end).collect();
        before.sort_by_key(|answer| answer.answered);
        f.write_str("no order of events explains the last of these answers:")?;
        let from = before.len().saturating_sub(TOLD);
        for answer in before.iter().skip(from) {
            let (asked, answered) = (answer.asked, answer.answered);
            write!(f, "\n    {asked:.3?} to {answered:.3?}: {:?}", answer.said)?;
        }
        Ok(())
    }
}
