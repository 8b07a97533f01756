//! Decides which of the kernel's notifications concern weft's objects.

use std::io;

use netlink_packet_core::{NetlinkMessage, NetlinkPayload};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo};
use netlink_packet_route::neighbour::NeighbourState;
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use nix::net::if_::if_indextoname;
use weft_netns::nft::notifications::changed_tables;

use super::{DriftLocation, HOST_PROTOCOLS};
use crate::host::{is_own_link, link_name};
use crate::names;

/// Returns whether a received datagram may concern weft's objects.
pub(super) fn is_news(place: &DriftLocation, received: io::Result<&[u8]>) -> bool {
    let datagram = match received {
        Ok(datagram) => datagram,
        // The receive buffer overflowed, so any change may have been lost.
        Err(error) => return error.raw_os_error() == Some(libc::ENOBUFS),
    };
    match place {
        DriftLocation::HostFilter => changed_tables(datagram).any(|table| {
            table.is_none_or(|table| {
                names::is_own_table(&table) && !names::is_observing_table(&table)
            })
        }),
        DriftLocation::Host => any_message(datagram, is_of_host),
        DriftLocation::Hub => any_message(datagram, is_of_hub),
        DriftLocation::Sandbox(_) | DriftLocation::Container(_) => {
            any_message(datagram, |message| !is_learnt(message))
        }
    }
}

/// Returns whether any message is relevant. A message that cannot be parsed counts as relevant.
fn any_message(mut rest: &[u8], is_news: impl Fn(&RouteNetlinkMessage) -> bool) -> bool {
    while !rest.is_empty() {
        let Ok(message) = NetlinkMessage::<RouteNetlinkMessage>::deserialize(rest) else {
            return true;
        };
        let len = usize::try_from(message.header.length).unwrap_or(usize::MAX);
        let news = match &message.payload {
            NetlinkPayload::InnerMessage(message) => is_news(message),
            _ => true,
        };
        if news || len == 0 {
            return true;
        }
        rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
    }
    false
}

/// Returns whether a message concerns weft's objects in the host's namespace.
fn is_of_host(message: &RouteNetlinkMessage) -> bool {
    use RouteNetlinkMessage as Told;
    match message {
        Told::NewLink(link) | Told::DelLink(link) => {
            // A container runtime takes an offered interface away.
            link_name(link).is_some_and(|name| is_own_link(name) && !names::is_offer(name))
        }
        // Addresses of a deleted link are gone with it.
        Told::NewAddress(address) | Told::DelAddress(address) => {
            let name = if_indextoname(address.header.index).ok();
            name.is_some_and(|name| is_own_link(&name.to_string_lossy()))
        }
        Told::NewRoute(route) | Told::DelRoute(route) => {
            // Replies to some clients follow a copy of the host's default routes.
            HOST_PROTOCOLS.contains(&route.header.protocol.into())
                || route.header.destination_prefix_length == 0
        }
        // Replies of published ports follow the host's source rules.
        Told::NewRule(rule) | Told::DelRule(rule) => is_own_rule(rule) || rule.header.src_len > 0,
        _ => false,
    }
}

/// Returns whether a link in the hub was detached from the bridge or set down. Deleted links are
/// ignored: the link disappeared with its container, or else the container's namespace reports the
/// change.
fn is_of_hub(message: &RouteNetlinkMessage) -> bool {
    let RouteNetlinkMessage::NewLink(link) = message else {
        return false;
    };
    let joined = link.attributes.iter().any(|attribute| match attribute {
        LinkAttribute::Controller(_) => true,
        LinkAttribute::LinkInfo(infos) => infos.contains(&LinkInfo::Kind(InfoKind::Bridge)),
        _ => false,
    });
    !joined || !link.header.flags.contains(LinkFlags::Up)
}

fn is_own_rule(rule: &RuleMessage) -> bool {
    rule.attributes.iter().any(|attribute| match attribute {
        RuleAttribute::Protocol(protocol) => HOST_PROTOCOLS.contains(&(*protocol).into()),
        _ => false,
    })
}

/// Returns whether the kernel learned the neighbour entry and may expire it; weft's entries are
/// permanent.
fn is_learnt(message: &RouteNetlinkMessage) -> bool {
    let (RouteNetlinkMessage::NewNeighbour(entry) | RouteNetlinkMessage::DelNeighbour(entry)) =
        message
    else {
        return false;
    };
    !matches!(
        entry.header.state,
        NeighbourState::Permanent | NeighbourState::Noarp
    )
}
