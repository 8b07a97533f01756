//! Plans the changes to the containers' load balancing tables, without I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_lb::spec::{Changes, Spec};
use weft_model::{NetworkId, View};
use weft_netns::NamespaceIdentity;
use weft_overlay::NetnsRef;
use weft_translate::services::{
    self, LocalContainer, LocalNode, ServiceIndex, ServicesDirty, Vip, VipBackends,
};

use super::loads::{self, BalancingNamespace, ByPlace};
use super::table::TableChange;

/// Input for the desired tables.
#[derive(Clone, Copy, Debug)]
pub(super) struct TableInputs<'a> {
    pub(super) view: &'a View,
    pub(super) index: &'a ServiceIndex,
    pub(super) here: LocalNode<'a>,
    pub(super) loads: &'a ByPlace,
}

/// Extent of a reconciliation.
#[derive(Clone, Copy, Debug)]
pub(super) enum PlanScope<'a> {
    /// All containers, including tables that an earlier agent may have left.
    Start,
    /// All containers.
    All,
    /// Only containers that these changes affect, without new backends.
    Touched(&'a ServicesDirty),
    /// These virtual IP addresses of one container.
    Part(NamespaceIdentity, &'a BTreeSet<Vip>),
}

/// Work by container, with references to its namespace if known.
pub(super) type ContainerPlan = BTreeMap<NamespaceIdentity, (TableChange, BTreeSet<NetnsRef>)>;

/// Plans the work in the scope. `known` contains the containers that have, or may have, a table.
pub(super) fn plan(
    wanted: TableInputs<'_>,
    known: &BTreeSet<NamespaceIdentity>,
    scope: PlanScope<'_>,
) -> ContainerPlan {
    let planner = ContainerPlanner {
        wanted,
        known,
        start: matches!(scope, PlanScope::Start),
        containers: BTreeMap::new(),
        specs: BTreeMap::new(),
        members: BTreeMap::new(),
        plan: ContainerPlan::new(),
    };
    planner.plan(scope)
}

struct ContainerPlanner<'a> {
    wanted: TableInputs<'a>,
    known: &'a BTreeSet<NamespaceIdentity>,
    start: bool,
    containers: BTreeMap<NamespaceIdentity, Option<LocalContainer>>,
    /// Containers on the same networks share one specification.
    specs: BTreeMap<BTreeSet<NetworkId>, Arc<Spec>>,
    members: BTreeMap<BTreeSet<NetworkId>, Arc<VipBackends>>,
    plan: ContainerPlan,
}

impl ContainerPlanner<'_> {
    fn plan(mut self, scope: PlanScope<'_>) -> ContainerPlan {
        let TableInputs { index, here, .. } = self.wanted;
        match scope {
            PlanScope::Start | PlanScope::All => {
                let places = index.places_on(here.node);
                for place in places.union(self.known) {
                    self.whole(*place);
                }
            }
            PlanScope::Touched(dirty) => {
                let local = dirty.places.iter().filter(|(node, _)| *node == here.node);
                for (_, place) in local {
                    self.whole(*place);
                }
                for vip in &dirty.vips {
                    for place in index.places_on_network(here.node, vip.0) {
                        self.part(place, *vip);
                    }
                }
                for place in dirty.loads.intersection(self.known) {
                    self.by_load(*place);
                }
            }
            PlanScope::Part(place, vips) => {
                for vip in vips {
                    self.part(place, *vip);
                }
            }
        }
        self.plan
    }

    /// Plans the complete table of a container.
    fn whole(&mut self, place: NamespaceIdentity) {
        let container = self.container(place);
        let netns = container.as_ref().map(|container| container.netns.clone());
        let work = match container {
            Some(container) if services::has_services(self.wanted.index, &container) => {
                let spec = self.spec(&container);
                let spec = self.weighed(place, spec);
                let members = self.start.then(|| self.members(&container));
                Some(TableChange::Make { spec, members })
            }
            _ if self.known.contains(&place) => Some(TableChange::Remove),
            _ => self.start.then_some(TableChange::Sweep),
        };
        if let Some(work) = work {
            self.plan.insert(place, (work, netns.unwrap_or_default()));
        }
    }

    /// Plans the `least-conn` services of a container.
    fn by_load(&mut self, place: NamespaceIdentity) {
        let Some(container) = self.container(place) else {
            return;
        };
        for vip in self.wanted.index.vips_by_load() {
            if container.networks.contains(&vip.0) {
                self.part(place, vip);
            }
        }
    }

    /// Plans one service of a container.
    fn part(&mut self, place: NamespaceIdentity, vip: Vip) {
        let Some(container) = self.container(place) else {
            return;
        };
        let TableInputs {
            view, index, loads, ..
        } = self.wanted;
        if !self.known.contains(&place) || !services::has_services(index, &container) {
            self.whole(place);
            return;
        }
        let changes = || {
            // The balancer also removes the single ports of this address that are not among the changes.
            let mut changes = Changes::from([(services::key(vip), None)]);
            for (key, mut service) in services::container_service(view, index, &container, vip) {
                loads::set_weights(
                    &key,
                    &mut service,
                    loads.get(&BalancingNamespace::Container(place)),
                );
                changes.insert(key, Some(service));
            }
            changes
        };
        match self.plan.get_mut(&place) {
            Some((TableChange::Change(planned), _)) => planned.extend(changes()),
            // The complete table is planned already.
            Some(_) => {}
            None => {
                let work = (TableChange::Change(changes()), container.netns);
                self.plan.insert(place, work);
            }
        }
    }

    fn container(&mut self, place: NamespaceIdentity) -> Option<LocalContainer> {
        let TableInputs { index, here, .. } = self.wanted;
        let found = self.containers.entry(place);
        found
            .or_insert_with(|| services::container(index, here, place))
            .clone()
    }

    fn spec(&mut self, container: &LocalContainer) -> Arc<Spec> {
        let TableInputs { view, index, .. } = self.wanted;
        let made = self.specs.entry(container.networks.clone());
        made.or_insert_with(|| Arc::new(services::container_services(view, index, container)))
            .clone()
    }

    /// Applies the weights that result from the loads of a container.
    fn weighed(&self, place: NamespaceIdentity, spec: Arc<Spec>) -> Arc<Spec> {
        let load = self.wanted.loads.get(&BalancingNamespace::Container(place));
        if load.is_none() {
            return spec;
        }
        let mut own = Spec::clone(&spec);
        for (key, service) in &mut own {
            loads::set_weights(key, service, load);
        }
        Arc::new(own)
    }

    fn members(&mut self, container: &LocalContainer) -> Arc<VipBackends> {
        let TableInputs { view, index, .. } = self.wanted;
        let made = self.members.entry(container.networks.clone());
        made.or_insert_with(|| Arc::new(services::container_members(view, index, container)))
            .clone()
    }
}

#[cfg(test)]
mod tests {
    use weft_model::samples::{client, member, service};
    use weft_model::{BackendState, Change, Endpoint, EndpointId, ServiceId};
    use weft_translate::services::testing::{HERE, IndexedView, place, vip};

    use super::*;

    /// Containers 2 and 3 are on this node, on one network each; the backends are on another node.
    fn known() -> IndexedView {
        IndexedView::of(
            &[service(1, &[1]), service(2, &[1])],
            &[
                client(2, 1, 1),
                client(3, 2, 1),
                member(4, 1, 2, 1),
                client(5, 1, 3),
            ],
        )
    }

    /// Returns a short description of the work for each container.
    fn planned(known: &IndexedView, tables: &[u8], scope: PlanScope<'_>) -> Vec<(u64, String)> {
        let wanted = TableInputs {
            view: &known.view,
            index: &known.index,
            here: HERE,
            loads: &ByPlace::new(),
        };
        let tables = tables.iter().map(|number| place(*number)).collect();
        let plan = plan(wanted, &tables, scope);
        let word = |work: &TableChange| match work {
            TableChange::Make { spec, members } => match members {
                Some(_) => format!("make {} and forget strays", spec.len()),
                None => format!("make {}", spec.len()),
            },
            TableChange::Change(changes) => {
                let gone = changes.values().filter(|service| service.is_none());
                format!("change {} of them gone {}", changes.len(), gone.count())
            }
            TableChange::Remove => "remove".to_owned(),
            TableChange::Sweep => "sweep".to_owned(),
        };
        let rows = plan.iter();
        rows.map(|(place, (work, _))| (place.inode, word(work)))
            .collect()
    }

    fn words(plan: &[(u64, &str)]) -> Vec<(u64, String)> {
        let rows = plan.iter();
        rows.map(|(place, word)| (*place, (*word).to_owned()))
            .collect()
    }

    #[test]
    fn only_containers_with_services_get_tables() {
        let known = known();
        let plan = planned(&known, &[], PlanScope::All);
        assert_eq!(plan, words(&[(2, "make 2")]));
        // Tables of an earlier agent are searched for once.
        let plan = planned(&known, &[], PlanScope::Start);
        let start = [(2, "make 2 and forget strays"), (3, "sweep")];
        assert_eq!(plan, words(&start));
        let none = IndexedView::of(&[], &[client(2, 1, 1)]);
        assert_eq!(planned(&none, &[], PlanScope::All), []);
    }

    #[test]
    fn backend_change_updates_each_table_once() {
        let mut known = known();
        known.put(client(6, 1, 1));
        let dirty = known.put(Endpoint {
            weight: 7,
            ..member(4, 1, 2, 1)
        });
        let plan = planned(&known, &[2], PlanScope::Touched(&dirty));
        // Container 6 has no table yet.
        assert_eq!(
            plan,
            words(&[(2, "change 1 of them gone 0"), (6, "make 2")])
        );
    }

    #[test]
    fn attached_member_changes_only_its_own_table() {
        let mut known = known();
        let others: Vec<u8> = (10..90).collect();
        for number in &others {
            known.put(member(*number, 1, 1, 1));
        }
        let tables = [&others[..], &[2]].concat();
        let starting = Endpoint {
            backend: BackendState::Starting,
            ..member(6, 1, 1, 1)
        };
        let dirty = known.put(starting);
        let plan = planned(&known, &tables, PlanScope::Touched(&dirty));
        assert_eq!(plan, words(&[(6, "make 2")]));
        // The other containers follow one by one.
        let dirty = known.put(member(6, 1, 1, 1));
        assert_eq!(planned(&known, &tables, PlanScope::Touched(&dirty)), []);
        let plan = planned(&known, &tables, PlanScope::Part(place(2), &dirty.grown));
        assert_eq!(plan, words(&[(2, "change 1 of them gone 0")]));
    }

    #[test]
    fn last_removed_service_removes_table() {
        let mut known = known();
        let gone = |number| Change::ServiceGone(ServiceId::new([number; 10]));
        let dirty = known.apply(&[gone(1)]);
        let plan = planned(&known, &[2], PlanScope::Touched(&dirty));
        assert_eq!(plan, words(&[(2, "change 1 of them gone 1")]));
        let dirty = known.apply(&[gone(2)]);
        let plan = planned(&known, &[2], PlanScope::Touched(&dirty));
        assert_eq!(plan, words(&[(2, "remove")]));
        assert_eq!(planned(&known, &[], PlanScope::Touched(&dirty)), []);
    }

    #[test]
    fn table_follows_attach_and_detach() {
        let mut known = known();
        let dirty = known.put(client(6, 1, 1));
        let plan = planned(&known, &[2], PlanScope::Touched(&dirty));
        assert_eq!(plan, words(&[(6, "make 2")]));
        let gone = Change::EndpointGone(EndpointId::new([6; 10]));
        let dirty = known.apply(&[gone]);
        let plan = planned(&known, &[2, 6], PlanScope::Touched(&dirty));
        assert_eq!(plan, words(&[(6, "remove")]));
        // A complete reconciliation has the same result.
        let plan = planned(&known, &[2, 9], PlanScope::All);
        assert_eq!(plan, words(&[(2, "make 2"), (9, "remove")]));
        // Containers on other nodes are ignored.
        let dirty = known.put(client(7, 1, 2));
        assert_eq!(planned(&known, &[2], PlanScope::Touched(&dirty)), []);
    }

    #[test]
    fn services_follow_the_containers_network() {
        let mut known = known();
        let dirty = known.put(client(2, 2, 1));
        let plan = planned(&known, &[2], PlanScope::Touched(&dirty));
        assert_eq!(plan, words(&[(2, "remove")]));
        let dirty = known.apply(&[Change::Service(Arc::new(service(1, &[1, 2])))]);
        assert!(dirty.vips.contains(&vip(2, 1)));
        let plan = planned(&known, &[], PlanScope::Touched(&dirty));
        assert_eq!(plan, words(&[(2, "make 1"), (3, "make 1")]));
    }
}
