//! Sends events for persistent problems of this node.

use tokio::sync::watch;
use weft_raft::control::ControlPlane;

use crate::events::EventBroadcaster;

/// Sends events until the control plane ends. `what` precedes the reason in each message.
pub(super) async fn publish_problems(
    control: ControlPlane,
    events: EventBroadcaster,
    mut trouble: watch::Receiver<Option<String>>,
    what: &'static str,
) {
    let mut reported: Option<String> = None;
    // The problem may already exist.
    trouble.mark_changed();
    while trouble.changed().await.is_ok() {
        let now = trouble.borrow_and_update().clone();
        // Send one event when the problem starts and one when it ends, but none for retries in between.
        let (message, cleared) = match (&reported, &now) {
            (None, Some(why)) => (format!("{what}: {why}"), false),
            (Some(message), None) => (message.clone(), true),
            _ => continue,
        };
        if let Some(member) = control.membership() {
            control.with_view(|view| events.node_trouble(view, member.node, &message, cleared));
        }
        reported = (!cleared).then_some(message);
    }
}
