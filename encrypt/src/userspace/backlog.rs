//! Queue of frames between the devices and sealing, in which bulk flows do not delay other flows.
//!
//! Each flow has its own queue, and the queues take turns by bytes (deficit round robin). A queue that was
//! empty precedes those with a backlog. So a ping, an acknowledgement or a query waits for the current frame,
//! not for all earlier frames of a bulk flow. This is FQ-CoDel (RFC 8290) without CoDel. Frames of one flow
//! keep their order.
//!
//! Only bytes are limited, so a burst of small frames fits. A flow above its limit loses its oldest frame, which
//! informs its sender soonest. Above the limit of all flows, the largest queue does.

use std::collections::VecDeque;

/// Number of queues. Flows that share a queue also share its turns and limits.
pub(super) const FLOWS: usize = 256;
/// Bytes that a queue may send in one turn.
const QUANTUM: i64 = 16 << 10;
/// Waiting bytes up to which streams lose nothing: a core forwards them in some milliseconds, and its cache
/// holds them.
const STANDING_BYTES: usize = 3 << 19;
/// Bytes of a stream that may wait beyond that, so that many short transfers at once lose nothing.
const STREAM_BYTES: usize = 256 << 10;
/// Bytes of any other flow that may wait.
pub(super) const BURST_BYTES: usize = 8 << 20;
/// Limit for the memory of all waiting frames.
const MOST_MEMORY: usize = 32 << 20;
/// Memory of a frame besides its buffer: its place in a queue, and the allocator's header.
const FRAME_OVERHEAD: usize = 128;
/// Places that an idle queue keeps.
const IDLE_PLACES: usize = 32;

/// How a flow copes with loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlowKind {
    /// Bulk data of TCP, which fills any queue until it loses a packet, and repairs the loss.
    Stream,
    /// Anything else. A loss may be final, or cost a timeout.
    Other,
}

/// Returns a number below [`FLOWS`] for a flow's hash.
pub(super) fn flow_index(flow: u64) -> usize {
    (flow >> (u64::BITS - FLOWS.ilog2())) as usize
}

/// Returns the hash of a flow with this number (Knuth's multiplicative hashing, golden ratio).
pub(super) fn spread(number: impl Into<u64>) -> u64 {
    number.into().wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// A frame, with the data that the caller needs.
#[derive(Debug)]
pub(super) struct QueuedFrame<T> {
    /// Its origin.
    pub(super) origin: T,
    /// Buffer that starts with the frame.
    pub(super) buffer: Vec<u8>,
    /// Its length.
    pub(super) length: usize,
}

impl<T> QueuedFrame<T> {
    fn memory(&self) -> usize {
        self.buffer.len() + FRAME_OVERHEAD
    }
}

/// Waiting frames.
#[derive(Debug)]
pub(super) struct Backlog<T> {
    queues: Vec<FlowQueue<T>>,
    /// Queues that were empty before, and all other active queues, in the order of their turns.
    new: VecDeque<usize>,
    old: VecDeque<usize>,
    bytes: usize,
    memory: usize,
}

#[derive(Debug)]
struct FlowQueue<T> {
    frames: VecDeque<QueuedFrame<T>>,
    bytes: usize,
    /// Bytes that it may still send in this turn.
    credit: i64,
    /// Whether it is in one of the lists.
    listed: bool,
}

impl<T> Backlog<T> {
    pub(super) fn new() -> Self {
        let queue = || FlowQueue {
            frames: VecDeque::new(),
            bytes: 0,
            credit: 0,
            listed: false,
        };
        Self {
            queues: std::iter::repeat_with(queue).take(FLOWS).collect(),
            new: VecDeque::new(),
            old: VecDeque::new(),
            bytes: 0,
            memory: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.memory == 0
    }

    /// Adds a frame of the flow with this hash. Passes the frames that exceed the limits to `lose`, possibly
    /// this one.
    pub(super) fn push(
        &mut self,
        flow: u64,
        kind: FlowKind,
        frame: QueuedFrame<T>,
        mut lose: impl FnMut(QueuedFrame<T>),
    ) {
        let at = flow_index(flow);
        self.bytes += frame.length;
        self.memory += frame.memory();
        let queue = &mut self.queues[at];
        queue.bytes += frame.length;
        queue.frames.push_back(frame);
        if !queue.listed {
            queue.listed = true;
            queue.credit = QUANTUM;
            self.new.push_back(at);
        }
        while let Some(lost) = self.excess(at, kind).and_then(|at| self.take(at)) {
            lose(lost);
        }
    }

    /// Returns the queue that must lose a frame, after the queue `at` has got one of this kind.
    fn excess(&self, at: usize, kind: FlowKind) -> Option<usize> {
        let limit = match kind {
            FlowKind::Stream if self.bytes > STANDING_BYTES => STREAM_BYTES,
            _ => BURST_BYTES,
        };
        if self.queues[at].bytes > limit {
            Some(at)
        } else if self.memory > MOST_MEMORY {
            (0..FLOWS).max_by_key(|at| self.queues[*at].bytes)
        } else {
            None
        }
    }

    /// Returns the next frame to send.
    pub(super) fn pop(&mut self) -> Option<QueuedFrame<T>> {
        loop {
            let is_new = !self.new.is_empty();
            let list = if is_new { &mut self.new } else { &mut self.old };
            let at = *list.front()?;
            let queue = &mut self.queues[at];
            if queue.credit > 0
                && let Some(length) = queue.frames.front().map(|frame| frame.length)
            {
                queue.credit -= i64::try_from(length).unwrap_or(i64::MAX);
                return self.take(at);
            }
            list.pop_front();
            // An emptied queue waits for one more turn, or it would always count as new.
            if queue.frames.is_empty() && (!is_new || self.old.is_empty()) {
                queue.listed = false;
                queue.frames.shrink_to(IDLE_PLACES);
            } else {
                queue.credit = (queue.credit + QUANTUM).min(QUANTUM);
                self.old.push_back(at);
            }
        }
    }

    fn take(&mut self, at: usize) -> Option<QueuedFrame<T>> {
        let queue = &mut self.queues[at];
        let frame = queue.frames.pop_front()?;
        queue.bytes -= frame.length;
        self.bytes -= frame.length;
        self.memory -= frame.memory();
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LONG: usize = 64 << 10;

    fn frame(number: usize, length: usize) -> QueuedFrame<usize> {
        QueuedFrame {
            origin: number,
            buffer: Vec::new(),
            length,
        }
    }

    fn flow(number: u64) -> u64 {
        number << 56
    }

    /// Returns the numbers of the lost frames.
    fn push(
        backlog: &mut Backlog<usize>,
        flow: u64,
        kind: FlowKind,
        frame: QueuedFrame<usize>,
    ) -> Vec<usize> {
        let mut lost = Vec::new();
        backlog.push(flow, kind, frame, |frame| lost.push(frame.origin));
        lost
    }

    #[test]
    fn burst_fits_up_to_its_bytes() {
        let mut backlog = Backlog::new();
        let fitting = BURST_BYTES / 1200;
        let lost = (0..fitting + 2)
            .flat_map(|number| push(&mut backlog, flow(1), FlowKind::Other, frame(number, 1200)));
        assert_eq!(Vec::from_iter(lost), [0, 1]);
    }

    #[test]
    fn memory_of_all_flows_is_limited() {
        let mut backlog = Backlog::new();
        let mut lost = 0;
        for number in 0..1000 {
            let long = QueuedFrame {
                buffer: vec![0; LONG],
                ..frame(number, LONG)
            };
            lost += push(
                &mut backlog,
                flow(number as u64 % 100),
                FlowKind::Other,
                long,
            )
            .len();
        }
        assert!(lost > 0 && backlog.memory <= MOST_MEMORY);
    }

    #[test]
    fn small_frame_waits_for_one_frame() {
        let mut backlog = Backlog::new();
        for number in 0..20 {
            assert!(push(&mut backlog, flow(1), FlowKind::Stream, frame(number, LONG)).is_empty());
        }
        assert_eq!(backlog.pop().unwrap().origin, 0);
        for ping in 1000..1010 {
            assert!(push(&mut backlog, flow(2), FlowKind::Stream, frame(ping, 98)).is_empty());
            let next = [backlog.pop(), backlog.pop()].map(|frame| frame.unwrap().origin);
            assert!(next.contains(&ping), "{next:?} before {ping}");
        }
    }

    #[test]
    fn bulk_flows_alternate() {
        let mut backlog = Backlog::new();
        for number in 0..10 {
            assert!(push(&mut backlog, flow(1), FlowKind::Stream, frame(number, LONG)).is_empty());
        }
        for number in 100..110 {
            assert!(push(&mut backlog, flow(2), FlowKind::Stream, frame(number, LONG)).is_empty());
        }
        let first: Vec<_> = (0..10).map(|_| backlog.pop().unwrap().origin).collect();
        let of_one = first.iter().filter(|number| **number < 100).count();
        assert!((4..=6).contains(&of_one), "{first:?}");
    }

    #[test]
    fn stream_loses_its_oldest() {
        let mut backlog = Backlog::new();
        assert!(push(&mut backlog, flow(2), FlowKind::Stream, frame(1000, 98)).is_empty());
        let lost = (0..60)
            .flat_map(|number| push(&mut backlog, flow(1), FlowKind::Stream, frame(number, LONG)));
        let lost: Vec<_> = lost.collect();
        assert_eq!(lost, (0..lost.len()).collect::<Vec<_>>());
        assert!(lost.len() > 30);
        assert_eq!(backlog.pop().unwrap().origin, 1000);
    }

    proptest! {
        #[test]
        fn queue_keeps_flow_order(
            steps in proptest::collection::vec((0_u64..6, 1_usize..LONG, 0_usize..3), 1..400),
        ) {
            let mut backlog = Backlog::new();
            let mut last = [None; 6];
            let (mut pushed, mut left) = (0, 0);
            let mut see = |frame: QueuedFrame<(u64, usize)>| {
                let (flow, number) = frame.origin;
                assert!(last[flow as usize] < Some(number), "flow {flow} out of order");
                last[flow as usize] = Some(number);
            };
            for (number, (of, length, pops)) in steps.into_iter().enumerate() {
                let frame = QueuedFrame { origin: (of, number), buffer: Vec::new(), length };
                pushed += 1;
                backlog.push(flow(of), FlowKind::Stream, frame, |lost| {
                    see(lost);
                    left += 1;
                });
                for frame in (0..pops).map_while(|_| backlog.pop()) {
                    see(frame);
                    left += 1;
                }
            }
            while let Some(frame) = backlog.pop() {
                see(frame);
                left += 1;
            }
            prop_assert_eq!(pushed, left);
            prop_assert!(backlog.is_empty() && backlog.bytes == 0);
        }
    }
}
