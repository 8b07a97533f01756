//! Finds containers that have changed without an event: Docker drops events for slow readers.
//!
//! One list costs far less than inspecting each container.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_base::mutex::lock;
use weft_engine::labels::OWNER;
use weft_model::TaskId;

use super::Executor;

const INTERVAL: Duration = Duration::from_secs(30);

/// The networks of each task whose container runs and is healthy.
type Survey = BTreeMap<TaskId, Vec<String>>;

impl Executor {
    /// Never returns.
    pub(super) async fn survey(&self) {
        let mut before = Survey::new();
        loop {
            weft_base::tick::sleep(INTERVAL).await;
            let tasks: Vec<TaskId> = lock(&self.runners).keys().copied().collect();
            let is_up = self.engine.borrow().as_ref().is_some_and(|it| it.is_up);
            let now = if is_up && !tasks.is_empty() {
                self.list_healthy().await
            } else {
                Survey::new()
            };
            for task in tasks
                .into_iter()
                .filter(|task| is_doubtful(task, &before, &now))
            {
                self.wake(task);
            }
            before = now;
        }
    }

    /// Is empty after a failure.
    async fn list_healthy(&self) -> Survey {
        let owner = format!("{OWNER}={}", self.shared.owner());
        let listed = self.shared.engine.healthy(&owner).await.unwrap_or_default();
        let tasks = listed.into_iter().filter_map(|container| {
            let task = self.shared.task_of(container.name(), &container.labels)?;
            Some((
                task,
                container.network_settings.networks.into_keys().collect(),
            ))
        });
        tasks.collect()
    }
}

fn is_doubtful(task: &TaskId, before: &Survey, now: &Survey) -> bool {
    now.get(task).is_none_or(|it| before.get(task) != Some(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_healthy_tasks_are_left_alone() {
        let task = TaskId::new([1; 10]);
        let on = |networks: &[&str]| {
            Survey::from([(task, networks.iter().map(|it| (*it).to_owned()).collect())])
        };
        let (none, one, two) = (Survey::new(), on(&["a"]), on(&["a", "b"]));
        assert!(!is_doubtful(&task, &two, &two));
        for (before, now) in [(&two, &one), (&two, &none), (&none, &none), (&none, &two)] {
            assert!(is_doubtful(&task, before, now), "{before:?}, {now:?}");
        }
    }
}
