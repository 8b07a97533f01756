use std::sync::Mutex;

use weft_base::mutex::lock;

use super::*;

/// Docker's status of the container (empty without one, `away` without Docker, `pulling` for ever), and the operations so far.
struct Fake(Mutex<(&'static str, Vec<&'static str>)>);

impl Fake {
    fn act(&self, operation: &'static str, status: &'static str) -> Step {
        let mut state = lock(&self.0);
        state.0 = status;
        state.1.push(operation);
        Ok(())
    }
}

impl Runtime for Fake {
    async fn inspect(&self, _: &Assigned) -> Step<Option<Container>> {
        let mut container = Container {
            id: "c".to_owned(),
            ..Container::default()
        };
        match lock(&self.0).0 {
            "" | "pulling" => return Ok(None),
            "away" => return Err(Fault::Transient("away".to_owned())),
            status => container.state.status = status.to_owned(),
        }
        Ok(Some(container))
    }

    async fn prepare(&self, _: &Assigned) -> Step {
        if lock(&self.0).0 == "pulling" {
            return std::future::pending().await;
        }
        self.act("prepare", "created")
    }

    async fn start(&self, _: &Assigned, _: &Container) -> Step {
        self.act("start", "running")
    }

    async fn admit(&self, _: &Assigned, _: &Container) -> Step {
        self.act("admit", "running")
    }

    async fn stop(&self, _: &Assigned, _: &Container) -> Step {
        self.act("stop", "exited")
    }

    fn defect(&self, _: &Assigned, _: &Container) -> Option<String> {
        None
    }

    fn release(&self, _: &Assigned) {}
}

/// Applies each status and desired state for a minute. Returns the task's last state and the operations.
async fn run(script: &[(&'static str, Desired)]) -> (TaskState, String) {
    let assigned = |desired| Assigned {
        task: Arc::new(crate::samples::task(desired)),
        name: String::new(),
    };
    let (fake, statuses) = (Arc::new(Fake(Mutex::default())), Statuses::default());
    let (sender, receiver) = watch::channel(assigned(Desired::Ready));
    tokio::spawn(TaskRunner::new(fake.clone(), receiver, statuses.clone()).run());
    for (status, desired) in script {
        lock(&fake.0).0 = status;
        sender.send_replace(assigned(*desired));
        tokio::time::sleep(Duration::from_mins(1)).await;
    }
    (
        statuses.borrow()[&TaskId::MIN].state,
        lock(&fake.0).1.join(" "),
    )
}

#[tokio::test(start_paused = true)]
async fn task_follows_its_container() {
    use Desired::{Ready, Running, Shutdown};
    for (script, state, operations) in [
        (&[("", Ready)][..], TaskState::Ready, "prepare"),
        (
            &[("", Running), ("running", Shutdown)],
            TaskState::Shutdown,
            "prepare start admit stop",
        ),
        (
            &[
                ("running", Running),
                ("away", Running),
                ("running", Running),
            ],
            TaskState::Running,
            "admit",
        ),
        (
            &[("running", Running), ("exited", Running)],
            TaskState::Complete,
            "admit",
        ),
        (
            &[("running", Running), ("away", Running), ("exited", Running)],
            TaskState::Failed,
            "admit",
        ),
        (
            &[("running", Running), ("", Running)],
            TaskState::Failed,
            "admit",
        ),
        (
            &[("pulling", Running), ("pulling", Shutdown)],
            TaskState::Shutdown,
            "",
        ),
    ] {
        assert_eq!(
            run(script).await,
            (state, operations.to_owned()),
            "{script:?}"
        );
    }
}
