//! Moves waits for the kernel's RCU grace periods to other threads. Closing some sockets and deleting a link
//! each block for 10 to 30 ms after their effect is complete.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Maximum number of waiting threads: enough for one link deletion per millisecond. Callers beyond it wait
/// themselves.
const THREADS_MAX: usize = 64;

static THREADS: Threads = Threads(AtomicUsize::new(0));

/// Number of running threads.
struct Threads(AtomicUsize);

/// Counts one thread until it is dropped.
struct Permit(&'static Threads);

/// Closes a socket on another thread, or here if none is available.
///
/// Do not use it for a socket that owns an nftables table: the next owner would find the table taken.
pub fn close_later(socket: impl Send + 'static) {
    try_spawn("close", move || drop(socket));
}

/// Runs `work` on another thread. Drops it without running it if none is available.
pub(crate) fn try_spawn(name: &str, work: impl FnOnce() + Send + 'static) {
    THREADS.try_spawn(name, work);
}

impl Threads {
    fn try_spawn(&'static self, name: &str, work: impl FnOnce() + Send + 'static) {
        let running = self.0.fetch_add(1, Ordering::Relaxed);
        let permit = Permit(self);
        if running < THREADS_MAX {
            let _ = thread::Builder::new().name(name.to_owned()).spawn(move || {
                work();
                drop(permit);
            });
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::time::{Duration, Instant};

    use super::*;

    /// Starts work that lasts as long as the result; `None` if the work was dropped.
    fn start(threads: &'static Threads) -> Option<Sender<()>> {
        let (started, has_started) = channel();
        let (end, ended) = channel();
        threads.try_spawn("test", move || {
            started.send(()).unwrap();
            let _ = ended.recv();
        });
        has_started.recv().ok().map(|()| end)
    }

    #[test]
    fn threads_are_limited_and_reused() {
        static THREADS: Threads = Threads(AtomicUsize::new(0));
        let running: Vec<_> = (0..THREADS_MAX).map(|_| start(&THREADS).unwrap()).collect();
        assert!(start(&THREADS).is_none());
        assert_eq!(THREADS.0.load(Ordering::Relaxed), THREADS_MAX);
        drop(running);
        let deadline = Instant::now() + Duration::from_secs(30);
        while start(&THREADS).is_none() {
            assert!(Instant::now() < deadline, "ended threads still count");
            thread::yield_now();
        }
    }
}
