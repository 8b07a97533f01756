//! Blocking rtnetlink socket for links, addresses, routes, rules and neighbours.

mod read;
mod request;

use std::io;

use libc::NETLINK_ROUTE;
use netlink_packet_core::{
    Emitable as _, NLM_F_ACK, NLM_F_DUMP, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::RouteNetlinkMessage;

use crate::Netns;
use crate::netlink::{MessageBody, Netlink, NetlinkError, Object, Request};

/// Number of requests sent before their acknowledgements are read. An acknowledgement takes up to about 1 kB
/// of the receive buffer, whose default size is 208 KiB.
const BATCH_MAX: usize = 96;

/// An rtnetlink socket in one network namespace, used by one thread at a time.
#[derive(Debug)]
pub struct Rtnl(Netlink);

/// A change that the kernel acknowledges.
#[derive(Clone, Debug)]
pub struct RtnlRequest {
    /// The netlink message.
    pub message: RouteNetlinkMessage,
    /// Flags besides `NLM_F_REQUEST | NLM_F_ACK`.
    pub flags: u16,
    /// Error numbers which mean that the wanted state already exists.
    pub tolerate: &'static [i32],
}

impl Rtnl {
    /// Opens a socket in a namespace.
    ///
    /// # Errors
    /// A description, if the namespace cannot be entered or the socket cannot be created.
    pub fn open(netns: &Netns) -> Result<Self, String> {
        let netlink = Netlink::open_in(netns, NETLINK_ROUTE);
        netlink.map(Self).map_err(|error| error.to_string())
    }

    /// Opens a socket in the calling thread's namespace.
    ///
    /// # Errors
    /// If the socket cannot be created.
    pub fn here() -> io::Result<Self> {
        Netlink::open(NETLINK_ROUTE).map(Self)
    }

    /// Enables strict checking, so that the kernel applies a dump's filters instead of ignoring them
    /// (`NETLINK_GET_STRICT_CHK`, Linux 4.20).
    ///
    /// # Errors
    /// If the kernel does not support the option.
    pub fn strict(&self) -> io::Result<()> {
        self.0.check_strictly()
    }

    /// Applies one change.
    ///
    /// # Errors
    /// If the kernel returns an error that the request does not tolerate.
    pub fn change(&mut self, request: &RtnlRequest) -> Result<(), NetlinkError> {
        self.change_each(std::slice::from_ref(request))
    }

    /// Applies changes in order and continues after failures. Returns one result per request.
    pub fn change_all(&mut self, requests: &[RtnlRequest]) -> Vec<Result<(), NetlinkError>> {
        let mut results = Vec::with_capacity(requests.len());
        for batch in requests.chunks(BATCH_MAX) {
            match self.change_batch(batch) {
                Ok(outcomes) => results.extend(outcomes),
                Err(error) => results.extend(vec![Err(error); batch.len()]),
            }
        }
        results
    }

    /// Applies changes like [`change_all`](Self::change_all).
    ///
    /// # Errors
    /// The first failure.
    pub fn change_each(&mut self, requests: &[RtnlRequest]) -> Result<(), NetlinkError> {
        self.change_all(requests).into_iter().collect()
    }

    /// Sends requests in one datagram, and returns the result of each.
    fn change_batch(
        &mut self,
        batch: &[RtnlRequest],
    ) -> Result<Vec<Result<(), NetlinkError>>, NetlinkError> {
        let first = self.0.next_sequence();
        let mut bytes = Vec::new();
        let mut results = Vec::with_capacity(batch.len());
        for request in batch {
            let sequence = self.0.reserve(1);
            let encoded = encode(request.message.clone(), NLM_F_ACK | request.flags);
            let appended = encoded.map(|mut request| bytes.extend(request.numbered(sequence)));
            results.push(appended.err().map(Err));
        }
        let mut missing = results.iter().filter(|result| result.is_none()).count();
        if missing > 0 {
            self.0.send(&bytes)?;
            self.0.receive_until(|message| {
                // Other numbers belong to an earlier request that was abandoned.
                let place = message.sequence.wrapping_sub(first) as usize;
                let tolerated = batch.get(place)?.tolerate;
                let result = match message.body {
                    MessageBody::Refused(refusal) if !tolerated.contains(&refusal.errno) => {
                        Err(NetlinkError::Refused(refusal))
                    }
                    MessageBody::Refused(_) | MessageBody::Ack => Ok(()),
                    _ => return None,
                };
                missing -= usize::from(results[place].replace(result).is_none());
                (missing == 0).then_some(())
            })?;
        }
        Ok(results.into_iter().flatten().collect())
    }

    /// Requests one object; `None` if the kernel returns one of the error numbers in `absent`.
    ///
    /// # Errors
    /// [`NetlinkError`].
    pub fn get(
        &mut self,
        message: RouteNetlinkMessage,
        absent: &[i32],
    ) -> Result<Option<RouteNetlinkMessage>, NetlinkError> {
        self.0.get(encode(message, 0)?, absent, decode)
    }

    /// Requests all objects of a kind, and returns what `keep` extracts from each. A parsed link takes tens of
    /// kilobytes, so messages are not collected.
    ///
    /// # Errors
    /// [`NetlinkError`], also if the objects keep changing during every attempt.
    pub fn dump<T>(
        &mut self,
        message: &RouteNetlinkMessage,
        keep: impl Fn(RouteNetlinkMessage) -> Option<T>,
    ) -> Result<Vec<T>, NetlinkError> {
        self.0.dump(encode(message.clone(), NLM_F_DUMP)?, |object| {
            // An unreadable attribute of one foreign object must not hide the remaining objects.
            let object = decode(object)
                .inspect_err(|error| tracing::warn!(%error, "cannot parse a netlink object"));
            Ok(object.ok().and_then(&keep))
        })
    }
}

fn encode(message: RouteNetlinkMessage, flags: u16) -> Result<Request, NetlinkError> {
    let packet = NetlinkMessage::new(
        NetlinkHeader::new(0, 0, 0),
        NetlinkPayload::InnerMessage(message),
    );
    let mut bytes = Vec::new();
    packet
        .emit(&mut bytes)
        .map_err(|error| NetlinkError::Socket(format!("cannot encode a request: {error}")))?;
    Ok(Request::of_message(&bytes, flags))
}

fn decode(object: Object<'_>) -> Result<RouteNetlinkMessage, NetlinkError> {
    let message = NetlinkMessage::<RouteNetlinkMessage>::deserialize(object.message);
    match message
        .map_err(|error| NetlinkError::Socket(error.to_string()))?
        .payload
    {
        NetlinkPayload::InnerMessage(object) => Ok(object),
        _ => Err(NetlinkError::Malformed),
    }
}
