//! The kinds of faults, their frequency and their order.

use weft_cluster_tests::random::Random;

/// Kind of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Kill,
    Hold,
    Restart,
    Swap,
    /// Two groups of hosts lose each other.
    Partition,
    /// Packets are lost in one direction.
    OneWay,
    /// Some links fail, but all hosts remain connected through others.
    Partial,
    Delay,
    SlowFlush,
    Revert,
}

/// Cards of each kind in a deck. Faults that take long have few.
const CARDS: [(Kind, usize); 10] = [
    (Kind::Kill, 6),
    (Kind::Hold, 3),
    (Kind::Restart, 2),
    (Kind::Swap, 1),
    (Kind::Partition, 2),
    (Kind::OneWay, 2),
    (Kind::Partial, 2),
    (Kind::Delay, 1),
    (Kind::SlowFlush, 1),
    (Kind::Revert, 1),
];

/// Returns a deck in random order, so that even a short run has every kind.
pub(super) fn shuffled(random: &mut Random) -> Vec<Kind> {
    let cards = { CARDS.into_iter() }.flat_map(|(kind, count)| std::iter::repeat_n(kind, count));
    let mut cards: Vec<Kind> = cards.collect();
    for last in 1..cards.len() {
        cards.swap(last, random.index(last + 1));
    }
    cards
}
