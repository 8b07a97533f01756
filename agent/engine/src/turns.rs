//! Limits concurrent requests to Docker, without letting stuck ones block the others.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

/// Time without any answer after which the open requests count as stuck. A busy Docker keeps answering some.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// A limit on concurrent requests.
#[derive(Debug)]
pub struct Turns {
    permits: Semaphore,
    answered: watch::Sender<()>,
}

impl Turns {
    /// Permits `count` requests at a time.
    pub fn new(count: usize) -> Self {
        Self {
            permits: Semaphore::new(count),
            answered: watch::Sender::new(()),
        }
    }

    /// Runs a request when its turn has come. If it is stuck, for example on a dead mount, it continues without one.
    pub async fn run<T>(&self, request: impl Future<Output = T>) -> T {
        let (turn, mut request) = (self.permits.acquire().await, pin!(request));
        let mut answered = self.answered.subscribe();
        let stuck = async { while timeout(STUCK_AFTER, answered.changed()).await.is_ok() {} };
        tokio::select! {
            answer = &mut request => {
                self.answered.send_replace(());
                return answer;
            }
            () = stuck => drop(turn),
        }
        request.await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::{Instant, sleep};

    use super::*;

    /// Returns a request's waiting time with two turns. `seconds` are the durations of earlier requests.
    async fn wait_behind(seconds: &[u64]) -> u64 {
        let (turns, start) = (Arc::new(Turns::new(2)), Instant::now());
        for time in seconds.iter().copied().map(Duration::from_secs) {
            let turns = turns.clone();
            tokio::spawn(async move { turns.run(async { sleep(time).await }).await });
        }
        tokio::task::yield_now().await;
        turns.run(async { start.elapsed().as_secs() }).await
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_requests_lose_their_turns() {
        assert_eq!(wait_behind(&[1000, 1000]).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn busy_engine_keeps_the_limit() {
        assert_eq!(wait_behind(&[2, 4, 4, 4, 4]).await, 8);
    }
}
