//! Starts tasks on the runtime, and reports the failures of those that a process cannot do without.

use std::any::Any;
use std::cell::Cell;
use std::fmt;
use std::future::pending;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::LazyLock;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{broadcast, oneshot};
use tokio::task::{JoinError, JoinHandle};

/// Number of failures that a subscriber may be behind.
const BACKLOG: usize = 64;

static FAILURES: LazyLock<broadcast::Sender<TaskFailure>> =
    LazyLock::new(|| broadcast::Sender::new(BACKLOG));

thread_local! {
    static IS_IN_PLACE: Cell<bool> = const { Cell::new(false) };
}

/// Makes this thread do its blocking work itself from now on. A simulation needs that, because other threads would
/// finish their work in a different order in each run.
pub fn block_this_thread() {
    IS_IN_PLACE.set(true);
}

/// Whether [`block_this_thread`] applies to this thread.
pub fn is_in_place() -> bool {
    IS_IN_PLACE.get()
}

/// Runs a blocking function like [`tokio::task::spawn_blocking`], unless [`block_this_thread`] applies.
///
/// # Errors
/// If the function has panicked on another thread, or the runtime is shutting down.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if is_in_place() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}

/// Starts a task like [`tokio::spawn`], with its future boxed: this compiles the runtime's task code once per
/// output type instead of once per task.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Starts an [`endless`] task.
pub fn spawn_endless(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    tokio::spawn(endless(name, task))
}

/// Runs a future that makes blocking calls on a thread of its own. Dropping the result cancels it.
///
/// Most requests of rtnetlink wait for one lock of the kernel, which a busy host can hold for seconds. On the runtime's
/// few threads, they would delay Raft's heartbeats as long.
pub async fn apart<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> T {
    let task = task.boxed();
    let runtime = Handle::current();
    let (_waiting, abandoned) = oneshot::channel::<()>();
    let thread = tokio::task::spawn_blocking(move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = abandoned => None,
                output = task => Some(output),
            }
        })
    });
    match thread.await {
        Ok(Some(output)) => output,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        _ => pending().await,
    }
}

/// Wraps a task that runs until its owner aborts it. Its end or panic is a [`TaskFailure`].
pub fn endless(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, ()> {
    watched(name, task.boxed(), true)
}

/// Wraps a long-lived task that may end. Its panic is a [`TaskFailure`].
pub fn essential(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, ()> {
    watched(name, task.boxed(), false)
}

fn watched(
    name: &'static str,
    task: BoxFuture<'static, ()>,
    is_endless: bool,
) -> BoxFuture<'static, ()> {
    let watching = async move {
        match AssertUnwindSafe(task).catch_unwind().await {
            Ok(()) if is_endless => TaskFailure::ended(name).report(),
            Ok(()) => {}
            Err(panic) => {
                TaskFailure::panicked(name, &*panic).report();
                resume_unwind(panic)
            }
        }
    };
    watching.boxed()
}

/// Unexpected end of a task or thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskFailure {
    task: String,
    /// Message of its panic; `None` if it returned.
    panic: Option<String>,
}

impl TaskFailure {
    /// Describes a task that has returned.
    pub fn ended(task: &str) -> Self {
        let task = task.to_owned();
        Self { task, panic: None }
    }

    /// Describes a panic by its payload.
    pub fn panicked(task: &str, payload: &(dyn Any + Send)) -> Self {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
        Self {
            task: task.to_owned(),
            panic: Some(message.unwrap_or("no message").to_owned()),
        }
    }

    /// Notifies the subscribers, if there are any.
    pub fn report(self) {
        let _ = FAILURES.send(self);
    }
}

impl fmt::Display for TaskFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.panic {
            Some(message) => write!(f, "task `{}` panicked: {message}", self.task),
            None => write!(f, "task `{}` ended unexpectedly", self.task),
        }
    }
}

impl std::error::Error for TaskFailure {}

/// Subscription to the failures of this process's tasks.
#[derive(Debug)]
pub struct Failures(broadcast::Receiver<TaskFailure>);

impl Failures {
    /// Subscribes to all later failures.
    pub fn subscribe() -> Self {
        Self(FAILURES.subscribe())
    }

    /// Waits for the next failure. Cancel safe.
    pub async fn next(&mut self) -> TaskFailure {
        loop {
            // The sender is static, so the only error is a lag.
            if let Ok(failure) = self.0.recv().await {
                return failure;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocked_task_apart_delays_no_other() {
        let (entered, has_entered) = oneshot::channel();
        let (release, released) = std::sync::mpsc::channel();
        let blocked = spawn(apart(async move {
            entered.send(()).unwrap();
            released.recv_timeout(std::time::Duration::from_secs(60))
        }));
        has_entered.await.unwrap();
        release.send(7).unwrap();
        assert_eq!(blocked.await.unwrap(), Ok(7));
    }

    #[tokio::test]
    async fn task_apart_is_cancelled_and_panics_like_any_other() {
        let (held, dropped) = oneshot::channel::<()>();
        let endless = spawn(apart(async move {
            let _held = held;
            pending::<()>().await;
        }));
        tokio::task::yield_now().await;
        endless.abort();
        assert!(dropped.await.is_err());
        let broken = spawn(apart(async { panic!("broken") }));
        assert!(broken.await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn only_unexpected_ends_are_reported() {
        let mut failures = Failures::subscribe();
        let aborted = spawn_endless("test aborted", pending());
        tokio::task::yield_now().await;
        aborted.abort();
        assert!(aborted.await.is_err());
        essential("test finished", async {}).await;
        endless("test returned", async {}).await;
        let broken = spawn(essential("test broken", async { panic!("index {}", 7) }));
        assert!(broken.await.is_err());
        let mut reported = Vec::new();
        while reported.len() < 2 {
            // Other tests run in this process.
            let failure = failures.next().await;
            reported.extend(
                failure
                    .task
                    .starts_with("test ")
                    .then(|| failure.to_string()),
            );
        }
        let expected = [
            "task `test returned` ended unexpectedly",
            "task `test broken` panicked: index 7",
        ];
        assert_eq!(reported, expected);
    }
}
