use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};
use weft_model::{View, WatchItem};
use weft_raft::control::{ControlPlane, Everything};
use weft_raft::watch::Subscription;
use weft_translate::EndpointIndex;

use super::EventBroadcaster;
use super::tasks::{self, TaskEvents};

/// Maximum wait for a manager that sends a worker the complete state.
const ASK_MANAGER: Duration = Duration::from_secs(1);

/// Task that sends an event for every change in the cluster while there are listeners.
struct ChangePublisher {
    events: EventBroadcaster,
    control: ControlPlane,
    source: ChangeSource,
}

/// The watched changes, and the state before the next change.
struct ChangeSource {
    subscription: Subscription,
    view: View,
    index: EndpointIndex,
    tasks: TaskEvents,
    /// Must be kept: dropping it ends the subscription.
    _everything: Everything,
}

impl ChangeSource {
    /// Returns `None` if the node has left the cluster in the meantime.
    async fn open(control: &ControlPlane) -> Option<Self> {
        let everything = control.everything(ASK_MANAGER).await.ok()?;
        let mut subscription = everything.subscribe();
        let Some(WatchItem::Snapshot(view)) = subscription.next().await else {
            return None;
        };
        let mut tasks = TaskEvents::default();
        tasks.poll(control, view.revision);
        Some(Self {
            tasks,
            subscription,
            index: EndpointIndex::of(&view),
            view: (*view).clone(),
            _everything: everything,
        })
    }
}

impl EventBroadcaster {
    /// Starts events about the cluster state for current listeners, beginning with the next change.
    pub(crate) async fn publish_changes(&self, control: &ControlPlane) {
        let mut publishing = self.publishing.lock().await;
        if *publishing {
            return;
        }
        if let Some(source) = ChangeSource::open(control).await {
            *publishing = true;
            let (events, control) = (self.clone(), control.clone());
            let publisher = ChangePublisher {
                events,
                control,
                source,
            };
            weft_base::task::spawn(weft_base::task::essential("events", publisher.run()));
        }
    }
}

impl ChangePublisher {
    async fn run(mut self) {
        let mut ticks = interval(tasks::INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                item = self.source.subscription.next() => match item {
                    Some(WatchItem::Changes { revision, changes }) => {
                        let local = self.control.membership().map(|member| member.node);
                        let ChangeSource { view, index, .. } = &mut self.source;
                        self.events.changes(view, index, local, revision, &changes);
                        changes.iter().for_each(|change| drop(index.apply(change)));
                        view.apply(revision, &changes);
                    }
                    // Changes were missed, or the node has joined another cluster.
                    Some(WatchItem::Snapshot(_)) | None => self.resubscribe().await,
                },
                _ = ticks.tick() => {
                    for event in self.source.tasks.poll(&self.control, self.source.view.revision) {
                        self.events.send(event);
                    }
                }
                () = self.events.sender.closed() => {
                    let mut publishing = self.events.publishing.lock().await;
                    if self.events.sender.receiver_count() == 0 {
                        *publishing = false;
                        return;
                    }
                }
            }
        }
    }

    async fn resubscribe(&mut self) {
        match ChangeSource::open(&self.control).await {
            Some(source) => {
                self.source = source;
                self.events.snapshot(self.source.view.revision);
            }
            None => tokio::time::sleep(ASK_MANAGER).await,
        }
    }
}
