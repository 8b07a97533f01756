//! Announces changed MAC addresses to the containers of a sandbox. A container with an outdated cache entry
//! would otherwise use it for up to a minute.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_netns::{FrameSender, Netns};

use crate::discovery::announcement;
use crate::spec::Mac;

/// Sends the announcements from the bridge, which floods them to all ports. VXLAN devices answer ARP
/// themselves and forward none.
pub(super) fn announce(
    sandbox: &Netns,
    bridge: u32,
    addresses: &BTreeMap<IpAddr, Mac>,
) -> Result<(), String> {
    let sender = sandbox.visit(|| FrameSender::open(bridge));
    let sent = sender
        .map_err(|error| error.to_string())?
        .and_then(|sender| {
            let mut frames = addresses
                .iter()
                .map(|(address, mac)| announcement(*address, *mac));
            frames.try_for_each(|frame| sender.send(&frame))
        });
    sent.map_err(|error| error.to_string())
}
