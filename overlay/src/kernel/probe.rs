use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use libc::{EAFNOSUPPORT, EOPNOTSUPP};
use weft_netns::Netns;
use weft_netns::engine::{Kind, Link, requests};
use weft_netns::netlink::NetlinkError;
use weft_netns::rtnl::Rtnl;

use super::test_device;
use crate::names::{self, FORWARD6};
use crate::spec::Vtep;
use crate::{Feature, Features, IPV6, SOURCE_FILTER, sources};

const SOURCE_FILTER_OPTION: &str = "CONFIG_NF_TABLES_BRIDGE";

/// Tests the kernel features that networks need.
pub(crate) fn probe() -> Features {
    let mut features = probe_devices();
    features.list.push(probe_ipv6());
    features
}

/// Tests whether IPv6 was disabled at boot or build. An interface with `disable_ipv6` does not matter.
fn probe_ipv6() -> Feature {
    let values = weft_netns::sysctls(&[FORWARD6]).unwrap_or_default();
    let is_missing = values.first().is_some_and(Option::is_none);
    Feature {
        name: IPV6,
        option: "CONFIG_IPV6, booted without ipv6.disable=1",
        lost: "this host has no networks with IPv6, and published ports answer over IPv4 only",
        missing: is_missing.then(|| "IPv6 is disabled in this kernel".to_owned()),
    }
}

/// Tests devices and packet filters in temporary namespaces.
fn probe_devices() -> Features {
    let mut list = Vec::new();
    let mut note = |name, option, missing| {
        let lost = match name {
            SOURCE_FILTER => "endpoints can send from addresses of other endpoints",
            _ => "networks cannot be created",
        };
        list.push(Feature {
            name,
            option,
            lost,
            missing,
        });
    };
    let places = place().and_then(|first| Ok((first, place()?)));
    let (mut here, there) = match places {
        Ok(((netns, rtnl), (other, _))) => {
            note("netns", "CONFIG_NET_NS", None);
            ((netns, rtnl), other)
        }
        Err(why) => {
            note("netns", "CONFIG_NET_NS", Some(why));
            for (name, option) in [
                ("bridge", "CONFIG_BRIDGE"),
                ("vxlan", "CONFIG_VXLAN"),
                ("veth", "CONFIG_VETH"),
                (SOURCE_FILTER, SOURCE_FILTER_OPTION),
            ] {
                let why = "cannot be tested without network namespaces".to_owned();
                note(name, option, Some(why));
            }
            return Features { list };
        }
    };
    let vtep = Vtep {
        local: IpAddr::V4(Ipv4Addr::LOCALHOST),
        port: 4789,
    };
    let (bridge, vxlan) = (Link::new(Kind::Bridge, []), test_device(1, vtep));
    let none = BTreeSet::new();
    let veth = requests::create_veth(("wfprobe", &none), None, ("eth0", &none), &there);
    for (name, request, kind) in [
        (
            "bridge",
            requests::create(names::BRIDGE, &bridge, &[]),
            &bridge.kind,
        ),
        (
            "vxlan",
            requests::create(names::VXLAN, &vxlan, &[]),
            &vxlan.kind,
        ),
        ("veth", veth, &Kind::Veth(None)),
    ] {
        let missing = here.1.change(&request).err();
        let missing = missing.map(|error| explain(kind, &error));
        note(name, requests::kernel_option(kind), missing);
    }
    note(SOURCE_FILTER, SOURCE_FILTER_OPTION, sources::probe(&here.0));
    Features { list }
}

fn place() -> Result<(Netns, Rtnl), String> {
    let netns = Netns::anonymous().map_err(|e| e.to_string())?;
    let rtnl = Rtnl::open(&netns)?;
    Ok((netns, rtnl))
}

fn explain(kind: &Kind, error: &NetlinkError) -> String {
    match error.errno() {
        Some(EOPNOTSUPP | EAFNOSUPPORT) => requests::explain(kind, error),
        _ => format!("{error}; this needs CAP_NET_ADMIN"),
    }
}
