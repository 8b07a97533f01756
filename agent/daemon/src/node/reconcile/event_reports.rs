//! Sends events about the results of a reconciliation.

use std::collections::BTreeSet;

use tracing::info;
use weft_api::types::EventAction;
use weft_model::EndpointId;

use super::Reconciler;
use crate::node::kernel_state::KernelState;

impl Reconciler {
    /// Reports new notices of endpoints.
    pub(super) fn report_notices(&self, next: &KernelState) {
        let known = self.state.borrow().clone();
        let ids = { next.notices.keys() }.filter_map(|id| id.parse::<EndpointId>().ok());
        let local = self.control.membership().map(|member| member.node);
        let apart = { next.apart.keys() }
            .flat_map(|network| self.index.endpoints(*network))
            .filter(|row| Some(row.node) == local);
        let ids = ids.chain(apart.map(|row| row.id));
        let ids: BTreeSet<EndpointId> = ids.chain(next.names_failed.keys().copied()).collect();
        for row in ids.iter().filter_map(|id| self.view.endpoints.get(id)) {
            let notice = next
                .notice(row)
                .filter(|notice| known.notice(row) != Some(notice));
            if let Some(notice) = notice {
                info!(endpoint = %row.id, notice);
                self.events.notice(&self.view, row, notice.clone());
            }
        }
    }

    /// Reports networks that have started or ceased to fail on this node.
    pub(super) fn report_problems(&self, next: &KernelState) {
        let Some(member) = self.control.membership() else {
            return;
        };
        let known = self.state.borrow().clone();
        let tell = |id: &String, action, why: &String| {
            if let Ok(id) = id.parse() {
                let place = (member.node, id);
                self.events.trouble(&self.view, place, action, why);
            }
        };
        for (id, why) in &next.failed {
            if known.failed.get(id) != Some(why) {
                tell(id, EventAction::Warning, why);
            }
        }
        for (id, why) in &known.failed {
            if !next.failed.contains_key(id) {
                tell(id, EventAction::Cleared, why);
            }
        }
    }

    /// Reports repairs, including those of the host configuration for encrypted networks.
    pub(super) fn report_repairs(&mut self, next: &mut KernelState) {
        let closed = self.encryptor.repairs();
        next.repairs += closed - std::mem::replace(&mut self.closed_again, closed);
        let repairs = next.repairs - self.state.borrow().repairs;
        if let (Some(member), 1..) = (self.control.membership(), repairs) {
            self.events.repaired(&self.view, member.node, repairs);
        }
    }
}
