use std::sync::Mutex;

use tokio::time::sleep;
use weft_base::mutex::lock;

use super::*;

/// Docker's status of the container (empty without one, `away` without Docker, `pulling` for ever,
/// `mounting` for ever, `silent` or `checking` while it is not ready, `outlived` if it has exited and Docker is newer), and the operations so far.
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
            "mounting" => container.state.status = "created".to_owned(),
            "outlived" => container.state.status = "exited".to_owned(),
            "silent" => container.state.status = "running".to_owned(),
            "checking" => {
                container.state.status = "running".to_owned();
                container.state.health.status = "starting".to_owned();
            }
            status => container.state.status = status.to_owned(),
        }
        Ok(Some(container))
    }

    async fn prepare(&self, _: &Assigned, progress: &Progress) -> Step {
        if lock(&self.0).0 == "pulling" {
            progress.send_replace("40%".to_owned());
            return std::future::pending().await;
        }
        self.act("prepare", "created")
    }

    async fn start(&self, _: &Assigned, _: &Container) -> Step {
        if lock(&self.0).0 == "mounting" {
            return std::future::pending().await;
        }
        self.act("start", "running")
    }

    async fn announce(&self, _: &Assigned, _: &Container) -> Step {
        let status = lock(&self.0).0;
        self.act("announce", status)
    }

    async fn admit(&self, _: &Assigned, _: &Container, progress: &Progress) -> Step {
        if lock(&self.0).0 == "silent" {
            progress.send_replace("waits until it listens".to_owned());
            return std::future::pending().await;
        }
        self.act("admit", "running")
    }

    async fn watch(&self, _: &Assigned, _: &Container, _: u64) {}

    async fn stop(&self, _: &Assigned, _: &Container) -> Step {
        self.act("stop", "exited")
    }

    fn defect(&self, _: &Assigned, _: &Container) -> Option<End> {
        None
    }

    fn warning(&self, _: &Container) -> String {
        "differs".to_owned()
    }

    async fn examine_mounts(&self, _: &Container, known: &[MountStatus]) -> Step<Vec<MountStatus>> {
        Ok(known.to_vec())
    }

    async fn changed_mounts(&self, _: &Container, _: &[MountStatus]) -> Step<Vec<MountStatus>> {
        std::future::pending().await
    }

    fn mounts(&self, _: &Container, known: &[MountStatus]) -> Vec<MountStatus> {
        known.to_vec()
    }

    fn has_restarted_since(&self, _: &Container) -> bool {
        lock(&self.0).0 == "outlived"
    }

    fn release(&self, _: &Assigned) {}
}

/// Applies each status and desired state for a minute. Returns the task's last status and the operations.
async fn run(script: &[(&'static str, Desired)]) -> (TaskStatus, String) {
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
        sleep(Duration::from_mins(1)).await;
    }
    (
        statuses.borrow()[&TaskId::MIN].clone(),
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
            "prepare start announce admit stop",
        ),
        (
            &[
                ("running", Running),
                ("away", Running),
                ("running", Running),
            ],
            TaskState::Running,
            "announce admit",
        ),
        (
            &[("running", Running), ("exited", Running)],
            TaskState::Complete,
            "announce admit",
        ),
        (
            &[("running", Running), ("away", Running), ("exited", Running)],
            TaskState::Shutdown,
            "announce admit",
        ),
        (
            &[("running", Running), ("", Running)],
            TaskState::Failed,
            "announce admit",
        ),
        (&[("outlived", Running)], TaskState::Shutdown, ""),
        (&[("exited", Running)], TaskState::Complete, ""),
        // Its container has outlasted a restart of Docker, and ends by itself later.
        (
            &[("running", Running), ("outlived", Running)],
            TaskState::Complete,
            "announce admit",
        ),
        (
            &[("pulling", Running), ("pulling", Shutdown)],
            TaskState::Shutdown,
            "",
        ),
    ] {
        let (status, done) = run(script).await;
        assert_eq!(
            (status.state, done.as_str()),
            (state, operations),
            "{script:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn status_names_a_stuck_start_and_a_warning() {
    for (container, text) in [("mounting", "check the storage"), ("running", "differs")] {
        let (status, _) = run(&[(container, Desired::Running)]).await;
        assert!(status.error.contains(text), "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn progress_that_stalls_becomes_a_problem() {
    for (minutes, text, is_progress) in [(1, "40%", true), (3, "still pulling", false)] {
        let (status, _) = run(&vec![("pulling", Desired::Running); minutes]).await;
        assert!(
            status.error.contains(text) && status.is_progress == is_progress,
            "{status:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn starting_task_says_what_it_waits_for() {
    for (container, text) in [
        ("silent", "until it listens"),
        ("checking", "its health check"),
    ] {
        let (status, _) = run(&[(container, Desired::Running)]).await;
        assert_eq!(status.state, TaskState::Starting);
        assert!(
            status.error.contains(text) && status.is_progress,
            "{status:?}"
        );
    }
    let (status, _) = run(&[
        ("checking", Desired::Running),
        ("running", Desired::Running),
    ])
    .await;
    assert_eq!(
        (status.error.as_str(), status.is_progress),
        ("differs", false)
    );
}
