//! Tests whether this host's Docker works. An open connection proves nothing: a frozen dockerd keeps it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use weft_base::mutex::lock;
use weft_engine::EngineError;
use weft_model::workload::{Desired, Task, TaskState};

use super::Executor;

const INTERVAL: Duration = Duration::from_secs(3);
/// Silence from which Docker counts as hung. Its tasks move only after a further
/// [`LOST_AFTER`](weft_tasks::plan::LOST_AFTER).
const PATIENCE: Duration = Duration::from_secs(15);
/// Interval of testing containerd while no task waits for it. Docker starts two processes for that request.
const THOROUGH_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Answer,
    Silence,
    /// Docker does not run.
    Absence,
}

/// The end of the last probe that was not silent.
struct LastSign(Instant);

impl LastSign {
    /// Returns whether Docker hangs.
    fn judge(&mut self, outcome: Outcome, now: Instant) -> bool {
        if !matches!(outcome, Outcome::Silence) {
            self.0 = now;
        }
        now - self.0 >= PATIENCE
    }
}

/// Whether a task has not reached its desired state.
fn awaits_engine(task: &Task) -> bool {
    let goal = match task.plan.desired {
        Desired::Ready => TaskState::Ready,
        Desired::Running => TaskState::Starting,
        Desired::Shutdown | Desired::Remove => TaskState::Complete,
    };
    task.status.state < goal
}

impl Executor {
    pub(super) async fn probe_engine(&self) {
        if !self.shared.config.docker.enabled {
            return;
        }
        let (mut last_sign, mut thorough_due) = (LastSign(Instant::now()), Instant::now());
        loop {
            let assignment = self.assignment().unwrap_or_default();
            let is_awaited = assignment.tasks.values().any(|it| awaits_engine(&it.task));
            let is_thorough = is_awaited || Instant::now() >= thorough_due;
            let outcome = self.probe(is_thorough).await;
            if is_thorough && matches!(outcome, Outcome::Answer) {
                thorough_due = Instant::now() + THOROUGH_INTERVAL;
            }
            let is_hung = last_sign.judge(outcome, Instant::now());
            self.set_hung(is_hung);
            if is_hung {
                // A recovery must include containerd.
                thorough_due = Instant::now();
            }
            weft_base::tick::sleep(INTERVAL).await;
        }
    }

    async fn probe(&self, is_thorough: bool) -> Outcome {
        let (engine, changes) = (&self.shared.engine, &self.container_changes);
        let before = changes.load(Ordering::Relaxed);
        let answer = if is_thorough {
            let version = engine.get("/version", PATIENCE).await;
            version.map(|version| *lock(&self.shared.engine_version) = Some(version))
        } else {
            engine.ping(PATIENCE).await
        };
        let report = self.shared.backend.docker_report();
        match answer {
            Err(EngineError::Unreachable(_)) if report.borrow().revision.is_none() => {
                Outcome::Absence
            }
            // A Docker that still starts and stops containers is only busy.
            Err(EngineError::Unreachable(_) | EngineError::TimedOut(_))
                if changes.load(Ordering::Relaxed) == before =>
            {
                Outcome::Silence
            }
            _ => Outcome::Answer,
        }
    }

    fn set_hung(&self, is_hung: bool) {
        if is_hung == self.shared.is_engine_hung() {
            return;
        }
        if is_hung {
            warn!("Docker does not answer; this node takes no tasks");
        } else {
            info!("Docker no longer hangs");
        }
        let report = self.shared.backend.docker_report();
        report.send_modify(|report| Arc::make_mut(report).is_hung = is_hung);
        self.wake_all();
        self.engine.send_modify(|_| {});
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::*;
    use super::*;

    #[test]
    fn only_lasting_silence_is_a_hang() {
        let start = Instant::now();
        let mut last_sign = LastSign(start);
        for (second, outcome, is_hung) in [
            (14, Answer, false),
            (17, Silence, false),
            (29, Silence, true),
            (30, Answer, false),
            (48, Silence, true),
            (100, Absence, false),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(last_sign.judge(outcome, now), is_hung, "{second}");
        }
    }

    #[test]
    fn slow_health_check_does_not_await_the_engine() {
        let mut task = crate::samples::task(Desired::Running);
        assert!(awaits_engine(&task));
        task.status.state = TaskState::Starting;
        assert!(!awaits_engine(&task));
        task.plan.desired = Desired::Shutdown;
        assert!(awaits_engine(&task));
    }
}
