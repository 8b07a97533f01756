//! Describes the hub's bridge to the fast path.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::spec::{GatewaySpec, mac};
use super::{GatewayReport, layout};
use crate::fast::{BridgeSpec, FastMode, LocalSpec, Stations};

/// Returns the stations after a reconciliation of everything, or of the legs in `keys`.
pub(super) fn bridge(
    spec: &GatewaySpec,
    keys: Option<&BTreeSet<String>>,
    report: &GatewayReport,
) -> BridgeSpec {
    let station = |v4: Ipv4Addr, is_host: bool| LocalSpec {
        mac: mac(v4),
        addresses: vec![v4.into(), spec.address6(v4).into()],
        any_source: is_host,
        is_isolated: !is_host,
    };
    let legs = { report.legs.iter() }.map(|(key, leg)| (layout::port(key), station(leg.v4, false)));
    let host = (layout::UPLINK.to_owned(), station(spec.host4(), true));
    BridgeSpec {
        is_auto: spec.fast_path == FastMode::Auto,
        mtu: spec.mtu,
        locals: legs.chain(keys.is_none().then_some(host)).collect(),
        replaces: keys.map(|keys| Stations {
            ports: keys.iter().map(|key| layout::port(key)).collect(),
            ..Stations::default()
        }),
        obstacle: report.error.as_ref().map(|_| "the gateway is not ready"),
        ..BridgeSpec::default()
    }
}
