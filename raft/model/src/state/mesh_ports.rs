//! Assigns the numbers that identify published ports between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{CommandDecision, State};
use crate::command::Object;
use crate::replay::FLOATING_IPS;
use crate::rows::{Change, PortKey, Protocol, Service, ServiceId};

impl State {
    /// Completes the changed services.
    pub(super) fn assign_mesh_ports(&self, decision: &mut CommandDecision) {
        for change in &mut decision.changes {
            if let Change::Service(row) = change
                && self.is_at(FLOATING_IPS)
                && !row.is_retired()
            {
                let assigned = self.mesh_ports(row);
                if assigned == row.mesh_ports {
                    continue;
                }
                Arc::make_mut(row).mesh_ports = assigned;
                if matches!(&decision.object, Object::Service(it) if it.id == row.id) {
                    decision.object = Object::Service(row.clone());
                }
            }
        }
    }

    /// A port keeps its number, because connections depend on it. A new port gets its published number if that is
    /// free, and otherwise the highest free one, which lies above the usual ephemeral ports.
    fn mesh_ports(&self, row: &Service) -> BTreeMap<PortKey, u16> {
        let old = self.view.services.get(&row.id);
        let former = old.into_iter().flat_map(|old| {
            let ports = old.ports.iter();
            ports.map(|port| (port.key(), old.mesh_port(port)))
        });
        let former: BTreeMap<PortKey, u16> = former.collect();
        let mut keys = Vec::from_iter(row.ports.iter().map(|port| port.key()));
        keys.sort_by_key(|key| !former.contains_key(key));

        let (mut taken, mut assigned) = (BTreeSet::new(), BTreeMap::new());
        let mut spare = (1..=u16::MAX).rev();
        for key @ (protocol, published, _) in keys {
            let mut claim = |number: &u16| {
                !self.is_mesh_port_of_other(protocol, *number, row.id)
                    && taken.insert((protocol, *number))
            };
            let preferred = former.get(&key).copied().unwrap_or(published);
            let number = Some(preferred)
                .filter(&mut claim)
                .or_else(|| spare.find(claim));
            assigned.extend(number.filter(|it| *it != published).map(|it| (key, it)));
        }
        assigned
    }

    fn is_mesh_port_of_other(&self, protocol: Protocol, number: u16, own: ServiceId) -> bool {
        let all = (protocol, number, ServiceId::MIN)..=(protocol, number, ServiceId::MAX);
        let mut users = self.index.mesh_ports.range(all);
        users.any(|(.., service)| *service != own)
    }
}
