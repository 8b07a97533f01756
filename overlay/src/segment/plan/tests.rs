use proptest::prelude::*;
use proptest::sample::select;
use weft_netns::engine::plan;

use super::*;
use crate::segment::{IpVlanMode, MacVlanMode, SegmentDevice};
use crate::spec::{Mac, NetnsRef, StaticRoute};

const NETWORK: &str = "networkaaaaaaaaa";

fn spec(device: SegmentDevice, vlan: Option<u16>) -> SegmentSpec {
    let local = LocalEndpoint {
        netns: NetnsRef {
            path: "/n".into(),
            device: 4,
            inode: 1,
        },
        ifname: "eth0".to_owned(),
        mac: Mac([2, 0x42, 0, 0, 0, 1]),
        addresses: ["10.0.0.1/24", "fd00::1/64"]
            .map(|net| net.parse().unwrap())
            .into(),
        routes: [StaticRoute {
            destination: "0.0.0.0/0".parse().unwrap(),
            via: "10.0.0.254".parse().ok(),
        }]
        .into(),
        forwards: false,
        any_source: false,
        handover: Default::default(),
    };
    SegmentSpec {
        parent: "eth1".to_owned(),
        vlan,
        device,
        mtu: 1500,
        locals: [("e1".to_owned(), local)].into(),
    }
}

fn container() -> Place {
    Place::Container("e1".to_owned())
}

fn fresh() -> ObservedSegment {
    let mut observed = ObservedSegment {
        parent: Parent::Here { mtu: 1400 },
        ..ObservedSegment::default()
    };
    observed.state.at(Place::Host);
    observed.state.at(container());
    observed
}

fn settle(spec: Option<&SegmentSpec>, kernel: &mut ObservedSegment) -> Vec<String> {
    let ops = plan(&objects(NETWORK, spec, kernel), &kernel.state);
    ops.iter().for_each(|op| kernel.state.apply(op));
    ops.iter().map(ToString::to_string).collect()
}

fn any_spec() -> impl Strategy<Value = SegmentSpec> {
    let device = select(vec![
        SegmentDevice::Macvlan(MacVlanMode::Bridge),
        SegmentDevice::Macvlan(MacVlanMode::Passthrough),
        SegmentDevice::Ipvlan(IpVlanMode::L3),
    ]);
    (device, proptest::option::of(5u16..7)).prop_map(|(device, vlan)| spec(device, vlan))
}

proptest! {
    #[test]
    fn any_change_converges(before in any_spec(), after in any_spec()) {
        let mut kernel = fresh();
        settle(Some(&before), &mut kernel);
        settle(Some(&after), &mut kernel);
        prop_assert!(settle(Some(&after), &mut kernel).is_empty());
        let vlan = kernel.state.link(&Place::Host, &names::vlan(NETWORK));
        prop_assert_eq!(vlan.map(|link| link.kind.clone()), vlan_kind(&after));
        let link = kernel.state.link(&container(), "eth0").unwrap();
        prop_assert_eq!((link.mtu(), link.addresses.len()), (Some(1400), 2));
        prop_assert_eq!(link.mac().is_some(), after.device.has_mac());
        settle(None, &mut kernel);
        prop_assert_eq!(kernel.state.namespace, EntryState::Absent);
        prop_assert!(kernel.state.places.values().all(|objects| objects.links.is_empty()));
    }

    #[test]
    fn unusable_parent_changes_nothing(spec in any_spec()) {
        let parent = Parent::PortOf("bond0".to_owned());
        let mut kernel = fresh();
        settle(Some(&spec), &mut kernel);
        kernel.parent = parent.clone();
        prop_assert!(settle(Some(&spec), &mut kernel).is_empty());
        let mut kernel = ObservedSegment { parent, ..fresh() };
        settle(Some(&spec), &mut kernel);
        prop_assert!(kernel.state.places.values().all(|objects| objects.links.is_empty()));
    }
}

#[test]
fn addresses_precede_link_up() {
    let spec = spec(SegmentDevice::Macvlan(MacVlanMode::Bridge), None);
    assert_eq!(
        settle(Some(&spec), &mut fresh()),
        [
            "create the network namespace",
            "assign a namespace id in the container",
            "create eth0 as macvlan of eth1 in the container",
            "configure eth0 in the container",
            "add 10.0.0.1/24 to eth0 in the container",
            "add fd00::1/64 to eth0 in the container",
            "configure eth0 in the container",
            "add route to 0.0.0.0/0 via 10.0.0.254 dev eth0 in table 254 in the container",
        ]
    );
}
