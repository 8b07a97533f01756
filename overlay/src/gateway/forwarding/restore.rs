//! Disables forwarding when weft is removed from a host.

use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkInfo};
use weft_netns::Netns;
use weft_netns::nft::OwnedTable;
use weft_netns::rtnl::Rtnl;

use super::rules::Interfaces;
use super::{Family, settings, text};
use crate::ApplyError;
use crate::host::{is_own_link, link_name};
use crate::names::forwarding_table;

/// Disables forwarding where weft has enabled it, and removes the filter. Returns the interfaces for which
/// both stay: other programs have created them since and may rely on forwarding. Blocks for some milliseconds.
///
/// # Errors
/// If the kernel's state cannot be read or changed.
pub fn restore_forwarding() -> Result<Vec<String>, ApplyError> {
    let failed = |error| ApplyError::new("disable forwarding", error);
    let host = Netns::current().map_err(|error| failed(error.to_string()))?;
    let mut users = Vec::new();
    for family in Family::ALL {
        users.extend(restore(&host, family).map_err(failed)?);
    }
    users.sort();
    users.dedup();
    Ok(users)
}

fn restore(host: &Netns, family: Family) -> Result<Vec<String>, String> {
    let mut table = OwnedTable::open(forwarding_table(family)).map_err(text)?;
    let Some(content) = table.content().map_err(text)? else {
        // Forwarding was on before weft, or another program has taken it over.
        return Ok(Vec::new());
    };
    let before = Interfaces::of(&content);
    let users = { guest_links(host)?.into_iter() }.filter(|name| !before.present.contains(name));
    let users: Vec<String> = users.collect();
    if users.is_empty() {
        let now = settings::read(host, family)?;
        for (name, value) in now.restoration(&before) {
            let set = host.set_sysctl(&name, value);
            set.map_err(|error| error.to_string())?;
        }
        table.remove().map_err(text)?;
    }
    Ok(users)
}

/// Returns the links with which other programs connect containers and guests.
fn guest_links(host: &Netns) -> Result<Vec<String>, String> {
    let is_virtual = |attribute: &LinkAttribute| match attribute {
        LinkAttribute::LinkInfo(infos) => [InfoKind::Bridge, InfoKind::Veth]
            .into_iter()
            .any(|kind| infos.contains(&LinkInfo::Kind(kind))),
        _ => false,
    };
    let links = Rtnl::open(host)?.links(&[], |link| link);
    let links = links.map_err(|error| error.to_string())?;
    let links = links
        .iter()
        .filter(|link| link.attributes.iter().any(is_virtual));
    let names = links.filter_map(link_name);
    let names = names.filter(|name| !is_own_link(name));
    Ok(names.map(str::to_owned).collect())
}
