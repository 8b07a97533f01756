//! Programs the bridge `weft-gw` and the containers' gateway interfaces.

use std::collections::{BTreeMap, BTreeSet};

use tracing::warn;
use weft_netns::NamespaceIdentity;
use weft_overlay::NetnsRef;
use weft_overlay::gateway::{Gateway, GatewayReport, GatewaySpec, SUBNET6};
use weft_translate::services::ContainerKey;
use weft_translate::services::published::{self, GatewayContainer, leg_key};

use super::PublishedPorts;
use crate::service_plane::plan::TableInputs;
use crate::service_plane::range;

impl PublishedPorts {
    pub(super) async fn gateway_spec(
        &self,
        wanted: TableInputs<'_>,
        targets: BTreeMap<NamespaceIdentity, GatewayContainer>,
    ) -> Result<GatewaySpec, String> {
        let TableInputs {
            view, index, here, ..
        } = wanted;
        let subnet4 = range::choose(view, self.wanted4, self.subnet4).await?;
        let mut spec = GatewaySpec {
            subnet4,
            subnet6: SUBNET6,
            mtu: published::mesh_mtu(view),
            legs: BTreeMap::new(),
            published: BTreeSet::new(),
            egress: BTreeMap::new(),
            udp_ports: BTreeMap::new(),
            listening: BTreeMap::new(),
            default_sources: BTreeMap::new(),
            reply_mtu: BTreeMap::new(),
            access: BTreeMap::new(),
            host: BTreeSet::new(),
            source_rules: self.sources.rules.clone(),
            shadowed: published::shadowed(view, index, here, subnet4),
            fast_path: published::fast_path(view),
            mesh: published::mesh(view, here.node),
            encrypted_mesh: published::encrypted_mesh(view, here.node),
        };
        let mut mtus = BTreeMap::new();
        for (place, target) in targets {
            let key = leg_key(place);
            spec.published.extend(target.published.then(|| key.clone()));
            if let Some(mesh) = target.mesh {
                let mtu = *mtus.entry(mesh).or_insert_with(|| mesh.path_mtu(view));
                spec.reply_mtu
                    .extend((mtu < spec.mtu).then(|| (key.clone(), mtu)));
            }
            if !target.egress.is_empty() {
                spec.egress.insert(key.clone(), target.egress);
            }
            if !target.listening.is_empty() {
                spec.listening.insert(key.clone(), target.listening);
            }
            if !target.default_sources.is_empty() {
                spec.default_sources
                    .insert(key.clone(), target.default_sources);
            }
            if !target.udp_ports.is_empty() {
                spec.udp_ports.insert(key.clone(), target.udp_ports);
            }
            if !target.access.is_empty() {
                if let Some(row) = view.nodes.get(&here.node) {
                    spec.host
                        .extend(row.addresses.iter().chain(&row.links.floating));
                }
                spec.access.insert(key.clone(), target.access);
            }
            spec.legs
                .extend(valid_netns(target.netns).map(|netns| (key, netns)));
        }
        Ok(spec)
    }

    /// Reconciles the whole gateway, or only the legs that differ from the last configuration.
    pub(super) async fn make_gateway(&mut self, spec: GatewaySpec, full: bool) -> usize {
        let made = self.made.take();
        let differing = made.as_ref().and_then(|made| made.differing_legs(&spec));
        self.apply_gateway(spec, differing.filter(|_| !full)).await
    }

    /// Reconciles only the legs of containers whose endpoints have changed, and returns the number of changes. `None`
    /// if that does not suffice.
    pub(super) async fn change_legs(
        &mut self,
        wanted: TableInputs<'_>,
        places: &BTreeSet<ContainerKey>,
    ) -> Option<usize> {
        let TableInputs {
            view, index, here, ..
        } = wanted;
        let local = || places.iter().filter(|(node, _)| *node == here.node);
        let keys: BTreeSet<String> = local().map(|(_, place)| leg_key(*place)).collect();
        // The gateway may end with its last leg.
        let stays = self.made.as_ref()?.legs.len() > keys.len();
        if !stays || self.error.is_some() || self.said().is_none() {
            return None;
        }
        let rows = local().flat_map(|place| index.endpoints_at(*place));
        let targets = published::targets(view, rows, here);
        let part = self.gateway_spec(wanted, targets).await.ok()?;
        let differing = self.made.as_mut()?.replace_legs(&keys, part)?;
        let spec = self.made.take()?;
        Some(self.apply_gateway(spec, Some(differing)).await)
    }

    /// Compares the legs of these containers with the kernel, and returns the number of changes.
    pub(super) async fn recheck_legs(&mut self, places: &BTreeSet<NamespaceIdentity>) -> usize {
        // Without it, a retry compares the whole gateway.
        let Some(spec) = self.made.take() else {
            return 0;
        };
        let keys = places.iter().map(|place| leg_key(*place));
        let keys = keys.filter(|key| spec.legs.contains_key(key)).collect();
        self.apply_gateway(spec, Some(keys)).await
    }

    async fn apply_gateway(&mut self, spec: GatewaySpec, part: Option<BTreeSet<String>>) -> usize {
        if part.as_ref().is_some_and(BTreeSet::is_empty) {
            self.made = Some(spec);
            return 0;
        }
        let mut gateway = match self.open_gateway() {
            Ok(gateway) => gateway,
            Err(error) => {
                self.fail(error);
                return 0;
            }
        };
        let report = match part {
            Some(keys) => {
                let places: BTreeSet<_> = keys.iter().filter_map(|key| place(key)).collect();
                self.forget(|place| places.contains(&place));
                let taken = self.legs.values().map(|leg| leg.v4).collect();
                gateway.reconcile_legs(&spec, keys, taken).await
            }
            None => {
                self.forget(|_| true);
                gateway.reconcile(Some(&spec)).await
            }
        };
        self.gateway = Some(gateway);
        let ops = report.ops;
        self.note(spec, report);
        ops
    }

    /// Discards the recorded state of some containers.
    pub(super) fn forget(&mut self, which: impl Fn(NamespaceIdentity) -> bool) {
        self.legs.retain(|place, _| !which(*place));
        self.failed.retain(|place, _| !which(*place));
        self.own_way.retain(|place, _| !which(*place));
    }

    /// Records the results for containers.
    pub(super) fn note(&mut self, spec: GatewaySpec, report: GatewayReport) {
        for (key, why) in &report.failed {
            warn!(
                leg = key,
                why, "cannot connect a container to the gateway; retrying"
            );
        }
        self.lost_target |= !report.gone.is_disjoint(&spec.published);
        let legs = report.legs.iter();
        let legs = legs.filter_map(|(key, leg)| Some((place(key)?, *leg)));
        self.legs.extend(legs);
        let failed = report.failed.into_iter();
        let failed = failed.filter_map(|(key, why)| Some((place(&key)?, why)));
        self.failed.extend(failed);
        let own_way = report.own_way.into_iter();
        let own_way = own_way.filter_map(|(key, families)| Some((place(&key)?, families)));
        self.own_way.extend(own_way);
        self.subnet4 = Some(spec.subnet4);
        let whole = report.error.is_none() && self.failed.is_empty();
        if let Some(error) = report.error {
            self.fail(error.to_string());
        }
        self.made = whole.then_some(spec);
    }

    pub(super) fn open_gateway(&mut self) -> Result<Gateway, String> {
        match self.gateway.take() {
            Some(gateway) => Ok(gateway),
            None => Gateway::open(self.hub.clone(), self.filters_sources)
                .map(|gateway| gateway.with_fast_path(self.fast_path.clone()))
                .map(|gateway| gateway.with_admission(self.admission.clone()))
                .map_err(|error| error.to_string()),
        }
    }
}

/// Selects a valid reference to a namespace, if there is a choice. The namespace outlives a process through
/// which one of its endpoints was attached.
fn valid_netns(ways: BTreeSet<NetnsRef>) -> Option<NetnsRef> {
    let open = match ways.len() {
        0 | 1 => None,
        _ => ways.iter().find(|netns| !netns.is_gone()).cloned(),
    };
    open.or_else(|| ways.into_iter().next())
}

/// Returns the container of the leg with this name.
fn place(key: &str) -> Option<NamespaceIdentity> {
    let (device, inode) = key.split_once('-')?;
    Some(NamespaceIdentity {
        device: u64::from_str_radix(device, 16).ok()?,
        inode: u64::from_str_radix(inode, 16).ok()?,
    })
}
