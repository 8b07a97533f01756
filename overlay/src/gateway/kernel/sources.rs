use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_netns::Netns;
use weft_netns::netlink::NetlinkError;
use weft_netns::rtnl::Rtnl;

use super::view;
use crate::gateway::sources::SourceRoutes;

/// Reads the host's addresses and source rules. Blocks.
pub(in crate::gateway) fn source_routes(host: &Netns) -> Result<SourceRoutes, String> {
    let mut rtnl = Rtnl::open(host)?;
    let read = |error: NetlinkError| format!("cannot read the host's routing rules: {error}");
    let rules = rtnl.rules().map_err(read)?;
    let rules: BTreeSet<_> = rules.iter().filter_map(view::source_rule).collect();
    if rules.is_empty() {
        return Ok(SourceRoutes::default());
    }
    let addresses = rtnl.interface_addresses().map_err(read)?.into_iter();
    let addresses = addresses.map(|(_, address)| address.addr());
    let addresses: BTreeSet<IpAddr> = addresses.filter(|own| !own.is_loopback()).collect();
    Ok(SourceRoutes::new(&addresses, &rules))
}
