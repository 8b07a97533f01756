//! Describes the device, routes and rules that lead the inner port's traffic to the user-space path.
#![deny(clippy::disallowed_methods, reason = "planners are pure")]

use std::net::IpAddr;

use weft_netns::Family;
use weft_netns::engine::{Kind, Link, Objects, Setting, TAP_SETTINGS};
use weft_netns::objects::{Route, RouteKind, RoutingRule, RuleAction, RuleSelector};

use super::spec::HostSpec;
use super::{MARK_OPENED, PROTOCOL, ROUTE_TABLE, RULE_PRIORITY, TAP, TAP_ADDRESS};

/// Metric of the route to the device.
const METRIC_DEVICE: u32 = 1;
/// Metric of the blackhole route.
const METRIC_NOWHERE: u32 = 0x7768;

/// Returns the objects in the host's namespace. `families` are those that the host has enabled.
pub(super) fn objects(spec: &HostSpec, families: &[Family], has_tap: bool) -> Objects {
    let mut objects = Objects::default();
    for &family in families {
        objects.routes.insert(Route {
            kind: RouteKind::Blackhole,
            ..default_route(family, METRIC_NOWHERE)
        });
        let select = RuleSelector::LocalTo(spec.inner_port);
        let action = RuleAction::Table(ROUTE_TABLE);
        let rule = RoutingRule::new(PROTOCOL, family, RULE_PRIORITY, select, action);
        objects.rules.insert(rule);
    }
    if spec.needs_reverse_path() {
        let select = RuleSelector::Mark {
            value: MARK_OPENED,
            mask: u32::MAX,
        };
        let action = RuleAction::Table(ROUTE_TABLE);
        objects.rules.insert(RoutingRule::new(
            PROTOCOL,
            Family::V4,
            RULE_PRIORITY,
            select,
            action,
        ));
    }
    if has_tap {
        objects.links.insert(TAP.to_owned(), tap(spec));
        objects.routes.insert(Route {
            device: Some(TAP.to_owned()),
            ..default_route(spec.family(), METRIC_DEVICE)
        });
    }
    objects
}

/// Returns the device. The kernel sends nothing on it by itself.
fn tap(spec: &HostSpec) -> Link {
    let settings = [
        Setting::Mtu(spec.tap_mtu),
        Setting::NoArp,
        Setting::NoLinkLocal,
        Setting::Up,
    ];
    let mut tap = Link::new(Kind::Borrowed, settings.into_iter().chain(TAP_SETTINGS));
    if spec.family() == Family::V4 {
        tap.settings
            .extend([Setting::LooseSources, Setting::MarkedSources]);
        tap.addresses.insert(IpAddr::V4(TAP_ADDRESS).into());
    }
    tap
}

fn default_route(family: Family, metric: u32) -> Route<String> {
    Route {
        table: ROUTE_TABLE,
        ..Route::new(PROTOCOL, family.everything(), metric)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use weft_netns::engine::{Change, State, plan};

    use super::*;
    use crate::host::Mode;

    fn whole() -> State {
        let spec = HostSpec {
            mode: Mode::Userspace,
            inner_port: 4790,
            local: [192, 0, 2, 1].into(),
            tap_mtu: 1458,
            allowed: BTreeMap::new(),
            as_esp_except: Default::default(),
            test_vni: None,
            routes: Default::default(),
            esp_port: 4500,
            wire: Default::default(),
        };
        State::of_host(objects(&spec, &Family::ALL, true))
    }

    fn is_blackhole(route: &Route<String>) -> bool {
        route.kind == RouteKind::Blackhole
    }

    #[test]
    fn rules_always_lead_to_a_blackhole_route() {
        let bare = State::of_host(Objects {
            links: [(TAP.to_owned(), Link::default())].into(),
            ..Objects::default()
        });
        for (wanted, mut kernel) in [(whole(), bare), (whole().emptied(), whole())] {
            let ops = plan(&wanted, &kernel);
            let changes_rule =
                |it: &Change| matches!(it, Change::AddRule(_) | Change::RemoveRule(_));
            assert_eq!(ops.iter().filter(|op| changes_rule(&op.change)).count(), 2);
            for op in ops {
                kernel.apply(&op);
                let host = &kernel.places[&op.place];
                let blackholes = host.routes.iter().filter(|it| is_blackhole(it)).count();
                assert!(host.rules.is_empty() || blackholes == 2, "after {op}");
            }
        }
    }
}
