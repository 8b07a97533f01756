use std::collections::BTreeMap;

use super::rules::{Interfaces, content};
use super::settings::{Interface, Settings};
use super::*;

fn settings(family: Family, interfaces: &[(&str, bool, bool)]) -> Settings {
    let interfaces = interfaces.iter().map(|&(name, forwards, advertised)| {
        let interface = Interface {
            forwards,
            advertised,
        };
        (name.to_owned(), interface)
    });
    Settings {
        family,
        redirects: true,
        interfaces: interfaces.collect::<BTreeMap<_, _>>(),
    }
}

fn lines(settings: &Settings) -> Vec<String> {
    let changes = settings.changes().into_iter();
    changes
        .map(|(name, value)| format!("{name}={value}"))
        .collect()
}

#[test]
fn ipv6_forwarding_keeps_host_mode() {
    let interfaces = [
        ("default", false, true),
        ("eth0", false, true),
        ("eth1", false, false),
        ("eth2", true, true),
    ];
    assert_eq!(
        lines(&settings(Family::V6, &interfaces)),
        [
            "ipv6/conf/eth0/accept_ra=2",
            "ipv6/conf/all/forwarding=1",
            "ipv6/conf/default/forwarding=0",
            "ipv6/conf/eth0/forwarding=0",
            "ipv6/conf/eth1/forwarding=0",
            "ipv6/conf/eth0/accept_ra=1",
        ]
    );
}

#[test]
fn ipv4_forwarding_keeps_redirects() {
    let interfaces = [("eth0", false, false)];
    assert_eq!(
        lines(&settings(Family::V4, &interfaces)),
        ["ipv4/ip_forward=1", "ipv4/conf/all/accept_redirects=1"]
    );
}

#[test]
fn disabled_forwarding_keeps_routers() {
    let restored = |settings: Settings| {
        let before = Interfaces {
            routers: ["lan".to_owned()].into(),
            ..Interfaces::default()
        };
        let changes = settings.restoration(&before).into_iter();
        let lines = changes.map(|(name, value)| format!("{name}={value}"));
        lines.collect::<Vec<_>>()
    };
    let mut four = settings(Family::V4, &[("eth0", true, false), ("lan", true, false)]);
    let off = "ipv4/ip_forward=0";
    assert_eq!(restored(four.clone()), [off, "ipv4/conf/lan/forwarding=1"]);
    four.redirects = false;
    let redirects = "ipv4/conf/all/accept_redirects=0";
    assert_eq!(
        restored(four),
        [off, redirects, "ipv4/conf/lan/forwarding=1"]
    );
    let six = settings(Family::V6, &[("eth0", false, true), ("eth1", true, true)]);
    let lines = ["ipv6/conf/all/forwarding=0", "ipv6/conf/eth1/forwarding=1"];
    assert_eq!(restored(six), lines);
}

#[test]
fn table_lists_its_interfaces() {
    let interfaces = [
        ("default", false, false),
        ("eth0", false, false),
        ("lan", true, false),
        ("weft-gw", false, false),
    ];
    let known = settings(Family::V4, &interfaces).interfaces();
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let wanted = Interfaces {
        present: names(&["eth0", "lan"]),
        routers: names(&["lan"]),
    };
    assert_eq!(known, wanted);
    assert_eq!(Interfaces::of(&content(Family::V4, &known, None)), known);
}
