//! Captures the underlay's traffic by a packet socket on its link.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use weft_test_netns::Ns;
use weft_test_netns::capture::{Wire, udp};

/// Captures the frames on a link until it is [finished](Capture::finish).
pub(crate) struct Capture {
    done: Arc<AtomicBool>,
    thread: JoinHandle<Vec<Vec<u8>>>,
}

impl Capture {
    /// Starts to capture; frames are captured once this has returned.
    pub(crate) fn start(ns: &Ns, link: &'static str) -> Self {
        let wire = ns.run(|| Wire::on(link));
        let done = Arc::new(AtomicBool::new(false));
        let is_done = Arc::clone(&done);
        let thread = thread::spawn(move || {
            let mut frames = Vec::new();
            loop {
                match wire.receive(Duration::from_millis(50)) {
                    Some(frame) => frames.push(frame),
                    // A timeout: all queued frames have been read.
                    None if is_done.load(Relaxed) => return frames,
                    None => {}
                }
            }
        });
        Self { done, thread }
    }

    /// Returns the captured frames in order. Waits for a pause in the traffic.
    pub(crate) fn finish(self) -> Vec<Vec<u8>> {
        self.done.store(true, Relaxed);
        self.thread.join().unwrap()
    }
}

/// Returns the UDP payloads to this port over IPv4 or IPv6, and all other frames.
pub(crate) fn datagrams(frames: &[Vec<u8>], port: u16) -> (Vec<&[u8]>, Vec<&[u8]>) {
    let (mut found, mut others) = (Vec::new(), Vec::new());
    for frame in frames {
        match udp(frame) {
            Some((to, payload)) if to == port => found.push(payload),
            _ => others.push(frame.as_slice()),
        }
    }
    (found, others)
}
