//! Finds the settings that a node must keep when the cluster continues from an earlier state.
//!
//! The patterns here name every field, so that a new table or setting does not compile until it has a rule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_model::{
    Cluster, KeptSetting, LabelKind, Network, NetworkId, NetworkSettings, Node, NodeId,
    POLICY_LABELS, Protocol, Revision, Service, ServiceId, View,
};

use crate::consensus::history;

/// Returns the groups of settings that a node keeps: the changes in `lost`, and those from earlier restores.
pub(super) fn groups(lost: &View, now: &View, node: NodeId) -> Vec<Vec<KeptSetting>> {
    let comparison = Comparison::new(lost, now);
    let latest = comparison.settings();
    let earlier = lost
        .kept_groups()
        .iter()
        .filter(|group| group.applies_to(node));
    let earlier = earlier.map(|group| {
        let mut settings = group.settings.clone();
        // Its policies counted together with the other policies of `lost`.
        if settings.iter().any(concerns_policies) {
            let keys: BTreeSet<_> = settings.iter().map(KeptSetting::key).collect();
            let others = latest
                .iter()
                .filter(|setting| concerns_policies(setting) && !keys.contains(&setting.key()));
            settings.extend(others.cloned());
        }
        settings
    });
    let mut groups: Vec<Vec<KeptSetting>> = earlier.collect();
    groups.insert(0, latest);
    for settings in &mut groups {
        settings.retain(|setting| setting.differs(now));
    }
    groups.retain(|settings| !settings.is_empty());
    groups
}

fn concerns_policies(setting: &KeptSetting) -> bool {
    matches!(setting, KeptSetting::Policy(..) | KeptSetting::Labels(..))
}

struct Comparison<'a> {
    lost: &'a View,
    now: &'a View,
    /// A revision up to which both histories are known to agree.
    common: Revision,
}

impl<'a> Comparison<'a> {
    fn new(lost: &'a View, now: &'a View) -> Self {
        // A restore begins a new number, so the rows with the node's number are from the backup.
        let number = history::number(lost.revision);
        let is_backed_up = |revision| {
            history::number(revision) == number && history::number(now.revision) != number
        };
        let common = [
            last_common(&lost.nodes, &now.nodes, |row| row.revision, is_backed_up),
            last_common(
                &lost.networks,
                &now.networks,
                |row| row.revision,
                is_backed_up,
            ),
            last_common(
                &lost.endpoints,
                &now.endpoints,
                |row| row.revision,
                is_backed_up,
            ),
            last_common(
                &lost.services,
                &now.services,
                |row| row.revision,
                is_backed_up,
            ),
            last_common(
                &lost.policies,
                &now.policies,
                |row| row.revision,
                is_backed_up,
            ),
        ];
        Self {
            lost,
            now,
            common: common.into_iter().max().unwrap_or_default(),
        }
    }

    /// Returns the settings of `lost` that may be newer than those of `now`, also if they are equal.
    fn settings(&self) -> Vec<KeptSetting> {
        let View {
            revision,
            cluster,
            nodes,
            networks: _,
            // Each node registers its own again.
            endpoints: _,
            services: _,
            policies,
            floating_ips,
        } = self.lost;
        if *revision <= self.common {
            return Vec::new();
        }
        let mut settings = Vec::new();
        settings.extend(cluster.as_ref().and_then(|row| self.encryption(row)));
        // A restore rewrites the rows of the managers that it discards.
        let is_older = |row: &Node| row.revision <= *revision || history::is_first(row.demoted);
        let removed = self
            .now
            .nodes
            .values()
            .filter(|row| !nodes.contains_key(&row.id) && is_older(row));
        settings.extend(removed.map(|row| KeptSetting::RemovedNode(row.id)));
        settings.extend(self.networks());
        settings.extend(self.services());
        let names = policies.values().chain(self.now.policies.values());
        for name in names
            .map(|row| row.name.to_ascii_lowercase())
            .collect::<BTreeSet<_>>()
        {
            let [lost, now] = [self.lost, self.now].map(|view| view.policy_named(&name));
            if self.is_lost(lost.map(|row| row.revision), now.map(|row| row.revision)) {
                settings.push(KeptSetting::Policy(name, lost.cloned()));
            }
        }
        for address in floating_ips
            .keys()
            .chain(self.now.floating_ips.keys())
            .collect::<BTreeSet<_>>()
        {
            let [lost, now] = [self.lost, self.now].map(|view| view.floating_ips.get(address));
            if self.is_lost(lost.map(|row| row.revision), now.map(|row| row.revision)) {
                settings.push(KeptSetting::FloatingIp(*address, lost.cloned()));
            }
        }
        settings
    }

    /// Whether the lost version of a row that only commands change may be the later one.
    fn is_lost(&self, lost: Option<Revision>, now: Option<Revision>) -> bool {
        lost.is_none_or(|revision| revision > self.common)
            && now.is_none_or(|revision| revision <= self.lost.revision)
    }

    fn encryption(&self, cluster: &Cluster) -> Option<KeptSetting> {
        let Cluster {
            encryption,
            // See `groups`.
            kept: _,
            // These do not decide about packets. Nodes do not follow a manager with another CA.
            id: _,
            data_path_port: _,
            pools: _,
            pool_mask_length: _,
            cert_expiry_s: _,
            ca_cert: _,
            created_ms: _,
            former_ca: _,
            protocol: _,
            autolock: _,
            required_protocol: _,
            custom_esp_port: _,
        } = cluster;
        (encryption.since > self.common).then_some(KeptSetting::Encryption {
            mode: encryption.mode?,
            is_encrypted: encryption.is_wanted && encryption.sends(),
        })
    }

    /// Compares networks by their names, because users of Swarm encrypt a network by creating it again.
    fn networks(&self) -> Vec<KeptSetting> {
        let active = self.lost.networks.values().filter(|row| !row.is_retired());
        let by_name: BTreeMap<String, &Arc<Network>> = active
            .map(|row| (row.name.to_ascii_lowercase(), row))
            .collect();
        let abandoned = self.abandoned_networks();
        let settings = self.now.networks.values().filter_map(|restored| {
            let lost = by_name.get(&restored.name.to_ascii_lowercase());
            let mut kept = lost
                .and_then(|row| self.options(row))
                .unwrap_or(restored.settings);
            kept.encrypted = restored.driver.has_tunnels()
                && (kept.encrypted || abandoned.contains(&restored.id));
            (kept != restored.settings).then_some(KeptSetting::Network(restored.id, kept))
        });
        settings.collect()
    }

    /// Returns the networks that services had left for encrypted ones. Their tasks return there with the former specs.
    fn abandoned_networks(&self) -> BTreeSet<NetworkId> {
        let mut abandoned = BTreeSet::new();
        for (restored, lost) in self.surviving_services() {
            let networks = lost.networks.iter().map(|on| on.network);
            if lost.revision > self.common && networks.clone().any(|id| self.lost.is_encrypted(id))
            {
                let names: BTreeSet<&String> = networks
                    .filter_map(|id| Some(&self.lost.networks.get(&id)?.name))
                    .collect();
                let former = restored
                    .networks
                    .iter()
                    .filter_map(|on| self.now.networks.get(&on.network));
                abandoned.extend(
                    former
                        .filter(|row| !names.contains(&row.name))
                        .map(|row| row.id),
                );
            }
        }
        abandoned
    }

    /// Returns the restored and the lost row of each service in both views. One that was created again counts by its name.
    fn surviving_services(&self) -> impl Iterator<Item = (&'a Service, &'a Service)> + use<'a> {
        let active = self.lost.services.values().filter(|row| !row.is_retired());
        let by_name: BTreeMap<String, &Service> = active
            .map(|row| (row.name.to_ascii_lowercase(), &**row))
            .collect();
        let restored = self.now.services.values();
        restored
            .filter_map(move |row| Some((&**row, *by_name.get(&row.name.to_ascii_lowercase())?)))
    }

    fn options(&self, network: &Network) -> Option<NetworkSettings> {
        let Network {
            settings,
            revision,
            // These do not decide who may send or read packets.
            id: _,
            name: _,
            driver: _,
            vni: _,
            subnets: _,
            routes: _,
            aux_addresses: _,
            mtu: _,
            ingress: _,
            allow_overlap: _,
            labels: _,
            created_ms: _,
            grows: _,
        } = network;
        (*revision > self.common).then_some(*settings)
    }

    fn services(&self) -> Vec<KeptSetting> {
        let selects_labels = has_label_selectors(self.lost) || has_label_selectors(self.now);
        let [lost_ports, restored_ports] = [self.lost, self.now].map(task_ports);
        let mut settings = Vec::new();
        for (restored, service) in self.surviving_services() {
            let Service {
                id,
                ports,
                revision,
                // See `LabelKind`.
                labels: _,
                // These restrict no client, or derive from other rows.
                name: _,
                networks: _,
                mode: _,
                settings: _,
                ends_with_endpoints: _,
                mesh_ports: _,
                encrypted_ports: _,
            } = service;
            let mut closed = restored_ports
                .get(&restored.id)
                .cloned()
                .unwrap_or_default();
            closed.retain(|port| !lost_ports.get(id).is_some_and(|open| open.contains(port)));
            settings.push(KeptSetting::ClosedTaskPorts(restored.id, closed));
            if *revision <= self.common {
                continue;
            }
            settings.push(KeptSetting::Ports(restored.id, ports.clone()));
            let kinds = [
                Some(LabelKind::Policy),
                selects_labels.then_some(LabelKind::Selectable),
            ];
            let kinds = kinds.into_iter().flatten();
            settings
                .extend(kinds.map(|kind| KeptSetting::Labels(restored.id, kind, kind.of(service))));
        }
        settings
    }
}

/// Returns the highest revision of a row in `now` that the lost history contains too.
fn last_common<K: Ord, R: PartialEq>(
    lost: &BTreeMap<K, R>,
    now: &BTreeMap<K, R>,
    revision: impl Fn(&R) -> Revision,
    is_backed_up: impl Fn(Revision) -> bool,
) -> Revision {
    let common = now
        .iter()
        .filter(|(key, row)| is_backed_up(revision(row)) || lost.get(key) == Some(row));
    common
        .map(|(_, row)| revision(row))
        .max()
        .unwrap_or_default()
}

/// Returns the ports that Docker publishes for the tasks of each service.
fn task_ports(view: &View) -> BTreeMap<ServiceId, BTreeSet<(Protocol, u16)>> {
    let mut by_service = BTreeMap::<_, BTreeSet<_>>::new();
    for (port, task) in view.nodes.values().flat_map(|node| node.task_ports.iter()) {
        by_service.entry(task.service).or_default().insert(*port);
    }
    by_service
}

/// Whether the labels of a service may decide a verdict. Otherwise each deployment would count as a difference.
fn has_label_selectors(view: &View) -> bool {
    let lists = view.policies.values().flat_map(|row| row.rules.lists());
    let services = view.services.values();
    let labels =
        services.flat_map(|row| POLICY_LABELS.iter().filter_map(|key| row.labels.get(*key)));
    let mut texts = lists.flat_map(|(_, list)| list).chain(labels);
    texts.any(|text| text.contains("label="))
}

#[cfg(test)]
mod tests;
