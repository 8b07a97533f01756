//! Translates changed endpoints alone, so that the cost does not grow with their networks.

use std::collections::BTreeMap;

use weft_model::{NetworkId, View};
use weft_overlay::EndpointChanges;

use super::services::LocalNode;
use super::{Dirty, device, has_interface, local_endpoint, mac, remote};

/// Returns the changes of each [`sandbox`](super::sandbox) in which only endpoints differ. Adds networks that must be
/// translated as a whole to `dirty`.
pub fn endpoint_changes(
    view: &View,
    dirty: &mut Dirty,
    here: LocalNode<'_>,
) -> BTreeMap<NetworkId, EndpointChanges> {
    let mut found: BTreeMap<NetworkId, EndpointChanges> = BTreeMap::new();
    let former = dirty.endpoints.values().flatten().map(|row| (row, false));
    let current = dirty
        .endpoints
        .keys()
        .filter_map(|id| Some((view.endpoints.get(id)?, true)));
    // Former rows come first: another endpoint may have their MAC address by now.
    for (row, exists) in former.chain(current) {
        let is_local = row.node == here.node;
        let is_attached = exists && !row.attachment.is_reserved();
        let has_rebooted = is_local && is_attached && row.attachment.boot_id != here.boot_id;
        // Routed endpoints depend on each other.
        let network = view.networks.get(&row.network).filter(|network| {
            !network.driver.is_routed() && device(&network.driver).is_none() && !has_rebooted
        });
        let Some(network) = network else {
            dirty.networks.insert(row.network);
            continue;
        };
        let changes = found.entry(network.id).or_default();
        if is_local {
            let is_present = exists && has_interface(row, here.boot_id);
            let local = is_present.then(|| local_endpoint(network, row, &[]));
            changes.locals.insert(row.id.to_string(), local);
        } else {
            let remote = match view.nodes.get(&here.node) {
                Some(own) if exists => remote(view, network, own, row),
                _ => None,
            };
            changes.remotes.insert(mac(row.mac), remote);
        }
    }
    found.retain(|network, _| !dirty.networks.contains(network));
    found
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_model::samples::{client, view};
    use weft_model::{Change, Endpoint, EndpointId};

    use super::*;
    use crate::services::testing::HERE;
    use crate::{EndpointIndex, sandbox};

    const NETWORK: NetworkId = NetworkId::new([1; 10]);

    fn put(row: Endpoint) -> Change {
        Change::Endpoint(Arc::new(row))
    }

    fn gone(number: u8) -> Change {
        Change::EndpointGone(EndpointId::new([number; 10]))
    }

    /// Returns whether the changes can be applied alone, and checks the result.
    fn apply_alone(view: &mut View, changes: &[Change]) -> bool {
        let mut index = EndpointIndex::of(view);
        let mut spec = sandbox(view, &index, NETWORK, HERE.node).unwrap();
        let mut dirty = Dirty::default();
        for change in changes.chunks(1) {
            dirty.merge(Dirty::of(&mut index, view, change));
            view.apply(view.revision + 1, change);
        }
        let Some(changes) = endpoint_changes(view, &mut dirty, HERE).remove(&NETWORK) else {
            assert_eq!(dirty.networks, [NETWORK].into());
            return false;
        };
        changes.apply(&mut spec);
        assert_eq!(Some(spec), sandbox(view, &index, NETWORK, HERE.node));
        true
    }

    #[test]
    fn changes_lead_to_the_whole_spec() {
        let view = &mut view();
        assert!(apply_alone(
            view,
            &[put(client(8, 1, 1)), put(client(9, 1, 3))]
        ));
        let successor = Endpoint {
            mac: client(9, 1, 3).mac,
            ..client(7, 1, 3)
        };
        assert!(apply_alone(view, &[gone(9), put(successor)]));
        assert!(apply_alone(view, &[put(client(8, 1, 3)), gone(8)]));
    }

    #[test]
    fn other_nodes_or_a_reboot_need_the_whole_network() {
        let view = &mut view();
        assert!(!apply_alone(view, &[put(client(8, 1, 2))]));
        assert!(!apply_alone(view, &[gone(8)]));
        let mut stale = client(9, 1, 1);
        stale.attachment.boot_id = "another".to_owned();
        assert!(!apply_alone(view, &[put(stale)]));
    }
}
