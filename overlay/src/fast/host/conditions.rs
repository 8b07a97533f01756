//! Follows the policies and observers of each network.

use std::collections::BTreeSet;
use std::io;

use tracing::warn;
use weft_bpf::{HostPrograms, Meters, Watch};

use super::FastHost;
use crate::fast::GATEWAY;
use crate::names;

impl FastHost {
    pub(in crate::fast) fn restrict(&mut self, id: &str, ports: BTreeSet<String>) {
        let before = self.restricted.remove(id).unwrap_or_default();
        let has_changed = before != ports;
        if !ports.is_empty() {
            self.restricted.insert(id.to_owned(), ports);
        }
        if !has_changed {
            return;
        }
        self.write_all(id);
        if let Some(kept) = self.bridges.get(id)
            && before.is_empty()
        {
            let ports = kept.stations.ports().cloned();
            self.defer_exits(id, ports.chain([names::VXLAN.to_owned()]).collect());
        }
    }

    pub(in crate::fast) fn revoke_leases(&mut self) -> io::Result<()> {
        let programs = self.programs.as_mut();
        programs.map_or(Ok(()), HostPrograms::revoke_leases)
    }

    pub(in crate::fast) fn watch(&mut self, id: &str, is_forced: bool, kind: Watch) {
        self.watches.entry(id.to_owned()).or_default().push(kind);
        // A forced fast path may be the only one that delivers.
        if !is_forced
            && id != GATEWAY
            && self.may_have_former(id)
            && let Err(error) = self.remove(id)
        {
            warn!(network = id, error, "cannot pause the fast path");
        }
        self.write_all(id);
    }

    pub(in crate::fast) fn unwatch(&mut self, id: &str, kind: Watch) {
        if let Some(kinds) = self.watches.get_mut(id)
            && let Some(index) = kinds.iter().position(|it| *it == kind)
        {
            kinds.swap_remove(index);
        }
        self.watches.retain(|_, kinds| !kinds.is_empty());
        self.write_all(id);
    }

    pub(super) fn watch_of(&self, id: &str) -> Option<Watch> {
        self.watches.get(id)?.iter().copied().max()
    }

    /// Returns `None` unless the network has a fast path.
    pub(in crate::fast) fn meters(&self, id: &str) -> Option<Meters> {
        let vni = self.bridges.get(id)?.stations.vni();
        Some(self.programs.as_ref()?.meters(vni))
    }
}
