//! Applies the frames of one watch session.

use std::sync::Arc;

use tokio::time::Instant;
use weft_model::codec::{self, CodecError};
use weft_model::{Change, NodeId, Revision, View};
use weft_transport::{FrameReceiver, StreamError};

use super::WatchTarget;
use crate::control::running::{ActiveMembership, lock};
use crate::wire::{Failure, Leader, ManagerFrame, Position};

pub(super) const ENDED: &str = "closed by the manager";
const BEHIND: &str = "the manager's revision is behind this node's";

/// Open watch session.
pub(super) struct WatchSession<'a> {
    pub(super) running: &'a ActiveMembership,
    pub(super) target: WatchTarget<'a>,
    pub(super) manager: NodeId,
    /// Whether the manager sends only the part of the state that concerns this node.
    pub(super) part: bool,
    /// Whether the manager has sent anything.
    pub(super) heard: bool,
    /// Position that the next view or changes lead to.
    pub(super) position: Option<Position>,
}

impl WatchSession<'_> {
    pub(super) async fn take_in(&mut self, mut receiver: FrameReceiver) -> String {
        let mut snapshot = Vec::new();
        let mut lost_since = None;
        loop {
            let frame = match receiver.recv().await {
                Ok(Some(frame)) => frame,
                Ok(None) | Err(StreamError::Closed) => return ENDED.to_owned(),
                Err(error) => return error.to_string(),
            };
            let frame = match codec::decode::<ManagerFrame>(&frame) {
                Ok(frame) => frame,
                Err(error) => return self.unread(&error),
            };
            self.heard = true;
            let taken = match frame {
                ManagerFrame::Snapshot { more, data } => {
                    self.take_piece(&mut snapshot, &data.0, more)
                }
                ManagerFrame::Changes { revision, changes } => self.take_changes(revision, changes),
                ManagerFrame::Alive { leader, quorum } => {
                    self.take_status(leader, quorum, &mut lost_since)
                }
                ManagerFrame::Position(position) => {
                    self.position = Some(position);
                    Ok(())
                }
                ManagerFrame::Managers(answering) => {
                    if self.target.own {
                        self.running.peers.told(self.manager, answering);
                    }
                    Ok(())
                }
                ManagerFrame::Refused(failure) => {
                    if matches!(failure, Failure::Removed) {
                        self.running.told_removed(self.manager);
                    }
                    Err(format!("refused: {failure:?}"))
                }
            };
            if let Err(reason) = taken {
                return reason;
            }
        }
    }

    /// Ends the session when the manager repeats that it has no leader.
    fn take_status(
        &self,
        leader: Option<Leader>,
        quorum: bool,
        lost_since: &mut Option<Instant>,
    ) -> Result<(), String> {
        let running = self.running;
        if leader.is_some() {
            running.set_leader_hint(leader);
        }
        if self.target.own {
            running.contact.set_led(quorum, leader);
        }
        *lost_since = (!quorum).then(|| lost_since.unwrap_or_else(Instant::now));
        // A node without a view needs this manager's, even if it is not current.
        let patience = if self.target.hub.revision() == 0 {
            running.timing.settling()
        } else {
            running.paced(running.report_interval()) * 3 / 2 + running.own_turn()
        };
        if lost_since.is_some_and(|since| since.elapsed() > patience) {
            return Err("the manager has lost its leader".to_owned());
        }
        Ok(())
    }

    fn advance(&self) {
        if self.position.is_some() {
            *lock(self.target.position) = self.position;
        }
    }

    fn take_piece(&self, whole: &mut Vec<u8>, piece: &[u8], more: bool) -> Result<(), String> {
        if whole.len() + piece.len() > codec::MAX_LEN {
            return Err("the view exceeds the size limit".to_owned());
        }
        whole.extend_from_slice(piece);
        if more {
            return Ok(());
        }
        let view: View =
            codec::decode(&std::mem::take(whole)).map_err(|error| self.unread(&error))?;
        tracing::debug!(
            revision = view.revision,
            part = self.part,
            "applied a complete view"
        );
        let hub = self.target.hub;
        let taken = match self.part {
            true => hub.reset_part(view, self.running.node),
            // An equal or older view changes nothing, unless the hub had only part of the state.
            false => hub.reset(view) || !hub.is_part(),
        };
        if !taken {
            // Later changes from this manager would not match this node's state.
            return Err(BEHIND.to_owned());
        }
        self.advance();
        self.running.lineage.unsaved.notify_one();
        if self.target.own {
            self.running.remember_managers();
        }
        Ok(())
    }

    /// Describes a message that cannot be decoded; logs the first one from a newer version.
    fn unread(&self, error: &CodecError) -> String {
        let text = error.to_string();
        if error.is_of_later_version() && self.running.outdated.set(text.clone()).is_ok() {
            tracing::error!(manager = %self.manager, "{text}");
        }
        text
    }

    fn take_changes(&self, revision: Revision, changes: Arc<[Change]>) -> Result<(), String> {
        let nodes = changes
            .iter()
            .any(|change| matches!(change, Change::Node(_) | Change::NodeGone(_)));
        let hub = self.target.hub;
        self.advance();
        match self.part {
            true => hub.publish_part(revision, changes),
            false => hub.publish(revision, changes),
        };
        if hub.is_part() != self.part {
            return Err("this node needs a different part of the state now".to_owned());
        }
        if nodes && self.target.own {
            self.running.remember_managers();
        }
        Ok(())
    }
}
