//! Separate threads for the connections of a large cluster's workers.
//!
//! A runtime polls its tasks in order, and one of Raft's requests passes through many of them. Behind a thousand
//! sessions at each step, it would miss its deadline, and the managers would lose their leader.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};

const THREADS: usize = 2;
pub(super) const THREAD_NAME: &str = "weft-workers";

/// Starts at its first use, so small clusters do without it.
static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(THREADS).thread_name(THREAD_NAME);
    let built = builder.enable_all().build();
    built
        .inspect_err(
            |error| tracing::warn!(%error, "cannot start threads for the workers' connections"),
        )
        .ok()
});

/// Returns the separate runtime, or else the current one.
pub(super) fn runtime() -> Handle {
    RUNTIME
        .as_ref()
        .map_or_else(Handle::current, |runtime| runtime.handle().clone())
}
