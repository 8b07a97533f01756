//! Sends and receives the frames about one address.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, timeout_at};
use weft_netns::{FrameReceiver, FrameSender};

use super::election::Outgoing;
use crate::discovery::{self, FRAME_BYTES, Message, Question};
use crate::host::{self, HostFacts, NextHop};
use crate::spec::Mac;

const RECEIVE_BUFFER: usize = 256 << 10;
/// Frames that one call reads, so that a flood for one address cannot starve the other addresses.
const BATCH: usize = 256;
/// Number and interval of the probes of [`find_user`].
const PROBES: u32 = 5;
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// The interface whose subnet contains an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Uplink {
    pub(super) index: u32,
    mac: Mac,
    /// The host's own address in that subnet.
    own: IpAddr,
}

impl Uplink {
    /// A link without carrier hears no holder, so it must not take the address.
    pub(super) fn of(facts: &HostFacts, address: IpAddr) -> Result<Self, String> {
        let usable = facts
            .on_ethernet()
            .filter(|(own, link)| own.contains(&address) && link.carrier);
        let routed = NextHop::to(address).ok().flatten().map(|hop| hop.link);
        // The link that has the address keeps it. Otherwise the kernel's route decides, as it does for the replies.
        let best = usable.max_by_key(|(own, link)| {
            (
                facts.floating.contains(&(address, link.index)),
                routed == Some(link.index),
                own.prefix_len(),
            )
        });
        let uplink = best.and_then(|(own, link)| {
            Some(Self {
                index: link.index,
                mac: link.mac?,
                own: own.addr(),
            })
        });
        uplink.ok_or_else(|| "this host has no link with a carrier in its subnet".to_owned())
    }
}

/// Returns the host's own address on the link that has a floating IP, or would get it.
pub fn own_address(facts: &HostFacts, address: IpAddr) -> Option<IpAddr> {
    Uplink::of(facts, address).ok().map(|uplink| uplink.own)
}

/// The sockets for one address.
#[derive(Debug)]
pub(super) struct AddressSocket {
    address: IpAddr,
    pub(super) uplink: Uplink,
    sender: FrameSender,
    receiver: Option<AsyncFd<FrameReceiver>>,
}

impl AddressSocket {
    pub(super) fn open(address: IpAddr, uplink: Uplink) -> Result<Self, String> {
        let open = || {
            let (protocol, filter) = discovery::filter(address);
            let receiver = FrameReceiver::bound(uplink.index, protocol, &filter, RECEIVE_BUFFER)?;
            #[expect(
                deprecated,
                reason = "the replacement is unsafe; this is sound for an owned socket"
            )]
            let receiver = AsyncFd::with_interest(receiver, Interest::READABLE)?;
            io::Result::Ok(Self {
                address,
                uplink,
                sender: FrameSender::open(uplink.index)?,
                receiver: Some(receiver),
            })
        };
        open().map_err(|error| format!("cannot open a packet socket: {error}"))
    }

    /// A frame that the kernel refuses counts as lost.
    pub(super) fn send(&self, outgoing: Outgoing) {
        let Uplink { mac, own, .. } = self.uplink;
        let _ = self.sender.send(&match outgoing {
            Outgoing::Question(kind) => discovery::question(self.address, (mac, own), kind),
            Outgoing::Announcement => discovery::announcement(self.address, mac),
        });
    }

    /// Waits until frames may have arrived.
    pub(super) async fn readable(&self) {
        if let Some(receiver) = &self.receiver
            && let Ok(mut ready) = receiver.readable().await
        {
            ready.clear_ready();
        }
    }

    /// Returns the messages that have arrived, with their senders.
    pub(super) fn receive(&self) -> impl Iterator<Item = (Mac, Message)> {
        let next = || {
            let mut frame = [0; FRAME_BYTES];
            let length = self
                .receiver
                .as_ref()?
                .get_ref()
                .receive(&mut frame)
                .ok()??
                .length;
            Some(discovery::parse(
                &frame[..length.min(FRAME_BYTES)],
                self.address,
                self.uplink.mac,
            ))
        };
        let messages = std::iter::from_fn(next).take(BATCH).flatten();
        messages.filter(|(from, _)| *from != self.uplink.mac)
    }
}

impl Drop for AddressSocket {
    /// Closing a packet socket waits for an RCU grace period.
    fn drop(&mut self) {
        weft_netns::close_later(self.receiver.take().map(AsyncFd::into_inner));
    }
}

/// A machine that has an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressUser {
    /// The host that has searched.
    ThisHost,
    /// Another machine.
    Neighbour(Mac),
}

/// Asks the segment for an address, for up to a second.
///
/// # Errors
/// A description, if this host cannot ask.
pub async fn find_user(address: IpAddr) -> Result<Option<AddressUser>, String> {
    let facts = host::links_and_addresses()
        .await
        .map_err(|error| error.to_string())?;
    if facts.is_local(address) {
        return Ok(Some(AddressUser::ThisHost));
    }
    let socket = AddressSocket::open(address, Uplink::of(&facts, address)?)?;
    for _ in 0..PROBES {
        socket.send(Outgoing::Question(Question::Broadcast));
        let deadline = Instant::now() + PROBE_INTERVAL;
        while Instant::now() < deadline {
            let _ = timeout_at(deadline, socket.readable()).await;
            if let Some((mac, _)) = socket
                .receive()
                .find(|(_, message)| *message == Message::Claim)
            {
                return Ok(Some(AddressUser::Neighbour(mac)));
            }
        }
    }
    Ok(None)
}
